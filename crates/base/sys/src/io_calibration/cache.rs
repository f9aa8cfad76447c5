//! Caches the calibration result in the state directory, so that the dataplane measures once per kernel. `dwcp bench
//! io` shows the cached choice.
use std::path::Path;
use std::{fs, io, thread};

use crate::fs::{Durability, replace};
use crate::proactor::ReceiveMode;

/// The cached receive mode, if it was measured with this kernel and number of cores.
#[must_use]
pub fn remembered(state: &Path) -> Option<ReceiveMode> {
    read(&state.join(FILE), &host())
}

/// Stores the choice for the next start.
///
/// # Errors
/// The file cannot be written.
pub fn remember(state: &Path, receive: ReceiveMode) -> io::Result<()> {
    write(&state.join(FILE), &host(), receive)
}

fn read(file: &Path, host: &str) -> Option<ReceiveMode> {
    let text = fs::read_to_string(file).ok()?;
    let (of, word) = text.trim_end().split_once('\n')?;
    WORDS.into_iter().find(|(_, known)| of == host && word == *known).map(|(receive, _)| receive)
}

fn write(file: &Path, host: &str, receive: ReceiveMode) -> io::Result<()> {
    let word = WORDS.into_iter().find(|(known, _)| *known == receive).map_or("", |(_, word)| word);
    replace(file, format!("{host}\n{word}\n").as_bytes(), 0o666, Durability::Unsynced)
}

/// The cache key: the kernel version and the number of cores.
fn host() -> String {
    let read = |name: &str| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
    let cores = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    format!("{} {}, {cores} cores", read("osrelease").trim(), read("version").trim())
}

const FILE: &str = "receive-path";
const WORDS: [(ReceiveMode, &str); 2] =
    [(ReceiveMode::LowWater, "low water"), (ReceiveMode::WaitAll, "at once")];

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn cache_is_valid_only_for_the_same_kernel() {
        let state = tempfile::tempdir().unwrap();
        assert_eq!(remembered(state.path()), None);
        for (receive, _) in WORDS {
            remember(state.path(), receive).unwrap();
            assert_eq!(remembered(state.path()), Some(receive));
        }
        let file = state.path().join(FILE);
        assert_eq!(read(&file, "another kernel"), None);
        fs::write(&file, format!("{}\nnonsense\n", host())).unwrap();
        assert_eq!(remembered(state.path()), None);
    }
}
