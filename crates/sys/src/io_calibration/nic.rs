//! Probes the io_uring features that need NIC support, and releases them immediately. The dataplane uses neither
//! feature; `dwcp bench io` reports whether they are available.

use std::fs;
use std::path::Path;

use io_uring::{IoUring, cqueue, squeue, types};
use nix::errno::Errno;

use crate::buffers::{Mapping, Preference};
use crate::proactor::errno_of;

/// Probes NAPI busy polling, and returns the NICs on which it could be used.
///
/// # Errors
/// One line that names what is missing.
pub fn busy_polling() -> Result<String, String> {
    let ring = IoUring::new(ENTRIES).map_err(|error| format!("no io_uring ({})", errno_of(error).desc()))?;
    // With a timeout of zero, nothing is polled.
    ring.submitter().register_napi(&mut types::Napi::new()).map_err(|error| match errno_of(error) {
        Errno::EINVAL => "the kernel lacks it (Linux 6.9)".to_owned(),
        errno => errno.desc().to_owned(),
    })?;
    let cards = cards(Path::new("/sys/class/net"));
    let names: Vec<String> = cards.into_iter().map(|(name, _)| name).collect();
    if names.is_empty() { Err(NO_CARD.to_owned()) } else { Ok(names.join(", ")) }
}

/// Probes zero-copy receive, and returns the NICs that support it.
///
/// # Errors
/// One line that names what is missing for each NIC.
pub fn zero_copy_receive() -> Result<String, String> {
    let cards = cards(Path::new("/sys/class/net"));
    if cards.is_empty() {
        return Err(NO_CARD.to_owned());
    }
    let (mut able, mut lacking) = (Vec::new(), Vec::new());
    for (name, index) in cards {
        match ask_driver(index) {
            Ok(()) => able.push(name),
            Err(why) => lacking.push(format!("{name}: {why}")),
        }
    }
    if able.is_empty() { Err(lacking.join("; ")) } else { Ok(able.join(", ")) }
}

/// Requests a queue that does not exist. A driver that supports the feature reports a range error, and no real queue is
/// touched.
fn ask_driver(interface: u32) -> Result<(), String> {
    let plain = |errno: Errno| errno.desc().to_owned();
    let mut builder = IoUring::<squeue::Entry, cqueue::Entry32>::builder();
    let ring = builder.setup_single_issuer().setup_defer_taskrun().build(ENTRIES);
    let ring = ring.map_err(|error| format!("no ring for it ({})", errno_of(error).desc()))?;
    let memory = Mapping::anonymous(PAGE_BYTES, Preference::Never).map_err(plain)?;
    let area = types::io_uring_zcrx_area_reg {
        addr: memory.start() as u64,
        len: PAGE_BYTES as u64,
        rq_area_token: 0,
        flags: 0,
        dmabuf_fd: 0,
        __resv2: [0; 2],
    };
    let region = types::io_uring_region_desc {
        user_addr: 0,
        size: PAGE_BYTES as u64,
        flags: 0,
        id: 0,
        mmap_offset: 0,
        __resv: [0; 4],
    };
    let request = types::io_uring_zcrx_ifq_reg {
        if_idx: interface,
        if_rxq: NO_QUEUE,
        rq_entries: ENTRIES,
        area_ptr: (&raw const area) as u64,
        region_ptr: (&raw const region) as u64,
        ..Default::default()
    };
    let result = ring.submitter().register_ifq(&request).map_err(errno_of);
    // Dropping the ring releases any registration before the memory is unmapped.
    drop(ring);
    match result {
        Ok(()) | Err(Errno::ERANGE) => Ok(()),
        Err(Errno::EINVAL) => Err("the kernel lacks it (Linux 6.15)".to_owned()),
        Err(Errno::EPERM) => Err("needs CAP_NET_ADMIN".to_owned()),
        Err(Errno::EOPNOTSUPP) => Err("its driver does not support it".to_owned()),
        Err(errno) => Err(plain(errno)),
    }
}

/// Interfaces with a device behind them, and their indices.
fn cards(root: &Path) -> Vec<(String, u32)> {
    let Ok(entries) = fs::read_dir(root) else { return Vec::new() };
    let card = |entry: fs::DirEntry| {
        let path = entry.path();
        let index = fs::read_to_string(path.join("ifindex")).ok()?.trim().parse().ok()?;
        path.join("device").exists().then_some((entry.file_name().into_string().ok()?, index))
    };
    let mut cards: Vec<_> = entries.take(CARDS_MAX).flatten().filter_map(card).collect();
    cards.sort();
    cards
}

const NO_CARD: &str = "no interface has a device";
const ENTRIES: u32 = 4;
const PAGE_BYTES: usize = 4096;
/// Drivers treat the queue index as signed.
const NO_QUEUE: u32 = i32::MAX as u32;
const CARDS_MAX: usize = 1024;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// Whether this kernel is at least that new.
    fn is_since(major: u32, minor: u32) -> bool {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        let mut numbers = release.split(['.', '-']).map(|part| part.trim().parse::<u32>().unwrap_or(0));
        (numbers.next().unwrap(), numbers.next().unwrap()) >= (major, minor)
    }

    #[test]
    fn probe_results_match_the_kernel_version() {
        if IoUring::new(ENTRIES).is_err() {
            return println!("skipped: no io_uring");
        }
        let lacks =
            |result: Result<String, String>| result.is_err_and(|why| why.contains("the kernel lacks it"));
        if !cards(Path::new("/sys/class/net")).is_empty() {
            assert_eq!(lacks(busy_polling()), !is_since(6, 9), "{:?}", busy_polling());
            if nix::unistd::geteuid().is_root() {
                assert_eq!(lacks(zero_copy_receive()), !is_since(6, 15), "{:?}", zero_copy_receive());
            }
        }
    }

    #[test]
    fn interfaces_without_a_device_are_no_cards() {
        let directory = tempfile::tempdir().unwrap();
        for (name, index) in [("lo", 1), ("eth0", 2), ("eth1", 3)] {
            fs::create_dir(directory.path().join(name)).unwrap();
            fs::write(directory.path().join(name).join("ifindex"), format!("{index}\n")).unwrap();
        }
        fs::create_dir(directory.path().join("eth0/device")).unwrap();
        assert_eq!(cards(directory.path()), [("eth0".to_owned(), 2)]);
    }
}
