//! The timestamps that the receiver sets on a file, and their comparison.
use dwcp_abi::wire::EntryHeader;
use nix::sys::time::TimeSpec;

/// The atime that is set along with an mtime. With `UTIME_OMIT`, file systems that use libfuse 2, such as exfat-fuse,
/// ignore the call and report success.
pub(crate) const ATIME: TimeSpec = TimeSpec::UTIME_NOW;

/// The mtime in a header.
pub(crate) fn mtime(header: &EntryHeader) -> TimeSpec {
    TimeSpec::new(header.mtime_s, i64::from(header.mtime_ns))
}

/// Whether two mtimes, in seconds and nanoseconds, probably stem from one write. They may differ if one of them has passed
/// through a format or a file system that truncates it, as tar does, or through a floating-point number.
pub(crate) fn is_same_write(one: (i64, i64), other: (i64, i64)) -> bool {
    let earlier = nanoseconds(one.min(other));
    let difference = nanoseconds(one.max(other)) - earlier;
    difference <= TOLERANCE_NS || TRUNCATIONS_NS.iter().any(|unit| earlier % unit == 0 && difference < *unit)
}

/// A time in seconds and nanoseconds as one number.
pub(crate) fn nanoseconds(time: (i64, i64)) -> i128 {
    let (seconds, fraction_ns) = time;
    i128::from(seconds) * SECOND_NS + i128::from(fraction_ns)
}

pub(crate) const SECOND_NS: i128 = 1_000_000_000;
/// This covers microseconds, and the seconds since 1970 in a 64-bit float, whose precision is 238 ns.
pub(crate) const TOLERANCE_NS: i128 = 1_000;
/// The units of, in order: Java and object stores; exFAT; tar and SFTP.
const TRUNCATIONS_NS: [i128; 3] = [1_000_000, 10_000_000, SECOND_NS];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_truncated_or_rounded_time_is_that_of_the_same_write() {
        let exact = (100, 123_456_789);
        for fraction_ns in [123_456_789, 123_457_000, 123_456_000, 123_000_000, 120_000_000, 0] {
            assert!(is_same_write(exact, (100, fraction_ns)) && is_same_write((100, fraction_ns), exact));
        }
        for other in [(100, 123_458_000), (100, 124_000_000), (100, 100_000_000), (101, 0), (99, 0)] {
            assert!(!is_same_write(exact, other) && !is_same_write(other, exact), "{other:?}");
        }
        assert!(is_same_write((-5, 0), (-5, 700_000_000)));
    }
}
