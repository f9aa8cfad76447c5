//! Directory metadata that can only be applied after everything inside the directory is complete. The scanner collects
//! it during the walk, and the receiver collects it from packs.
use crate::spill::Spill;
use dwcp_abi::codec::{Reader, Writer};
use dwcp_abi::wire::{EntryHeader, EntryKind, FLAG_MOUNTED};
use std::collections::HashMap;

/// One stack of records per depth. A record has the offset of the previous record of its depth, a 31-byte header, the
/// path and the optional records: typically about 100 bytes.
#[derive(Debug)]
pub(crate) struct DirMetadata {
    pub(crate) records: Spill,
    /// The offset of the newest record of each depth.
    newest: Vec<u64>,
    /// The record that [`DirMetadata::last`] has returned.
    current: Vec<u8>,
    /// The number of stored directories.
    count: u64,
    /// The number of directories that could not be stored.
    pub(crate) dropped: u64,
    /// One bit for each record that later passes skip, by [`DirRecord::number`].
    finished: Vec<u64>,
}

/// The final metadata of one directory.
#[derive(Debug)]
pub(crate) struct DirRecord {
    pub(crate) header: EntryHeader,
    pub(crate) path: Vec<u8>,
    pub(crate) extra: Vec<u8>,
    /// Its distance from the end of the traversal.
    number: usize,
}

/// A point in the traversal of [`DirMetadata`].
#[derive(Debug)]
pub(crate) struct Position {
    newest: Vec<u64>,
    count: u64,
    dropped: u64,
}

impl DirMetadata {
    /// Holds at most `memory_max` bytes of records in memory.
    pub(crate) fn new(memory_max: u32) -> Self {
        let (newest, current) = (Vec::new(), Vec::new());
        Self {
            records: Spill::new(memory_max as usize),
            newest,
            current,
            count: 0,
            dropped: 0,
            finished: Vec::new(),
        }
    }

    /// Stores a directory's metadata, or counts it in `dropped` if there is no space.
    pub(crate) fn push(&mut self, header: &EntryHeader, path: &[u8], extra: &[u8]) {
        let mut head = [0; HEAD_BYTES];
        let written = write_head(header, path.len() as u16, extra.len() as u32, &mut Writer::new(&mut head));
        let depth = path.split(|byte| *byte == b'/').filter(|component| !component.is_empty()).count();
        if self.newest.len() <= depth {
            self.newest.resize(depth + 1, NONE);
        }
        let previous = self.newest[depth].to_le_bytes();
        match written.and_then(|()| self.records.push(&[&previous[..], &head[..], path, extra])) {
            Some(start) => {
                self.newest[depth] = start;
                self.count += 1;
            }
            None => self.dropped += 1,
        }
    }

    /// The newest record of the greatest depth, so that children precede their parents. If it cannot be read back, all
    /// remaining records count as dropped.
    pub(crate) fn last(&mut self) -> Option<(EntryHeader, &[u8], &[u8])> {
        while self.newest.last() == Some(&NONE) {
            self.newest.pop();
        }
        if let Err(error) = self.records.read(*self.newest.last()?, &mut self.current) {
            tracing::warn!(%error, "cannot read spilled directory metadata");
            self.newest.clear();
            self.dropped += std::mem::take(&mut self.count);
            return None;
        }
        read_record(self.current.get(PREVIOUS_BYTES..)?)
    }

    /// Removes the next records of one depth. Their directories are distinct, and none contains another, so they can be
    /// processed concurrently. Returns `None` at the end.
    pub(crate) fn next_batch(&mut self) -> Option<Vec<DirRecord>> {
        let mut batch: Vec<DirRecord> = Vec::new();
        let mut indexes = HashMap::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX && (batch.is_empty() || self.newest.last() != Some(&NONE)) {
            let number = self.count as usize;
            let (header, path, extra) = self.last()?;
            let mut record = DirRecord { header, path: path.to_vec(), extra: extra.to_vec(), number };
            self.pop();
            bytes += size_of::<DirRecord>() + record.path.len() + record.extra.len();
            let index = *indexes.entry(record.path.clone()).or_insert(batch.len());
            if let Some(newer) = batch.get_mut(index) {
                // The oldest record of a directory has precedence, but any record can show that its contents were sent.
                record.header.flags &= newer.header.flags | !FLAG_MOUNTED;
                *newer = record;
            } else {
                batch.push(record);
            }
        }
        batch.retain(|record| {
            self.finished.get(record.number / 64).is_none_or(|bits| bits & (1 << (record.number % 64)) == 0)
        });
        Some(batch)
    }

