//! Reads the snapshots in a directory with two listings, and selects one of them.
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::time::SystemTime;

use dwcp_abi::wire::KeepRule;
use dwcp_api::{ItemKind, Timestamp};
use dwcp_config::LocalClock;
use dwcp_fstree::snapshots::{RECORDS, Record, SnapshotName, keeping_rules};

use crate::context::Context;
use crate::exit::CliError;
use crate::output::plain;
use crate::sync::Browser;

#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) name: SnapshotName,
    /// The rules of its job's last run that keep it; `None` if it has no record.
    pub(super) kept_by: Option<Vec<KeepRule>>,
    /// Identifies the job that has made it.
    pub(super) group: Option<u32>,
}

impl Snapshot {
    pub(super) fn time_ms(&self) -> u64 {
        self.name.time.as_millisecond().try_into().unwrap_or(0)
    }
}

/// The snapshots at a place, in the order in which they were made.
pub(super) async fn read(
    context: &Context,
    place: &OsStr,
    route: Vec<OsString>,
) -> Result<Vec<Snapshot>, CliError> {
    let browser = Browser::open(context, below(place, "".as_ref()), route).await?;
    let listed = list(&browser).await;
    browser.close().await;
    listed
}

async fn list(browser: &Browser) -> Result<Vec<Snapshot>, CliError> {
    let mut items = browser.list("").await?;
    items.retain(|item| item.kind == ItemKind::Directory);
    let mut names =
        BTreeSet::from_iter(items.iter().filter_map(|item| SnapshotName::parse(item.path.as_bytes())));
    let mut records = Vec::new();
    if items.iter().any(|item| item.path.as_bytes() == RECORDS.as_bytes()) {
        let files = browser.list(&format!("{RECORDS}/")).await?;
        records.extend(files.iter().filter_map(|file| Record::parse(file.path.as_bytes())));
    }
    records.sort();
    records.retain(|record| names.remove(&record.name));
    let rules = keeping_rules(&records);
    // Snapshots that have lost their records can only be ordered by name, and are older than the present records.
    let unrecorded = names.into_iter().map(|name| Snapshot { name, kept_by: None, group: None });
    let recorded = records.iter().zip(rules).map(|(record, rules)| Snapshot {
        name: record.name,
        kept_by: Some(rules),
        group: Some(record.group),
    });
    Ok(unrecorded.chain(recorded).collect())
}

/// Whether different jobs or sources have made the snapshots.
pub(super) fn has_several_jobs(snapshots: &[Snapshot]) -> bool {
    BTreeSet::from_iter(snapshots.iter().filter_map(|snapshot| snapshot.group)).len() > 1
}

/// The names at the top of a snapshot.
pub(super) async fn entries(
    context: &Context,
    snapshot: OsString,
    route: Vec<OsString>,
) -> Result<Vec<OsString>, CliError> {
    let browser = Browser::open(context, snapshot, route).await?;
    let listed = browser.list("").await;
    browser.close().await;
    Ok(listed?
        .iter()
        .map(|item| item.path.as_path().as_os_str().to_owned())
        .filter(|name| name != ".")
        .collect())
}

/// The snapshot that `--from` means. Only its name selects a partial one.
pub(super) fn select<'a>(snapshots: &'a [Snapshot], from: Option<&str>) -> Result<&'a Snapshot, CliError> {
    let from = from.map(|from| from.trim_end_matches('/')).filter(|from| *from != "latest");
    let mut until_ms = u64::MAX;
    if let Some(from) = from {
        if let Some(name) = SnapshotName::parse(from.as_bytes()) {
            let named = snapshots.iter().find(|snapshot| snapshot.name == name);
            return named
                .ok_or_else(|| CliError::general(format!("there is no snapshot {name}")).with_hint(LIST));
        }
        let clock = LocalClock::system(Timestamp::from(SystemTime::now()).unix_ms());
        until_ms = clock
            .parse_until(from)
            .map_err(|why| CliError::usage(format!("--from {}: {why}", plain(from))))?;
    }
    let earlier = || snapshots.iter().filter(|snapshot| snapshot.time_ms() <= until_ms);
    if let Some(complete) = earlier().rfind(|snapshot| !snapshot.name.is_partial) {
        return Ok(complete);
    }
    Err(match (earlier().next_back(), snapshots.first()) {
        (Some(partial), _) => CliError::general("there is no complete snapshot up to that time")
            .with_hint(format!("--from {} selects the newest one, which lacks some entries", partial.name)),
        (None, Some(oldest)) => CliError::general(format!(
            "the oldest snapshot, {}, is newer than the time of --from",
            oldest.name
        ))
        .with_hint(LIST),
        (None, None) => CliError::general("the directory has no snapshots")
            .with_hint("name the destination that had --retain; `dwcp ls` shows what a directory has"),
    })
}

/// A path below an operand. After `HOST:` alone, a slash would name the host's root.
pub(super) fn below(place: &OsStr, path: &OsStr) -> OsString {
    let bytes = place.as_encoded_bytes();
    let separator = if bytes.ends_with(b"/") {
        ""
    } else if bytes.ends_with(b":") {
        "./"
    } else {
        "/"
    };
    [place, path].join(separator.as_ref())
}

const LIST: &str = "`dwcp snapshots list` shows them";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_selects_the_newest_complete_snapshot_up_to_it() {
        // The third one was made under a wrong clock.
        let names = [
            "2026-01-02T020000Z",
            "2026-01-03T020000Z",
            "2038-01-01T020000Z",
            "2026-01-05T020000Z",
            "2026-01-06T020000Z.partial",
        ];
        let snapshots = names.map(|name| Snapshot {
            name: SnapshotName::parse(name.as_bytes()).unwrap(),
            kept_by: None,
            group: None,
        });
        let selected = |from| select(&snapshots, from).map(|it| it.name.to_string()).map_err(|it| it.message);
        for (from, index) in [
            (None, 3),
            (Some("2026-01-03 UTC"), 1),
            (Some("2026-01-03 01:59 UTC"), 0),
            (Some("1s"), 3),
            (Some(names[4]), 4),
        ] {
            assert_eq!(selected(from).as_deref(), Ok(names[index]), "{from:?}");
        }
        assert!(selected(Some("2026-01-01 UTC")).unwrap_err().contains("is newer"));
        assert!(selected(Some("2026-01-04T020000Z")).unwrap_err().contains("no snapshot"));
    }
}
