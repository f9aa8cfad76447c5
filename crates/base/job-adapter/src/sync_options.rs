//! Encodes a request's [`SyncOptions`] for the dataplane and the store.
use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::wire::{
    self, INLINE_LISTS_BYTES_MAX, LIST_RECORDS_MAX, LISTS_BYTES_MAX, ListRecord, ListedPath, LongListId,
    ScheduledRun, SnapshotTerms, SyncRule, TreeOptions, WatchJob,
};
use dwcp_api::{LongList, PATH_BYTES_MAX, PathText, SyncOptions};

use super::encode::join_paths;

/// A [`wire::SyncOptions`] record, after a [`WatchJob`] if the job has one; empty if the job has no such options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncRecord(pub Vec<u8>);

impl SyncRecord {
    /// Returns the record, and the lists if they are too long to be part of it. The lists include `sources`, which
    /// are those of `all_sources` that the command has no room for.
    pub(crate) fn encode(
        sync: &SyncOptions,
        all_sources: &[PathText],
        sources: &[PathText],
    ) -> Result<(Self, Option<Vec<u8>>), String> {
        if sync.is_empty() && sources.is_empty() {
            return Ok((Self::default(), None));
        }
        let (lists, link_dest) = (lists(sync, sources)?, join_paths(&sync.link_dest));
        let is_attached = lists.len() > INLINE_LISTS_BYTES_MAX;
        let mut options = wire::SyncOptions {
            flags: flags(sync),
            modify_window_s: sync.modify_window.map_or(-1, i64::from),
            size_min: sync.min_size.unwrap_or(0),
            size_max: sync.max_size.unwrap_or(u64::MAX),
            suffix: sync.suffix.as_ref().map_or(&[], PathText::as_bytes),
            user: sync.user.as_deref().unwrap_or_default().as_bytes(),
            group: sync.group.as_deref().unwrap_or_default().as_bytes(),
            chmod: sync.chmod.as_bytes(),
            link_dest: &link_dest,
            ..wire::SyncOptions::NONE
        };
        if !sources.is_empty() {
            options.flags = options.flags.with(wire::SyncFlag::ListedSources);
        }
        if sync.long_list.is_some() {
            options.flags = options.flags.with(wire::SyncFlag::LongList);
        }
        let mut inline = unattached_records(sync, all_sources)?;
        if is_attached {
            (options.attached_bytes, options.attached_digest) =
                (lists.len() as u32, blake3::hash(&lists).into());
        } else {
            inline.extend_from_slice(&lists);
        }
        options.lists = &inline;
        let mut record = vec![0; SHORT_BYTES_MAX];
        let mut start = 0;
        if let Some(mark) = sync.watch {
            let watch = WatchJob { key: mark.key, is_full: mark.is_full };
            start = watch.encode(&mut record).map_err(|error| error.to_string())?;
        }
        let length = options.encode(&mut record[start..]).map(|length| start + length);
        record
            .truncate(length.map_err(|_| format!("--chmod and --link-dest exceed {SHORT_BYTES_MAX} bytes"))?);
        Ok((Self(record), is_attached.then_some(lists)))
    }

    /// The flags; none without a record.
    #[must_use]
    pub fn flags(&self) -> wire::SyncFlags {
        self.decode().map_or(wire::SyncFlags::NONE, |options| options.flags)
    }

    /// Removes the flags that travel as [`TreeOptions`], and returns them as such. It also removes those in `dropped`.
    /// Returns `None` without a record.
    pub(crate) fn take_tree_options(&mut self, dropped: &[wire::SyncFlag]) -> Option<TreeOptions> {
        use wire::SyncFlag::{Append, InOrder, Inplace, Intermediate, MakeRoom, WriteDevices};
        let (_, encoded) = WatchJob::split(TreeOptions::SYNC, &self.0).ok()?;
        let mut options = wire::SyncOptions::decode(encoded).ok()?;
        let tree = TreeOptions::NONE
            .with(TreeOptions::INTERMEDIATE, options.flags.has(Intermediate))
            .with(TreeOptions::WRITE_DEVICES, options.flags.has(WriteDevices))
            .with(TreeOptions::IN_ORDER, options.flags.has(InOrder))
            .with(TreeOptions::MAKE_ROOM, options.flags.has(MakeRoom))
            .with(TreeOptions::KEEPS_PREFIX, options.flags.has(Append) && !options.flags.has(Inplace));
        if options.flags.has_any(&[WriteDevices, Append]) {
            // Both write into the existing file, even if the request has only the one flag.
            options.flags = options.flags.with(Inplace);
        }
        options.flags =
            options.flags.without(Intermediate).without(WriteDevices).without(InOrder).without(MakeRoom);
        options.flags = dropped.iter().copied().fold(options.flags, wire::SyncFlags::without);
        let mut record = self.0.clone();
        options.encode(&mut record[self.0.len() - encoded.len()..]).ok()?;
        self.0 = record;
        Some(tree)
    }

