//! Process-level settings and memory statistics. Used by the supervisor's children, the node's statistics and the link
//! emulator.
#![expect(unsafe_code, reason = "a signal handler, and calls that nix does not wrap")]
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::errno::Errno;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::sys::stat::{self, Mode};
use nix::unistd::{Pid, SysconfVar, getppid, sysconf};

/// Makes the kernel send `signal` to this process when the thread that started it exits (PR_SET_PDEATHSIG(2const)).
/// `parent` is the expected parent, which passed its PID to this process.
///
/// # Errors
/// The system's error; `ESRCH` if `parent` has already exited or is not the parent.
pub fn die_with_parent(parent: Pid, signal: Signal) -> io::Result<()> {
    nix::sys::prctl::set_pdeathsig(signal)?;
    // If the parent died before the call above, no signal will come and this process has been reparented.
    if getppid() == parent { Ok(()) } else { Err(Errno::ESRCH.into()) }
}

/// Makes a write beyond `ulimit -f` fail with `EFBIG`. By default, `SIGXFSZ` kills the process (setrlimit(2)).
pub fn survive_file_size_limit() {
    // Unlike `SIG_IGN`, a handler is not inherited by the programs that this process runs.
    extern "C" fn ignore(_signal: std::ffi::c_int) {}
    let action = SigAction::new(SigHandler::Handler(ignore), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handler does nothing, so it is async-signal-safe. The previous handler is never called.
    let installed = unsafe { sigaction(Signal::SIGXFSZ, &action) };
    debug_assert!(installed.is_ok(), "the signal is valid and can be caught");
}

/// Makes the kernel send `signal` to the process of `command` when the thread that started it exits.
pub fn end_with_this_thread(command: &mut Command, signal: Signal) {
    let parent = Pid::this();
    // SAFETY: between fork and exec, the closure makes only system calls. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(move || die_with_parent(parent, signal)) };
}

/// Makes `command` start its process in a new session, so that it has no terminal at which it could prompt (setsid(2)).
pub fn detach_from_terminal(command: &mut Command) {
    // SAFETY: between fork and exec, the closure makes only a system call. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
}

/// Makes `command` start its process with `SIGINT` ignored, so that it outlives Ctrl-C but can still use the terminal.
pub fn ignore_interrupts(command: &mut Command) {
    let action = SigAction::new(SigHandler::SigIgn, SaFlags::empty(), SigSet::empty());
    // SAFETY: the call installs no handler, and the previous one is never called.
    let ignore = move || Ok(unsafe { sigaction(Signal::SIGINT, &action) }.map(drop)?);
    // SAFETY: between fork and exec, the closure makes only a system call. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(ignore) };
}

/// Makes `command` start its process with the lowest priority (nice 19). The kernel kills that process when the thread
/// that started it exits.
pub fn run_in_background(command: &mut Command) {
    let parent = Pid::this();
    let prepare = move || {
        // SAFETY: the call takes no pointer; 0 is the calling process.
        Errno::result(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, 19) })?;
        die_with_parent(parent, Signal::SIGKILL)
    };
    // SAFETY: between fork and exec, the closure makes only system calls. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(prepare) };
}

/// Resident memory of this process in bytes, from `/proc/self/statm`.
///
/// # Errors
/// The system's error; `InvalidData` if the file has an unexpected format.
pub fn resident_bytes() -> io::Result<u64> {
    let page_bytes = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|bytes| u64::try_from(bytes).ok());
    let statm = std::fs::read_to_string("/proc/self/statm")?;
    page_bytes
        .zip(resident_pages(&statm))
        .and_then(|(page_bytes, pages)| pages.checked_mul(page_bytes))
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The calling thread's effective capabilities with the numbers 0 to 31, as a bit mask (capget(2)).
///
/// # Errors
/// The system's error.
pub fn effective_capabilities() -> io::Result<u32> {
    const VERSION_3: u32 = 0x2008_0522;
    let mut header = [VERSION_3, 0];
    let mut sets = [0_u32; 6];
    // SAFETY: the header is a version and a thread ID. For this version the kernel writes two records of three words.
    Errno::result(unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), sets.as_mut_ptr()) })?;
    Ok(sets[0])
}

