//! Watches, which keep a mirror current by sending each change of their sources, and the transfers that they create.
use dwcp_abi::ipc::{BatchKind, NO_DELETE_LIMIT, split_source};
use dwcp_abi::options::Opt;
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{
    Direction, PathText, SafeguardedRequest, SchemaName, SyncExtraFlag, SyncFlag, Timestamp, TransferId,
    TransferOptions, WatchMark,
};

documents!(Watch = "dwcp.watch/1", WatchList = "dwcp.watches/1");

/// Response of `GET /api/v1/dwcp/watches`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WatchList {
    /// `dwcp.watches/1`.
    pub schema: SchemaName,
    /// Sorted by ID.
    pub watches: Vec<Watch>,
}

/// A stored watch. Its errors and times cover the period since control started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Watch {
    /// `dwcp.watch/1`.
    pub schema: SchemaName,
    /// Unique among the node's current watches.
    pub id: u64,
    /// Name of the peer, or the selector of a watched order.
    pub peer: String,
    /// Absolute paths of local directories.
    pub sources: Vec<PathText>,
    /// The path at the peer.
    pub destination: PathText,
    /// The options of its transfers.
    pub options: TransferOptions,
    /// What it is doing.
    pub state: WatchState,
    /// Its unfinished transfer.
    pub transfer: Option<TransferId>,
    /// If the watch belongs to a standing order, the order of the current version. Cancelling that removes the watch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
    /// When a transfer last delivered changes or finished a full comparison.
    pub last_change_at: Option<Timestamp>,
    /// Why it is suspended, why its transfer waits, or why a transfer last failed.
    pub last_error: Option<String>,
    /// Time of that error; null if it belongs to the unfinished transfer.
    pub last_error_at: Option<Timestamp>,
    /// The transfers that it has created.
    pub transfers: u64,
    /// Those of them that compared everything.
    pub full_comparisons: u64,
}

/// What a watch is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum WatchState {
    /// It is reading the directories of its sources.
    Starting,
    /// It waits for changes.
    Watching,
    /// It has an unfinished transfer.
    Sending,
    /// It waits for changes, and for the time to retry those that failed.
    Retrying,
    /// It sends nothing until the cause in `last_error` is gone.
    Suspended,
}

impl WatchState {
    /// The name, as in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Watching => "watching",
            Self::Sending => "sending",
            Self::Retrying => "retrying",
            Self::Suspended => "suspended",
        }
    }
}

/// The changes that a watcher wants to have sent in one transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeBatch {
    pub(crate) kind: BatchKind,
    /// Relative to the destination.
    pub(crate) paths: Vec<Vec<u8>>,
    /// The transfer may delete, if the watch does.
    pub(crate) deletes: bool,
    /// Replaces the watch's own `--max-delete`. [`NO_DELETE_LIMIT`] lifts it.
    pub(crate) max_delete: Option<u64>,
    pub(crate) is_aside: bool,
}

impl ChangeBatch {
    /// A full comparison.
    pub const EVERYTHING: Self = Self {
        kind: BatchKind::Everything,
        paths: Vec::new(),
        deletes: true,
        max_delete: None,
        is_aside: false,
    };

    /// Whether it is a full comparison.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.kind == BatchKind::Everything
    }

    /// Whether the watcher sends further messages before it has the answer to this batch.
    #[must_use]
    pub const fn is_aside(&self) -> bool {
        self.is_aside
    }

    /// The full comparison that can take the place of this batch.
    #[must_use]
    pub fn widened(&self) -> Self {
        Self { kind: BatchKind::Everything, paths: Vec::new(), ..*self }
    }

    /// Lowers the limit by the deletions of earlier transfers, which the watcher has not counted.
    #[must_use]
    pub fn after_deleting(self, count: u64) -> Self {
        let lowered = |limit: u64| if limit == NO_DELETE_LIMIT { limit } else { limit.saturating_sub(count) };
        Self { max_delete: self.max_delete.map(lowered), ..self }
    }

    /// Restricts the deletions of a request to those that this batch may make.
    #[must_use]
    pub fn restrict(&self, mut request: SafeguardedRequest) -> SafeguardedRequest {
        request.rescan_interval_seconds = None;
        request.rule_files.clear();
        if !self.deletes && (request.options.delete || self.kind == BatchKind::Attributes) {
            request
                .sync
                .flags
                .retain(|flag| !matches!(flag, SyncFlag::DeleteExcluded | SyncFlag::DeleteMissing));
            request
                .sync
                .extra_flags
                .retain(|flag| !matches!(flag, SyncExtraFlag::IgnoreErrors | SyncExtraFlag::Force));
            request.options.delete = false;
            request.safeguards.max_delete = None;
        } else if request.options.delete
            && let Some(limit) = self.max_delete
        {
            request.safeguards.max_delete = Some(limit).filter(|limit| *limit != NO_DELETE_LIMIT);
        }
        request
    }
}