    /// The digest of the attached lists, if there are any.
    pub fn attached_digest(&self) -> Option<[u8; 32]> {
        let options = self.decode()?;
        (options.attached_bytes > 0).then_some(options.attached_digest)
    }

    /// The job's long list, if it has one.
    #[must_use]
    pub fn long_list(&self) -> Option<LongListId> {
        self.decode()?.long_list()
    }

    /// Whether the lists have all sources of the job except the first.
    #[must_use]
    pub fn lists_sources(&self) -> bool {
        self.flags().has(wire::SyncFlag::ListedSources)
    }

    fn decode(&self) -> Option<wire::SyncOptions<'_>> {
        let (_, record) = WatchJob::split(TreeOptions::SYNC, &self.0).ok()?;
        wire::SyncOptions::decode(record).ok()
    }
}

/// The flags, including the one that announces further records in the lists.
fn flags(sync: &SyncOptions) -> wire::SyncFlags {
    let extended = sync.has_extra_values().then_some(wire::SyncFlag::Extended);
    sync.wire_flags().chain(extended).collect()
}

/// The records that are read before the attached lists have arrived, by control or by a worker.
fn unattached_records(sync: &SyncOptions, sources: &[PathText]) -> Result<Vec<u8>, String> {
    let long_list = sync.long_list.as_ref().map(LongList::id).transpose()?.map(ListRecord::LongList);
    let utc_offset_s = sync.retain_utc_offset_seconds.unwrap_or(0).into();
    let terms = || SnapshotTerms { rules: sync.retain.as_bytes(), utc_offset_s, group: group(sync, sources) };
    let snapshot = (!sync.retain.is_empty()).then(|| ListRecord::Snapshot(terms()));
    let schedule = sync.schedule.as_ref().map(|mark| {
        ListRecord::Schedule(ScheduledRun {
            name: mark.name.as_bytes(),
            success_within_s: mark.success_within_seconds,
        })
    });
    let (mut records, mut buffer) = (Vec::new(), [0; INLINE_LISTS_BYTES_MAX]);
    for record in [long_list, snapshot, schedule].into_iter().flatten() {
        let length = record.encode(&mut buffer).map_err(|error| error.to_string())?;
        records.extend_from_slice(&buffer[..length]);
    }
    Ok(records)
}

/// The records of snapshots store the result, so a change of this function would end their removal.
fn group(sync: &SyncOptions, sources: &[PathText]) -> u32 {
    let mut parts = Vec::from_iter(sources.iter().map(PathText::as_bytes));
    parts.sort_unstable();
    let text =
        if sync.retain_group.is_empty() { parts.join(&0) } else { sync.retain_group.clone().into_bytes() };
    u32::from_le_bytes(std::array::from_fn(|at| blake3::hash(&text).as_bytes()[at]))
}

fn lists(sync: &SyncOptions, sources: &[PathText]) -> Result<Vec<u8>, String> {
    let rules = sync.rules.iter().map(|rule| {
        let (action, pattern) = (rule.action.into(), rule.pattern.as_bytes());
        ListRecord::Rule(SyncRule { action, is_negated: rule.negated, pattern })
    });
    let selections = (0..=u16::MAX).zip(&sync.paths).flat_map(|(source, paths)| {
        let paths =
            paths.iter().map(move |path| ListRecord::Path(ListedPath { source, path: path.as_bytes() }));
        std::iter::once(ListRecord::Selection(source)).chain(paths)
    });
    let texts = sync.rule_texts.iter().map(|text| ListRecord::RuleText(text.as_bytes()));
    let values = [
        sync.digest_bytes.map(ListRecord::DigestBytes),
        sync.temp_dir.as_ref().map(|path| ListRecord::TempDir(path.as_bytes())),
        (!sync.usermap.is_empty()).then_some(ListRecord::UserMap(sync.usermap.as_bytes())),
        (!sync.groupmap.is_empty()).then_some(ListRecord::GroupMap(sync.groupmap.as_bytes())),
    ];
    let sources = sources.iter().map(|source| ListRecord::Source(source.as_bytes()));
    let records = rules.chain(texts).chain(sources).chain(selections).chain(values.into_iter().flatten());
    let (mut lists, mut buffer) = (Vec::new(), vec![0; 2 * PATH_BYTES_MAX]);
    for (count, record) in records.enumerate() {
        let length = record.encode(&mut buffer).map_err(|error| error.to_string())?;
        lists.extend_from_slice(&buffer[..length]);
        if count >= LIST_RECORDS_MAX || lists.len() > LISTS_BYTES_MAX {
            return Err(format!(
                "the patterns and listed paths exceed the limit of {LIST_RECORDS_MAX} entries or {} MiB; split them \
                 over several transfers",
                LISTS_BYTES_MAX >> 20
            ));
        }
    }
    Ok(lists)
}
