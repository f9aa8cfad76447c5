//! Local time for bandwidth schedules and deadlines, and the monotonic clock that the daemons share.
#![expect(unsafe_code, reason = "the C library knows the host's time zone")]

/// `CLOCK_MONOTONIC` in nanoseconds. All processes use it for heartbeats, because it never jumps.
#[must_use]
pub fn monotonic_ns() -> u64 {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC);
    // Every Linux kernel has this clock. Without it, every heartbeat would look fresh.
    time.map_or(0, |time| time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64)
}

/// The user and system CPU time of the calling thread.
#[must_use]
pub fn thread_cpu_time() -> std::time::Duration {
    // Every Linux kernel has this clock.
    nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Into::into).unwrap_or_default()
}

/// A minute of the week on the host's clock, in its time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalMinute {
    /// 0 = Monday.
    pub day: u8,
    /// Since midnight; below 1440.
    pub minute_of_day: u16,
}

/// Converts Unix time to the host's local time, following daylight saving and later changes of the time zone (tzset(3),
/// localtime(3)). Returns `None` if the year is out of range.
#[must_use]
pub fn local_minute(unix_seconds: u64) -> Option<LocalMinute> {
    let parts = local_parts(i64::try_from(unix_seconds).ok()?)?;
    Some(LocalMinute {
        // `tm_wday` counts from Sunday.
        day: u8::try_from((parts.tm_wday + 6) % 7).ok()?,
        minute_of_day: u16::try_from(parts.tm_hour * 60 + parts.tm_min).ok()?,
    })
}

/// The seconds by which local time is ahead of UTC at a Unix time; 0 if the year is out of range.
#[must_use]
pub fn utc_offset_s(unix_seconds: i64) -> i32 {
    local_parts(unix_seconds).and_then(|parts| i32::try_from(parts.tm_gmtoff).ok()).unwrap_or(0)
}

fn local_parts(time: libc::time_t) -> Option<libc::tm> {
    let mut parts = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: `tzset` reads TZ and /etc/localtime. This program does not modify the environment after startup, and the
    // C library locks its own state.
    unsafe { tzset() };
    // SAFETY: both point to values that live through the call, which keeps neither.
    let result = unsafe { libc::localtime_r(&raw const time, parts.as_mut_ptr()) };
    if result.is_null() {
        return None;
    }
    // SAFETY: all zeros is a valid `tm`, and the call has filled it.
    Some(unsafe { parts.assume_init() })
}

unsafe extern "C" {
    /// tzset(3), which the libc crate does not declare.
    fn tzset();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In any time zone, adding 24 hours gives the same time on the next day, apart from daylight saving shifts.
    #[test]
    fn local_time_advances_by_one_day() {
        let begin = 1_767_225_600;
        for day in 0..400 {
            let (now, next) = (local_minute(begin + day * 86_400), local_minute(begin + (day + 1) * 86_400));
            let at = |minute: LocalMinute| i32::from(minute.day) * 1440 + i32::from(minute.minute_of_day);
            let elapsed = (at(next.unwrap()) - at(now.unwrap())).rem_euclid(7 * 1440);
            assert!((1440 - 180..=1440 + 180).contains(&elapsed), "day {day}: {elapsed} minutes");
        }
        assert_eq!(local_minute(u64::MAX), None);
    }
}
