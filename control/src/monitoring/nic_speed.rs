//! Reads network interface speeds from sysfs, periodically, for the monitor. Interfaces that report no speed (bridges,
//! tunnels, veth pairs) are skipped.
use std::path::Path;
use std::sync::Mutex;

use crate::util::lock;

/// A network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NicSpeed {
    pub(crate) device: String,
    pub(crate) bytes_per_s: u64,
}

/// The most recently read speeds.
#[derive(Debug, Default)]
pub(crate) struct NicSpeeds(Mutex<Vec<NicSpeed>>);

impl NicSpeeds {
    /// Reads the speeds from sysfs.
    pub(crate) fn refresh(&self) {
        let speeds = read(Path::new(ROOT));
        *lock(&self.0) = speeds;
    }

    pub(crate) fn list(&self) -> Vec<NicSpeed> {
        lock(&self.0).clone()
    }
}

/// All interfaces that are up and report a speed, sorted by name. `root` is `/sys/class/net` except in tests.
fn read(root: &Path) -> Vec<NicSpeed> {
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    let mut links: Vec<NicSpeed> =
        entries.take(DEVICES_MAX).filter_map(|entry| one(&entry.ok()?.path())).collect();
    links.sort_by(|a, b| a.device.cmp(&b.device));
    links
}

/// An interface name may contain any byte except `/`; interfaces with unusual names are skipped.
fn one(path: &Path) -> Option<NicSpeed> {
    let device = path.file_name()?.to_str()?;
    let usable = |c: char| c.is_ascii_alphanumeric() || ".-_:@".contains(c);
    let text = |name: &str| std::fs::read_to_string(path.join(name)).ok();
    if !device.chars().all(usable) || text("operstate")?.trim() != "up" {
        return None;
    }
    // Megabits per second, or -1 if unknown.
    let megabits: u64 = text("speed")?.trim().parse().ok().filter(|megabits| *megabits > 0)?;
    Some(NicSpeed { device: device.to_owned(), bytes_per_s: megabits.saturating_mul(125_000) })
}

/// The sysfs directory of network interfaces.
const ROOT: &str = "/sys/class/net";
const DEVICES_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_interfaces_that_are_up_with_a_known_speed() {
        let root = tempfile::tempdir().unwrap();
        for (device, state, speed) in [
            ("eth0", "up", "10000"),
            ("eth1", "down", "10000"),
            ("lo", "unknown", "-1"),
            ("tun0", "up", "-1"),
            ("a b", "up", "1"),
        ] {
            let directory = root.path().join(device);
            std::fs::create_dir(&directory).unwrap();
            std::fs::write(directory.join("operstate"), format!("{state}\n")).unwrap();
            std::fs::write(directory.join("speed"), format!("{speed}\n")).unwrap();
        }
        assert_eq!(read(root.path()), [NicSpeed { device: "eth0".into(), bytes_per_s: 1_250_000_000 }]);
        assert_eq!(read(&root.path().join("nowhere")), []);
    }
}
