//! A job's [`SyncOptions`] in owned and validated form, from which its [plan](crate::plan) is made.
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::sync::Arc;

use dwcp_abi::ipc::strings;
use dwcp_abi::wire::{
    LINK_DEST_MAX, ListRecord, ModeChange, Retention, ScheduledRun, SnapshotTerms, SyncFlag, SyncFlags,
    SyncOptions, UTC_OFFSET_S_MAX, list_records, mode_changes,
};

use crate::long_list::LongList;

/// The options. The default changes nothing about a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncSpec {
    /// The options without a value.
    pub flags: SyncFlags,
    pub(crate) modify_window_s: Option<u64>,
    pub(crate) sizes: RangeInclusive<u64>,
    pub(crate) suffix: Vec<u8>,
    pub(crate) user: Vec<u8>,
    pub(crate) group: Vec<u8>,
    pub(crate) chmod: Vec<ModeChange>,
    /// The directories of `--link-dest`, `--compare-dest` or `--copy-dest`, as the job names them.
    pub link_dest: Vec<Vec<u8>>,
    /// The filter rules and listed paths, as in [`dwcp_abi::wire::list_records`].
    pub lists: Vec<u8>,
    /// The listed paths, if they are too many for `lists`.
    pub long_list: Option<Arc<LongList>>,
    pub(crate) snapshot: Option<Terms>,
    /// Only a snapshot's receiver sets this field and the next one. `--fake-super` leaves symbolic links as they are.
    pub(crate) keeps_real_symlinks: bool,
    /// `--delete` also cleans the directories that only lead to the sources.
    pub(crate) deletes_everywhere: bool,
}

/// The validated form of [`SnapshotTerms`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) retention: Retention,
    pub(crate) utc_offset_s: i32,
    pub(crate) group: u32,
}

impl Terms {
    fn parse(terms: SnapshotTerms<'_>) -> Result<Self, String> {
        let retention =
            String::from_utf8_lossy(terms.rules).parse().map_err(|why| format!("--retain: {why}"))?;
        let limit = i64::from(UTC_OFFSET_S_MAX);
        Ok(Self {
            retention,
            utc_offset_s: terms.utc_offset_s.clamp(-limit, limit) as i32,
            group: terms.group,
        })
    }
}

impl Default for SyncSpec {
    fn default() -> Self {
        Self {
            flags: SyncFlags::NONE,
            modify_window_s: None,
            sizes: 0..=u64::MAX,
            suffix: Vec::new(),
            user: Vec::new(),
            group: Vec::new(),
            chmod: Vec::new(),
            link_dest: Vec::new(),
            lists: Vec::new(),
            long_list: None,
            snapshot: None,
            keeps_real_symlinks: false,
            deletes_everywhere: false,
        }
    }
}

impl SyncSpec {
    /// Validates the options of the operator or a peer. The caller adds attached lists and the long list.
    ///
    /// # Errors
    /// A message that names the invalid option.
    pub fn parse(options: &SyncOptions<'_>) -> Result<Self, String> {
        if options.suffix.contains(&b'/') || options.suffix.contains(&0) {
            return Err("--suffix must not contain a slash".to_owned());
        }
        let link_dest: Result<Vec<_>, _> =
            strings(options.link_dest).map(|path| path.map(<[u8]>::to_vec)).collect();
        let link_dest = link_dest.ok().filter(|paths| paths.len() <= LINK_DEST_MAX);
        let chmod: Result<_, _> = mode_changes(options.chmod).collect();
        let snapshot = list_records(options.lists)
            .find_map(|record| if let Ok(ListRecord::Snapshot(terms)) = record { Some(terms) } else { None });
        Ok(Self {
            flags: options.flags,
            modify_window_s: u64::try_from(options.modify_window_s).ok(),
            sizes: options.size_min..=options.size_max,
            suffix: options.suffix.to_vec(),
            user: options.user.to_vec(),
            group: options.group.to_vec(),
            chmod: chmod.map_err(|error| format!("--chmod: {error}"))?,
            link_dest: link_dest.ok_or(format!("--link-dest must be at most {LINK_DEST_MAX} paths"))?,
            lists: options.lists.to_vec(),
            snapshot: snapshot.map(Terms::parse).transpose()?,
            ..Self::default()
        })
    }

    /// Whether the job has `--retain`.
    #[must_use]
    pub fn makes_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// The schedule that has started the job.
    #[must_use]
    pub fn schedule(&self) -> Option<ScheduledRun<'_>> {
        self.records()
            .find_map(|record| if let ListRecord::Schedule(run) = record { Some(run) } else { None })
    }

    /// Whether a flag is set.
    #[must_use]
    pub fn has(&self, flag: SyncFlag) -> bool {
        self.flags.has(flag)
    }

    /// Whether the receiver writes a report.
    #[must_use]
    pub fn has_report(&self) -> bool {
        self.flags.has_any(&[SyncFlag::Report, SyncFlag::RemoveSourceFiles, SyncFlag::Proof])
    }

    /// Whether the receiver may decline a file even if the job does not skip unchanged ones.
    #[must_use]
    pub fn may_decline(&self) -> bool {
        self.flags.has_any(&[
            SyncFlag::Update,
            SyncFlag::Existing,
            SyncFlag::IgnoreExisting,
            SyncFlag::Append,
        ])
    }

    /// The directory of `--temp-dir`, as the job names it.
    #[must_use]
    pub fn temp_dir(&self) -> Option<&[u8]> {
        self.records()
            .find_map(|record| if let ListRecord::TempDir(path) = record { Some(path) } else { None })
    }

    /// If the job lists digests: the number of bytes at the start of a file that its digest covers at most.
    pub(crate) fn digest_bytes(&self) -> Option<u64> {
        let limit = |record| if let ListRecord::DigestBytes(bytes) = record { Some(bytes) } else { None };
        self.has(SyncFlag::ListDigests).then(|| self.records().find_map(limit).unwrap_or(u64::MAX))
    }

    /// The sources that follow those in the job's command.
    pub fn listed_sources(&self) -> impl Iterator<Item = &[u8]> {
        // The lists of other jobs can be long too, and need not be read.
        let records = self.has(SyncFlag::ListedSources).then(|| self.records()).into_iter().flatten();
        records.filter_map(|record| if let ListRecord::Source(path) = record { Some(path) } else { None })
    }

    /// Whether a source directory is itself among the listed paths.
    pub(crate) fn lists_root(&self) -> bool {
        let is_root = |path: &[u8]| path.split(|byte| *byte == b'/').all(|name| matches!(name, b"" | b"."));
        self.long_list.as_ref().is_some_and(|list| list.lists_root)
            || self.records().any(|record| matches!(record, ListRecord::Path(listed) if is_root(listed.path)))
    }

    /// The records of the lists. Parsing the filters reports a damaged record.
    pub(crate) fn records(&self) -> impl Iterator<Item = ListRecord<'_>> {
        list_records(&self.lists).map_while(Result::ok)
    }
}
