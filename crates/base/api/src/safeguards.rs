//! Options that protect the receiver's existing data, and the transfer request that carries them. These options are not
//! part of [`TransferOptions`], because older clients reject unknown fields in that type.
use dwcp_abi::wire::{FLAGS_AGAINST_SNAPSHOTS, Retention};
use serde::{Deserialize, Serialize};

use crate::{Direction, PathText, SyncExtraFlag, SyncFlag, SyncOptions, TransferOptions, TransferRequest};

/// Limits on what a transfer may destroy at its receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct Safeguards {
    /// If `options.delete` would delete more entries than this, the transfer deletes nothing and reports a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_delete: Option<u64>,
    /// Replaced and deleted entries are kept in this directory of the receiver, under their relative paths. A relative
    /// path starts at the destination directory. If the receiver is a peer, the directory must be in the same export as
    /// the destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<PathText>,
}

impl Safeguards {
    /// Whether none is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Body of `POST /api/v1/dwcp/transfers`. The response is 201 with `Location` and the `Transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = TransferRequest))]
#[non_exhaustive]
pub struct SafeguardedRequest {
    /// Whether this node sends or fetches.
    pub direction: Direction,
    /// Name of the peer.
    pub peer: String,
    /// 1 to 65,535 paths. For a send, they are absolute local paths. For a fetch, they are paths at the peer, either
    /// absolute or in the form `EXPORT/subdir`. A single `-` sends a stream that a program on this host supplies.
    pub sources: Vec<PathText>,
    /// A path at the peer to send to, or an absolute local path to fetch into. `-` passes one fetched file to a program on
    /// this host.
    pub destination: PathText,
    /// Options.
    #[serde(default)]
    pub options: TransferOptions,
    /// Safeguards.
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    pub safeguards: Safeguards,
    /// Further options of rsync.
    #[serde(default, skip_serializing_if = "SyncOptions::is_empty")]
    pub sync: SyncOptions,
    /// The time by which a send of files should finish. It is an RFC 3339 time, a time in the node's time zone such as
    /// `06:00` or `2026-12-27 06:00`, or a duration such as `90m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<String>,
    /// The expected size of the sources of a transfer with a `deadline`. The node uses it until it has scanned them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_bytes: Option<u64>,
    /// For a watch: the seconds between periodic comparisons of everything. The default is 3600, and 0 disables them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rescan_interval_seconds: Option<u32>,
    /// With `sync.watch`: the identity of the watch's sources as its watcher has reported it, in hexadecimal. The
    /// transfer fails if it finds other directories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch_pins: Option<String>,
    /// For a watch: the files from which its rules were read. The watch is suspended while one has other content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rule_files: Vec<RuleFile>,
}

/// A local file from which the rules of a watch were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RuleFile {
    /// Its absolute path.
    pub path: PathText,
    /// The CRC-32C of its content at that time.
    pub checksum: u32,
}

impl TransferRequest {
    /// Adds safeguards, for [`crate::client::Client::create_safeguarded_transfer`].
    #[must_use]
    pub fn with_safeguards(self, safeguards: Safeguards) -> SafeguardedRequest {
        let Self { direction, peer, sources, destination, options } = self;
        let (deadline, expected_bytes) = (None, None);
        SafeguardedRequest {
            direction,
            peer,
            sources,
            destination,
            options,
            safeguards,
            sync: SyncOptions::default(),
            deadline,
            expected_bytes,
            rescan_interval_seconds: None,
            watch_pins: None,
            rule_files: Vec::new(),
        }
    }
}

impl SafeguardedRequest {
    /// The request and its safeguards, without `sync` and the deadline.
    #[must_use]
    pub fn into_parts(self) -> (TransferRequest, Safeguards) {
        let Self { direction, peer, sources, destination, options, safeguards, .. } = self;
        (TransferRequest { direction, peer, sources, destination, options }, safeguards)
    }
}