impl SafeguardedRequest {
    /// Whether this request has this peer and destination, and one of these sources. Trailing slashes do not matter.
    #[must_use]
    pub fn overlaps(&self, peer: &str, sources: &[PathText], destination: &PathText) -> bool {
        let is_own = |theirs: &PathText| self.sources.iter().any(|ours| ours.as_path() == theirs.as_path());
        self.peer == peer && self.destination.as_path() == destination.as_path() && sources.iter().any(is_own)
    }

    /// Checks that a watch can keep this request's destination current.
    ///
    /// # Errors
    /// A message that names the options as the command does.
    pub fn check_watch(&self) -> Result<(), String> {
        let Self { options, sync, .. } = self;
        let is_set = |option: &&Opt| match **option {
            // These options are fields of the request. The others are in its lists of flags.
            Opt::DryRun => options.dry_run,
            Opt::HardLinks => options.hard_links,
            Opt::FilesFrom => sync.has_paths(),
            flag => {
                flag.try_into().is_ok_and(|flag| sync.has(flag))
                    || flag.try_into().is_ok_and(|flag| sync.has_extra(flag))
            }
        };
        let refusal = Opt::ALL.iter().filter(is_set).find_map(|option| option.row().watch_refusal);
        let conflicts = [
            (
                self.direction == Direction::Fetch,
                "needs a local source; run the command on the host that has it",
            ),
            (
                crate::is_stream(self.direction, &self.sources, &self.destination),
                "needs directories as its sources",
            ),
            (refusal.is_some(), refusal.unwrap_or_default()),
            (sync.watch.is_some(), "chooses its own key; omit sync.watch"),
            (self.rule_files.len() > RULE_FILES_MAX, "takes at most 64 files of rules; join some of them"),
            (
                self.rule_files.iter().any(|file| !file.path.as_path().is_absolute()),
                "needs absolute paths in rule_files",
            ),
            (self.deadline.is_some(), "has no end, so it cannot have a deadline"),
        ];
        conflicts
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, text)| Err(format!("--watch {text}")))
    }

    /// The transfer that sends a batch of this watch.
    #[must_use]
    pub fn for_batch(&self, batch: &ChangeBatch) -> Self {
        let mut request = batch.restrict(self.clone());
        // A write need not change a file's size or mtime, so a reported write is compared by content. Without a quick
        // check, each periodic comparison would otherwise send every file again.
        let has_quick_check = self.options.skip_unchanged && !self.sync.has(SyncFlag::NoTimes);
        let needs_checksum = batch.kind == BatchKind::Paths || !has_quick_check;
        request.options.checksum |= needs_checksum && !self.sync.has(SyncFlag::SizeOnly);
        // A window of 0 accepts a truncated time, which could hide a second change. A wider window describes the
        // destination's file system, so a full comparison keeps it.
        request.sync.modify_window = self.sync.modify_window.filter(|window| *window > 0);
        let selections = self.sources.iter().map(|source| selection(source, &batch.paths));
        let selections =
            if batch.kind != BatchKind::Everything { selections.collect::<Option<Vec<_>>>() } else { None };
        // A path that is too long for a list is left to a full comparison, which reports it.
        let Some(selections) = selections else { return request };
        (request.sources, request.sync.paths) =
            selections.into_iter().filter(|(_, paths)| !paths.is_empty()).unzip();
        request.sync.modify_window = None;
        // A source without a trailing slash may be a mount point below its parent. The watcher lists no other mounts.
        request.options.one_file_system = false;
        let flags = &mut request.sync.flags;
        if batch.kind == BatchKind::Attributes {
            flags.extend([SyncFlag::NoRecursive, SyncFlag::Dirs]);
        }
        let missing = if request.options.delete { SyncFlag::DeleteMissing } else { SyncFlag::IgnoreMissing };
        flags.extend([missing, SyncFlag::NoImpliedLinks]);
        request
    }

    /// Marks this transfer as a batch of the watch with this [key](crate::watcher::new_key).
    #[must_use]
    pub fn in_watch(mut self, key: u64) -> Self {
        self.sync.watch = Some(WatchMark { key, is_full: self.sync.paths.is_empty() });
        self
    }

    /// Makes a batch use the pins of [`crate::watcher::Event::Pinned`].
    #[must_use]
    pub fn with_watch_pins(mut self, pins: &[u8]) -> Self {
        self.watch_pins = Some(hex::encode(pins));
        self
    }

    /// The key of a batch's watch and the pins of its sources, if the request has both.
    #[must_use]
    pub fn watch_key_and_pins(&self) -> Option<(u64, Vec<u8>)> {
        Some((self.sync.watch?.key, hex::decode(self.watch_pins.as_ref()?).ok()?))
    }
}

