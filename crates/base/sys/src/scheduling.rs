//! Changes the scheduling priority of the calling thread only. Benchmark clients raise it, and the dataplane's I/O
//! calibration lowers it.
#![expect(unsafe_code, reason = "sched_setattr, which nix does not wrap")]
use std::io;

/// Gives the calling thread the lowest real-time priority, above all normal threads (SCHED_FIFO, sched(7)).
///
/// # Errors
/// The system's error; `EPERM` without CAP_SYS_NICE.
pub fn raise_priority() -> io::Result<()> {
    let mut attributes = read()?;
    (attributes.sched_policy, attributes.sched_priority) = (libc::SCHED_FIFO as u32, 1);
    (attributes.sched_nice, attributes.sched_runtime) = (0, 0);
    write(&attributes)
}

/// Lowers the priority of the calling thread and the threads that it starts, so that a competing normal thread gets 90%
/// of the core. SCHED_IDLE would be too low: a starved thread that holds the process's mmap lock would block the other
/// threads for seconds.
///
/// # Errors
/// The system's error.
pub fn lower_priority() -> io::Result<()> {
    let mut attributes = read()?;
    (attributes.sched_nice, attributes.sched_runtime) = (attributes.sched_nice.max(NICE_LOW), 0);
    write(&attributes)
}

fn read() -> io::Result<libc::sched_attr> {
    let mut attributes = libc::sched_attr {
        size: SIZE,
        sched_policy: 0,
        sched_flags: 0,
        sched_nice: 0,
        sched_priority: 0,
        sched_runtime: 0,
        sched_deadline: 0,
        sched_period: 0,
    };
    let (ourselves, flags) = (0_i32, 0_u32);
    // SAFETY: the kernel writes at most `SIZE` bytes into a structure of that size which outlives the call.
    let done = unsafe { libc::syscall(libc::SYS_sched_getattr, ourselves, &raw mut attributes, SIZE, flags) };
    if done == 0 { Ok(attributes) } else { Err(io::Error::last_os_error()) }
}

fn write(attributes: &libc::sched_attr) -> io::Result<()> {
    let (ourselves, flags) = (0_i32, 0_u32);
    // SAFETY: the kernel reads the structure, whose first field holds its size, and keeps no pointer to it.
    let done =
        unsafe { libc::syscall(libc::SYS_sched_setattr, ourselves, std::ptr::from_ref(attributes), flags) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

const SIZE: u32 = size_of::<libc::sched_attr>() as u32;
/// A weight of 110 against 1024 (`sched_prio_to_weight` of the kernel).
const NICE_LOW: i32 = 10;

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn lowering_priority_keeps_the_scheduling_policy() {
        let (before, after) = std::thread::spawn(|| {
            let before = read().unwrap();
            lower_priority().unwrap();
            (before, read().unwrap())
        })
        .join()
        .unwrap();
        assert_eq!(after.sched_policy, before.sched_policy);
        assert_eq!(after.sched_nice, before.sched_nice.max(NICE_LOW));
    }
}