impl SafeguardedRequest {
    /// Validates `sync` and its combination with the other options.
    ///
    /// # Errors
    /// A message that names the options as the command does.
    pub fn check_sync(&self) -> Result<(), String> {
        use SyncFlag::{
            Backup, DeleteExcluded, DeleteMissing, Inplace, List, ListExports, RemoveSourceFiles,
        };
        let Self { sync, options, safeguards, .. } = self;
        if self.watch_pins.is_some() && self.watch_key_and_pins().is_none() {
            return Err("watch_pins must be hexadecimal, and needs sync.watch".to_owned());
        }
        let is_compared = sync.has_extra(SyncExtraFlag::CompareDest);
        let is_copied = sync.has_extra(SyncExtraFlag::CopyDest);
        let conflicts = [
            (
                !sync.is_empty() && crate::is_stream(self.direction, &self.sources, &self.destination),
                "rsync's options do not apply to a stream (`-`): omit them",
            ),
            (
                !sync.paths.is_empty() && sync.paths.len() != self.sources.len(),
                "sync.paths must have one list for each source",
            ),
            (
                sync.has(Backup) && sync.suffix.is_none() && safeguards.backup_dir.is_none(),
                "--backup needs a --suffix or a --backup-dir",
            ),
            (
                (sync.has(Inplace) || sync.has_extra(SyncExtraFlag::Append))
                    && sync.has_extra(SyncExtraFlag::DelayUpdates),
                "--inplace and --append change files immediately, so they cannot be combined with --delay-updates",
            ),
            (is_compared && is_copied, "--compare-dest cannot be combined with --copy-dest"),
            (
                sync.has_extra(SyncExtraFlag::IgnoreErrors) && !options.delete,
                "the flag ignore_errors needs options.delete",
            ),
            (
                !sync.usermap.is_empty() && !options.owner || !sync.groupmap.is_empty() && !options.group,
                "--usermap needs --owner, and --groupmap needs --group",
            ),
            (
                !sync.usermap.is_empty() && sync.user.is_some()
                    || !sync.groupmap.is_empty() && sync.group.is_some(),
                "--chown cannot be combined with --usermap or --groupmap; end the map with *:NAME instead",
            ),
            (
                sync.has(RemoveSourceFiles) && options.delete && !sync.has_extra(SyncExtraFlag::DeleteBefore),
                "--remove-source-files cannot be combined with --delete, because a retry would delete the files that \
                 were moved; omit one of them",
            ),
            (
                (sync.has(DeleteExcluded) || sync.has(DeleteMissing)) && !options.delete,
                "the flags delete_excluded and delete_missing need options.delete",
            ),
            (
                sync.has(List) && !options.dry_run || sync.has(ListExports) && !sync.has(List),
                "the flag list_exports needs list, and list needs options.dry_run",
            ),
            (
                sync.has_extra(SyncExtraFlag::ListDigests)
                    && !(sync.has(List) && self.direction == Direction::Fetch),
                "the flag list_digests needs list, and applies only to a fetch",
            ),
            (
                sync.digest_bytes.is_some() && !sync.has_extra(SyncExtraFlag::ListDigests),
                "sync.digest_bytes needs the flag list_digests",
            ),
            (
                sync.watch.is_some() && (self.direction == Direction::Fetch || options.dry_run),
                "sync.watch applies only to a send that is not a dry run",
            ),
            (
                sync.user.is_some() && !options.owner || sync.group.is_some() && !options.group,
                "--chown needs --owner for a user and --group for a group",
            ),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, text)) => Err(text.to_owned()),
            None => sync.check_values().and_then(|()| self.check_snapshot()),
        }
    }

    fn check_snapshot(&self) -> Result<(), String> {
        let Self { sync, options, safeguards, .. } = self;
        if sync.retain.is_empty() {
            return Ok(());
        }
        sync.retain.parse::<Retention>().map_err(|why| format!("--retain: {why}"))?;
        let flags =
            FLAGS_AGAINST_SNAPSHOTS.map(|(flag, option)| (sync.wire_flags().any(|set| set == flag), option));
        let others = [
            (safeguards.backup_dir.is_some(), "--backup-dir"),
            (safeguards.max_delete.is_some(), "--max-delete"),
            (options.delete, "--delete"),
            (!sync.link_dest.is_empty(), "--link-dest or --copy-dest"),
            (sync.temp_dir.is_some(), "--temp-dir"),
            (sync.watch.is_some(), "--watch"),
            (!options.skip_unchanged && !options.checksum, "--ignore-times"),
        ];
        match flags.into_iter().chain(others).find(|(is_set, _)| *is_set) {
            Some((_, option)) => Err(format!(
                "--retain cannot be combined with {option}, because each run builds a new, whole tree that shares its \
                 unchanged files with the last one; omit {option}"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_safeguards_is_the_json_that_older_daemons_accept() {
        let text = r#"{"direction":"send","peer":"berlin","sources":["/a"],"destination":"b"}"#;
        let request: TransferRequest = serde_json::from_str(text).unwrap();
        let plain = request.clone().with_safeguards(Safeguards::default());
        assert_eq!(serde_json::to_value(plain).unwrap(), serde_json::to_value(request).unwrap());
        assert!(serde_json::from_str::<Safeguards>(r#"{"max_deletes":1}"#).is_err());
    }
}