/// The directory to send in place of a source, and the paths to list for it. Each source lists every path that it could
/// have, so that a path that one source has lost is not deleted while another has it.
fn selection(source: &PathText, paths: &[Vec<u8>]) -> Option<(PathText, Vec<PathText>)> {
    let (base, name) = split_source(source.as_bytes());
    let is_inside = |path: &&Vec<u8>| {
        name.is_empty() || path.strip_prefix(name).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
    };
    let listed = |path: &Vec<u8>| PathText::new(if path.is_empty() { &b"."[..] } else { path }).ok();
    Some((PathText::new(base).ok()?, paths.iter().filter(is_inside).map(listed).collect::<Option<_>>()?))
}

const RULE_FILES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn batch(kind: BatchKind, paths: &[&str]) -> Value {
        let request = json!({"direction": "send", "peer": "b", "sources": ["/x/", "/y/named"], "destination": "d",
            "options": {"delete": true, "skip_unchanged": true}, "safeguards": {"max_delete": 3}, "sync": {"modify_window": 0}});
        let request: SafeguardedRequest = serde_json::from_value(request).unwrap();
        let paths = paths.iter().map(|path| path.as_bytes().to_vec()).collect();
        let request = request.for_batch(&ChangeBatch {
            kind,
            paths,
            deletes: kind != BatchKind::Attributes,
            ..ChangeBatch::EVERYTHING
        });
        request.check_sync().unwrap();
        serde_json::to_value(request).unwrap()
    }

    #[test]
    fn each_source_lists_the_paths_that_it_could_have() {
        let request = batch(BatchKind::Paths, &["f", "named/g", "named2"]);
        assert_eq!(request["sources"], json!(["/x/", "/y/"]));
        let paths = json!([["f", "named/g", "named2"], ["named/g"]]);
        assert_eq!(request["sync"], json!({"flags": ["delete_missing", "no_implied_links"], "paths": paths}));
    }

    #[test]
    fn only_reported_writes_are_compared_by_content() {
        let kinds = [BatchKind::Paths, BatchKind::Attributes, BatchKind::Everything];
        let checksums = kinds.map(|kind| batch(kind, &["f"])["options"]["checksum"] == true);
        assert_eq!(checksums, [true, false, false]);
    }

    #[test]
    fn attributes_delete_nothing_and_a_full_comparison_lists_nothing() {
        let request = batch(BatchKind::Attributes, &[""]);
        assert_eq!((&request["sources"], &request["sync"]["paths"]), (&json!(["/x/"]), &json!([["."]])));
        assert_eq!((&request["options"]["delete"], &request["safeguards"]), (&Value::Null, &Value::Null));
        let request = batch(BatchKind::Everything, &[]);
        assert_eq!((&request["sources"], &request["sync"]), (&json!(["/x/", "/y/named"]), &Value::Null));
    }
}