    /// Omits a directory from the batches of all later passes. No record may be pushed afterwards.
    pub(crate) fn finish(&mut self, record: &DirRecord) {
        self.finished.resize(self.finished.len().max(record.number / 64 + 1), 0);
        self.finished[record.number / 64] |= 1 << (record.number % 64);
    }

    /// The records that are left, for [`DirMetadata::rewind`].
    pub(crate) fn position(&self) -> Position {
        Position { newest: self.newest.clone(), count: self.count, dropped: self.dropped }
    }

    /// Brings back the records that were popped since `position`, unless some could not be read back.
    pub(crate) fn rewind(&mut self, position: Position) {
        if self.dropped == position.dropped {
            (self.newest, self.count) = (position.newest, position.count);
        }
    }

    /// Removes the record that [`DirMetadata::last`] has returned.
    pub(crate) fn pop(&mut self) {
        if let (Some(newest), Some(previous)) = (self.newest.last_mut(), self.current.first_chunk()) {
            *newest = u64::from_le_bytes(*previous);
            self.count -= 1;
        }
    }
}

fn write_head(header: &EntryHeader, length: u16, extra: u32, writer: &mut Writer<'_>) -> Option<()> {
    writer.u8(header.flags).ok()?;
    writer.u32(header.mode).ok()?;
    writer.u32(header.uid).ok()?;
    writer.u32(header.gid).ok()?;
    writer.u32(header.mtime_ns).ok()?;
    writer.i64(header.mtime_s).ok()?;
    writer.u16(length).ok()?;
    writer.u32(extra).ok()
}

fn read_record(bytes: &[u8]) -> Option<(EntryHeader, &[u8], &[u8])> {
    let mut reader = Reader::new(bytes);
    let mut header = EntryHeader {
        kind: EntryKind::DirectoryFinal,
        flags: reader.u8().ok()?,
        name_length: 0,
        mode: reader.u32().ok()?,
        uid: reader.u32().ok()?,
        gid: reader.u32().ok()?,
        mtime_ns: reader.u32().ok()?,
        mtime_s: reader.i64().ok()?,
        size: 0,
        object: 0,
    };
    header.name_length = reader.u16().ok()?;
    let extra = reader.u32().ok()?;
    let path = reader.bytes(usize::from(header.name_length)).ok()?;
    Some((header, path, reader.bytes(extra as usize).ok()?))
}

/// A batch has about 2,000 directories.
const BATCH_BYTES_MAX: usize = 256 << 10;
const HEAD_BYTES: usize = 31;
/// The size of the previous record's offset, which precedes the header.
const PREVIOUS_BYTES: usize = size_of::<u64>();
/// The offset that means "no record".
const NONE: u64 = u64::MAX;

#[cfg(test)]
mod tests {
    use super::*;

    fn header(mode: u32) -> EntryHeader {
        let record = [0; HEAD_BYTES];
        let (header, _, _) = read_record(&record).unwrap();
        EntryHeader { mode, mtime_s: -1, ..header }
    }

    #[test]
    fn deepest_come_first_and_the_bound_holds() {
        // Space for four records with six bytes of paths and three bytes of optional records.
        let mut dir_metadata_list = DirMetadata::new(4 * (4 + PREVIOUS_BYTES + HEAD_BYTES) as u32 + 9);
        for (mode, path) in [(1, &b"a"[..]), (2, b"b/c"), (0, b""), (3, b"bb"), (4, b"x")] {
            dir_metadata_list.push(&header(mode), path, &path[..path.len().min(1)]);
        }
        assert_eq!(dir_metadata_list.dropped, 1);
        let mut seen = Vec::new();
        while let Some((header, path, extra)) = dir_metadata_list.last() {
            assert_eq!((header.mtime_s, extra), (-1, &path[..path.len().min(1)]));
            seen.push((header.mode, path.to_vec()));
            dir_metadata_list.pop();
        }
        assert_eq!(seen[0], (2, b"b/c".to_vec()));
        assert_eq!((seen.len(), seen[3].0), (4, 0), "the root is last");
    }
}
