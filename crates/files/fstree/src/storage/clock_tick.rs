//! Waits until a write to a source file is sure to change its mtime.
//!
//! The kernel takes timestamps from a clock that advances every 1 to 10 ms, and some file systems truncate them to one
//! or two seconds. A write that follows the sender's read within the same tick leaves the mtime as it is, so the quick
//! check would accept the outdated copy forever. Git has the same race (Documentation/technical/racy-git.txt).
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

use super::stamp::FileStamp;
use crate::timestamps::{SECOND_NS, TOLERANCE_NS, nanoseconds};

/// Waits for the end of the tick in which a file was last written. Returns false at once if that tick is over, as it is
/// for nearly every file.
pub(crate) fn await_next_tick(stamp: &FileStamp) -> bool {
    let mtime_ns = nanoseconds(stamp.mtime);
    // A later mtime was set by a program or by another host's clock, so waiting for it proves nothing.
    let Some(now_ns) =
        coarse_now_ns().filter(|now_ns| (-JIFFY_NS_MAX..2 * SECOND_NS).contains(&(now_ns - mtime_ns)))
    else {
        return false;
    };
    let end_ns = mtime_ns + unit_ns(stamp);
    if now_ns >= end_ns {
        return false;
    }
    // The deadline ends the wait if the clock is set back.
    let deadline = Instant::now() + Duration::from_nanos((end_ns - now_ns + 2 * JIFFY_NS_MAX) as u64);
    while Instant::now() < deadline && coarse_now_ns().is_some_and(|now_ns| now_ns < end_ns) {
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}

/// The unit of the file's timestamps, as far as their digits show it. A program can set a round mtime, but no ctime.
fn unit_ns(stamp: &FileStamp) -> i128 {
    let is_coarse = nanoseconds(stamp.ctime) % COARSE_UNITS_NS[2] == 0;
    let unit_ns =
        COARSE_UNITS_NS.into_iter().find(|unit_ns| is_coarse && nanoseconds(stamp.mtime) % unit_ns == 0);
    unit_ns.unwrap_or(TOLERANCE_NS + 1)
}

fn coarse_now_ns() -> Option<i128> {
    let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE).ok()?;
    Some(nanoseconds((now.tv_sec(), now.tv_nsec())))
}

/// The units of, in order: FAT; SFTP and ext4 with small inodes; exFAT.
const COARSE_UNITS_NS: [i128; 3] = [2 * SECOND_NS, SECOND_NS, 10_000_000];
/// The tick of a kernel with `CONFIG_HZ=100`.
const JIFFY_NS_MAX: i128 = 10_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn written_at(time_ns: i128) -> FileStamp {
        let time = ((time_ns / SECOND_NS) as i64, (time_ns % SECOND_NS) as i64);
        FileStamp { device: 0, inode: 0, size: 0, mtime: time, ctime: time }
    }

    #[test]
    fn only_a_file_of_the_current_tick_is_waited_for() {
        for unit_ns in [1, 10_000_000, SECOND_NS] {
            let written_ns = coarse_now_ns().unwrap() / unit_ns * unit_ns;
            await_next_tick(&written_at(written_ns));
            assert!(coarse_now_ns().unwrap() >= written_ns + unit_ns, "{unit_ns}");
        }
        for offset_s in [-3, 3600] {
            assert!(!await_next_tick(&written_at(coarse_now_ns().unwrap() + offset_s * SECOND_NS)));
        }
    }
}
