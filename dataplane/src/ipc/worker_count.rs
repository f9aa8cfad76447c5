//! The number of workers if the configuration names none. Each worker needs a core and buffers, so the count grows
//! beyond [`USUAL_MAX`] only for a network card that those workers could not fill.
use std::fs;
use std::path::Path;

use dwcp_abi::shm::WORKERS_MAX;

/// The default for a host with this many physical cores. `interfaces` is `/sys/class/net` except in tests.
pub(super) fn default_workers(physical_cores: usize, interfaces: &Path) -> usize {
    let wanted = fastest_card_mbit_per_s(interfaces).div_ceil(MBIT_PER_S_PER_WORKER);
    physical_cores.saturating_sub(1).clamp(1, wanted.clamp(USUAL_MAX, usize::from(WORKERS_MAX)))
}

/// Virtual interfaces have no `device`, and report arbitrary speeds. A card that is down reports none.
fn fastest_card_mbit_per_s(interfaces: &Path) -> usize {
    let paths = fs::read_dir(interfaces).into_iter().flatten().flatten().map(|entry| entry.path());
    let cards = paths.filter(|path| path.join("device").exists());
    cards
        .filter_map(|card| fs::read_to_string(card.join("speed")).ok()?.trim().parse().ok())
        .max()
        .unwrap_or(0)
}

const USUAL_MAX: usize = 8;
/// A worker handles more than this with encryption; see docs/benchmarks/files.md.
const MBIT_PER_S_PER_WORKER: usize = 5_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fast_card_raises_the_count_beyond_eight() {
        let root = tempfile::tempdir().unwrap();
        let add = |name: &str, speed: &str, subdirectory: &str| {
            fs::create_dir_all(root.path().join(name).join(subdirectory)).unwrap();
            fs::write(root.path().join(name).join("speed"), speed).unwrap();
            [1, 4, 16, 128].map(|cores| default_workers(cores, root.path()))
        };
        assert_eq!(add("down", "-1\n", "device"), [1, 3, 8, 8]);
        assert_eq!(add("virtual", "400000\n", ""), [1, 3, 8, 8]);
        assert_eq!(add("25g", "25000\n", "device"), [1, 3, 8, 8]);
        assert_eq!(add("100g", "100000\n", "device"), [1, 3, 15, 20]);
        assert_eq!(add("800g", "800000\n", "device"), [1, 3, 15, 64]);
    }
}