/// The umask of this process.
#[must_use]
pub fn umask() -> u32 {
    // Without `/proc`, the mask can be read only by replacing it. That is done once, and with a mask under which a file
    // that another thread creates at that moment is private.
    static REPLACED: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let mask = stat::umask(Mode::S_IRWXG | Mode::S_IRWXO);
        stat::umask(mask);
        mask.bits()
    });
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    line.and_then(|value| u32::from_str_radix(value.trim(), 8).ok()).unwrap_or_else(|| *REPLACED)
}

/// Gives the calling thread real-time priority (SCHED_FIFO, sched(7)). Use it only for a latency-sensitive thread that
/// mostly sleeps, because a busy one starves other threads on its core.
///
/// # Errors
/// The system's error; `PermissionDenied` without CAP_SYS_NICE.
pub fn run_before_others() -> io::Result<()> {
    let priority = libc::sched_param { sched_priority: 1 };
    // SAFETY: the kernel reads the structure during the call; 0 is the calling thread.
    let set = unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const priority) };
    Ok(Errno::result(set).map(drop)?)
}

/// Makes the allocator return allocations of at least `bytes` to the system when they are freed. By default glibc
/// raises that threshold dynamically, up to 32 MiB, and caches freed memory in each arena (M_MMAP_THRESHOLD in
/// mallopt(3)). Call it before starting any thread.
pub fn return_allocations_from(bytes: usize) {
    #[cfg(target_env = "gnu")]
    for (name, value) in [(libc::M_MMAP_THRESHOLD, bytes), (libc::M_TRIM_THRESHOLD, 4 * bytes)] {
        // SAFETY: the call only sets an allocator parameter and affects no existing allocation.
        let set = unsafe { libc::mallopt(name, bytes_as_int(value)) };
        tracing::debug!(name, value, set, "allocator");
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = bytes;
}

/// Makes all threads allocate from one arena. By default glibc reserves 64 MiB of address space for each of many arenas
/// (M_ARENA_MAX in mallopt(3)).
pub fn use_one_arena() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: the call only sets an allocator parameter and affects no existing allocation.
        let set = unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
        tracing::debug!(set, "allocator has one arena");
    }
}

/// Bytes currently allocated on the heap, or 0 if the allocator does not report them (mallinfo(3)).
#[must_use]
pub fn allocated_bytes() -> u64 {
    #[cfg(target_env = "gnu")]
    {
        // The function is new in glibc 2.33, so a direct call would not link on older systems.
        // SAFETY: the name is a C string, and `RTLD_DEFAULT` is a valid handle.
        let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr()) };
        // SAFETY: the address is null, or that of a function with this signature, which has no preconditions.
        let function = unsafe {
            std::mem::transmute::<*mut libc::c_void, Option<extern "C" fn() -> libc::mallinfo2>>(address)
        };
        let Some(info) = function.map(|function| function()) else { return 0 };
        info.uordblks as u64 + info.hblkhd as u64
    }
    #[cfg(not(target_env = "gnu"))]
    0
}

#[cfg(target_env = "gnu")]
fn bytes_as_int(bytes: usize) -> libc::c_int {
    libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX)
}

/// Second field of statm.
fn resident_pages(statm: &str) -> Option<u64> {
    statm.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_field_is_the_resident_one() {
        assert_eq!(resident_pages("2094 1270 1007 9 0 118 0\n"), Some(1270));
        assert_eq!(resident_pages("2094"), None);
        assert_eq!(resident_pages("1 -5 3"), None);
    }

    /// Whether `bytes` reflects a 64 MiB allocation. It retries because a concurrent test may free as much at the same
    /// moment.
    fn sees_memory(bytes: fn() -> u64) -> bool {
        (0..50).any(|_| {
            let before = bytes();
            let held = std::hint::black_box(vec![1_u8; 64 << 20]);
            let after = bytes();
            drop(held);
            after > before + (32 << 20)
        })
    }

    #[test]
    fn touched_memory_is_resident() {
        assert!(sees_memory(|| resident_bytes().unwrap()));
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn what_is_allocated_is_counted() {
        assert!(sees_memory(allocated_bytes));
    }

    #[test]
    fn a_wrong_parent_is_noticed() {
        let error = die_with_parent(Pid::from_raw(i32::MAX), Signal::SIGTERM).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(Errno::ESRCH as i32));
        die_with_parent(getppid(), Signal::SIGTERM).unwrap();
        nix::sys::prctl::set_pdeathsig(None).unwrap();
    }
}
