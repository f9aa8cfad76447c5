//! `dwcp send --by`: reads the deadline in this process's time zone, sizes the sources, and describes the outlook.
use std::time::{Duration, Instant, SystemTime};

use dwcp_api::{DeadlineState, PathText, Timestamp, TransferDeadline, TransferOptions};
use dwcp_config::LocalClock;

use crate::output::plain;

/// Parses the value of `--by`.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    clock().parse_deadline(text).map(Timestamp::from_unix_ms)
}

/// Parses the value of `history --since`.
pub(crate) fn parse_since(text: &str) -> Result<Duration, String> {
    clock().parse_since(text)
}

/// A time in this process's time zone.
pub(crate) fn local_time(at: Timestamp) -> String {
    clock().show(at.unix_ms())
}

fn clock() -> LocalClock {
    let now_ms = Timestamp::from(SystemTime::now()).unix_ms();
    LocalClock { now_ms, utc_offset_s: dwcp_sys::clock::utc_offset_s }
}

/// The total size of the sources. The dataplane scans only a little ahead of what it sends, so it learns the size of a
/// large tree too late for a deadline. Returns `None` if the options leave files out, if a file cannot be read, or if
/// the walk takes too long.
pub(crate) fn expected_bytes(sources: &[PathText], options: &TransferOptions) -> Option<u64> {
    if options.skip_unchanged || options.checksum || options.dry_run || !options.filters.is_empty() {
        return None;
    }
    let (start, mut total) = (Instant::now(), 0_u64);
    for source in sources {
        let walk = walkdir::WalkDir::new(source.as_path()).follow_root_links(false);
        for entry in walk.same_file_system(options.one_file_system) {
            let entry = entry.ok().filter(|_| start.elapsed() < WALK_TIME_MAX)?;
            if entry.file_type().is_file() {
                total = total.saturating_add(entry.metadata().ok()?.len());
            }
        }
    }
    Some(total)
}

/// The state in a word or two.
pub(crate) fn state(deadline: &TransferDeadline) -> String {
    deadline.state.name().replace('_', " ")
}

/// For example `2026-12-27 06:00:00 +01:00, at risk: the path to berlin may be too slow`.
pub(crate) fn describe(deadline: &TransferDeadline) -> String {
    let clock = clock();
    let mut text = format!("{}, {}", clock.show(deadline.at.unix_ms()), state(deadline));
    if deadline.state == DeadlineState::Feasible && deadline.promised {
        text.push_str(" and promised");
    }
    if let Some(reason) = &deadline.reason {
        text.push_str(&format!(": {}", plain(reason)));
    }
    if let Some(earliest) = deadline.earliest_at.filter(|earliest| *earliest > deadline.at) {
        text.push_str(&format!("; the earliest safe deadline is {}", clock.show(earliest.unix_ms() + 999)));
    }
    text
}

const WALK_TIME_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn the_size_is_known_only_if_every_file_is_sent() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("below")).unwrap();
        std::fs::write(directory.path().join("below/a"), [0; 700]).unwrap();
        std::fs::write(directory.path().join("b"), [0; 50]).unwrap();
        std::os::unix::fs::symlink("b", directory.path().join("link")).unwrap();
        let source = |name| [PathText::new(directory.path().join(name).as_os_str().as_bytes()).unwrap()];
        let all = TransferOptions::default();
        assert_eq!(expected_bytes(&source(""), &all), Some(750));
        assert_eq!(expected_bytes(&source("missing"), &all), None);
        assert_eq!(expected_bytes(&source(""), &TransferOptions { skip_unchanged: true, ..all }), None);
    }
}
