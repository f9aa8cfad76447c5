//! Sizes the kernel's table of descriptors for a process that may run a temporary node.
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit};

/// Grows the table. Call this before any thread starts: from then on, each doubling waits about 10 ms for an RCU grace
/// period (`expand_fdtable` in fs/file.c), and a tree transfer causes several.
pub fn grow_descriptor_table() {
    let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let highest = limit.min(DESCRIPTORS) as i32 - 1;
    // If this fails, the table grows on demand.
    let _grown = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(highest)).and_then(nix::unistd::close);
}

/// This takes 64 KiB of kernel memory.
const DESCRIPTORS: u64 = 8192;

#[cfg(test)]
mod tests {
    #[test]
    fn the_table_stays_large() {
        super::grow_descriptor_table();
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).unwrap();
        assert!(size.trim().parse::<u64>().unwrap() >= 1024);
    }
}
