//! The source's record of the files in its earlier orders, against which it encodes the next version.
//!
//! Each order writes one file: a hash table from path to content ID and signature. When the order's manifest is
//! complete, that file is linked into the node's history directory under several keys, from which later orders choose
//! the most specific one. A wrong or damaged history only causes more data to be sent, so errors here never fail an order.
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::disk::{HISTORY_MAGIC, HISTORY_SLOT_BYTES, HISTORY_TABLE_AT, HistoryHeader, HistorySlot};
use dwcp_compression::{SIGNATURE_BYTES_MAX, content_id};
use dwcp_fstree::Source;
use nix::sys::statvfs::statvfs;

use super::retention::{evict, remove};
use crate::SenderCache;

/// What a source needs to send next versions as deltas.
#[derive(Clone)]
pub struct Deltas {
    /// The node's history directory. It must be on the same file system as the part's directory.
    pub history: PathBuf,
    /// The order's destination. If `base` finds no history, an earlier order to this destination is the previous version.
    pub destination: Vec<u8>,
    /// Identifies this version for later orders.
    pub version: Option<[u8; 16]>,
    /// The `version` of the order whose files the receivers are expected to have.
    pub base: Option<[u8; 16]>,
    /// The node's baseline store. Without a stored baseline, a delta is made from a signature and is larger.
    pub baselines: Arc<SenderCache>,
}

/// The history files of one order.
#[derive(Debug, Clone)]
pub struct Lineage {
    directory: PathBuf,
    /// Paths in `directory` for the same source name, the same name without digits, any name, and this version.
    keys: Vec<PathBuf>,
    /// The path in `directory` of the expected previous version.
    base: Option<PathBuf>,
    name: Vec<u8>,
    /// The source arrives under its name, as opposed to its contents.
    is_named: bool,
    /// A link to the previous version's file, so that a restarted source uses the same one.
    previous: PathBuf,
    next: PathBuf,
}

impl Lineage {
    /// Locates the files. `part` is the directory of the order's state.
    pub fn new(deltas: &Deltas, source: &Source, part: &Path) -> Self {
        let (name, is_named) = (source.name(), !source.arrives_as().is_empty());
        let key = |kind: u8, name: &[u8]| {
            let hash = blake3::hash(&[&[kind, u8::from(is_named)], name, b"/", &deltas.destination].concat());
            deltas.history.join(&hash.to_hex()[..32])
        };
        let of_version =
            |version| deltas.history.join(format!("version-{:032x}", u128::from_be_bytes(version)));
        let mut keys = vec![key(0, &name), key(1, &without_digits(&name)), key(2, b"")];
        keys.extend(deltas.version.map(of_version));
        let base = deltas.base.map(of_version);
        let (previous, next) = (part.join("previous-history"), part.join("history"));
        Self { directory: deltas.history.clone(), keys, base, name, is_named, previous, next }
    }

    /// Chooses the previous version, and creates this order's file. Returns the previous version's name if it differs from
    /// this version's name at most in its digits.
    pub fn begin(&self, files: u64, data_bytes: u64) -> Option<Vec<u8>> {
        remove(&self.previous);
        remove(&self.next);
        if let Err(error) = self.create(files, data_bytes) {
            tracing::warn!(%error, "cannot record an order's files; its next version may send more data");
            remove(&self.next);
        }
        self.base.iter().chain(&self.keys).find(|key| fs::hard_link(key, &self.previous).is_ok())?;
        Some(self.previous()?.name).filter(|name| without_digits(name) == without_digits(&self.name))
    }

    /// Opens the previous version's file.
    pub fn previous(&self) -> Option<History> {
        History::open(File::open(&self.previous).ok()?, self.is_named)
    }

    /// Opens this order's file.
    pub fn next(&self) -> Option<History> {
        History::open(File::options().read(true).write(true).open(&self.next).ok()?, self.is_named)
    }

    /// Makes this order the previous version of later orders.
    pub fn commit(&self) {
        let linked = DirBuilder::new().recursive(true).mode(0o700).create(&self.directory);
        let linked = linked.and_then(|()| self.keys.iter().try_for_each(|key| relink(&self.next, key)));
        if let Err(error) = linked.and_then(|()| evict(&self.directory)) {
            tracing::debug!(%error, "cannot update the history of orders");
        }
    }

    /// Reverts [`Lineage::commit`], because the receivers still have the previous version.
    pub fn revert(&self) {
        let inode = |path: &Path| fs::metadata(path).ok().map(|found| found.ino());
        let Some(own) = inode(&self.next) else { return };
        for key in self.keys.iter().filter(|key| inode(key) == Some(own)) {
            if relink(&self.previous, key).is_err() {
                remove(key);
            }
        }
    }

    fn create(&self, files: u64, data_bytes: u64) -> io::Result<()> {
        let slots = files * 2 + 1;
        let table_end = HISTORY_TABLE_AT + slots * SLOT_BYTES;
        let signatures = (data_bytes / 100).min(files * SIGNATURE_BYTES_MAX as u64);
        if !dwcp_sys::fs::has_room(&statvfs(dwcp_sys::fs::parent(&self.next))?, table_end + signatures) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let header = HistoryHeader { magic: HISTORY_MAGIC, slots, name: &self.name };
        let mut bytes = [0; HISTORY_TABLE_AT as usize];
        header.encode(&mut bytes).map_err(io::Error::other)?;
        let file = File::create_new(&self.next)?;
        file.write_all_at(&bytes, 0)?;
        file.set_len(table_end)
    }
}

/// One order's history file.
#[derive(Debug)]
pub struct History {
    file: File,
    slots: u64,
    name: Vec<u8>,
    is_named: bool,
    length: u64,
}

/// One file for [`History::insert`].
pub struct Record {
    /// The entry's name.
    pub name: Vec<u8>,
    /// The file's content ID and length.
    pub slot: HistorySlot,
    /// The result of a [`super::Signer`].
    pub signature: Vec<u8>,
}

impl History {
    fn open(file: File, is_named: bool) -> Option<Self> {
        let mut bytes = [0; HISTORY_TABLE_AT as usize];
        file.read_exact_at(&mut bytes, 0).ok()?;
        let HistoryHeader { magic, slots, name } = HistoryHeader::read(&mut Reader::new(&bytes)).ok()?;
        let length = file.metadata().ok()?.len();
        let is_valid = magic == HISTORY_MAGIC && (1..=length / SLOT_BYTES).contains(&slots);
        is_valid.then(|| Self { file, slots, name: name.to_vec(), is_named, length })
    }

    /// Looks up a file by its entry's name.
    pub fn find(&self, name: &[u8]) -> Option<HistorySlot> {
        let find = |key| self.probe(key, None).map(|(_, slot)| slot).filter(|slot| slot.key == key);
        // One version may have been sent as a directory, and the other as a directory's contents.
        find(self.key(name)).or_else(|| find(self.key_of_other_form(name)))
    }

    /// Whether an entry is its order's only file, and this version had another name, apart from its digits. Such orders
    /// may share nothing but their destination.
    pub fn is_guess_for(&self, name: &[u8]) -> bool {
        self.is_named && !name.contains(&b'/') && without_digits(name) != without_digits(&self.name)
    }

    /// Reads a file's signature, if it has one.
    pub fn signature(&self, slot: &HistorySlot) -> Option<Vec<u8>> {
        let mut signature = vec![0; (slot.signature_bytes as usize).min(SIGNATURE_BYTES_MAX)];
        self.file.read_exact_at(&mut signature, slot.signature_at).ok()?;
        (!signature.is_empty()).then_some(signature)
    }

    /// Records files. The slots' key and signature fields are set here.
    pub fn insert(&mut self, records: &[Record]) -> io::Result<()> {
        let signatures: Vec<&[u8]> = records.iter().map(|record| &record.signature[..]).collect();
        self.file.write_all_at(&signatures.concat(), self.length)?;
        let mut table = self.load_table_for(records.len())?;
        let mut bytes = [0; HISTORY_SLOT_BYTES];
        for Record { name, slot, signature } in records {
            let key = self.key(name);
            let slot = HistorySlot {
                key,
                signature_at: self.length,
                signature_bytes: signature.len() as u32,
                ..*slot
            };
            self.length += signature.len() as u64;
            let Some((at, _)) = self.probe(key, table.as_deref()) else { continue };
            slot.encode(&mut bytes).map_err(io::Error::other)?;
            match &mut table {
                Some(table) => table[at as usize..][..bytes.len()].copy_from_slice(&bytes),
                None => self.file.write_all_at(&bytes, at)?,
            }
        }
        table.map_or(Ok(()), |table| self.file.write_all_at(&table, 0))
    }

    /// Reads the file up to the end of its table, if that is cheaper than two system calls for each new record.
    fn load_table_for(&self, records: usize) -> io::Result<Option<Vec<u8>>> {
        let end = (HISTORY_TABLE_AT + self.slots * SLOT_BYTES) as usize;
        if end > records * LOADED_BYTES_PER_RECORD {
            return Ok(None);
        }
        let mut table = vec![0; end];
        self.file.read_exact_at(&mut table, 0)?;
        Ok(Some(table))
    }

    /// The key omits the source's own name, which may differ between versions.
    fn key(&self, name: &[u8]) -> [u8; 16] {
        content_id(if self.is_named { split_top(name).1 } else { name }).0
    }

    fn key_of_other_form(&self, name: &[u8]) -> [u8; 16] {
        let path = if self.is_named {
            split_top(name).1.get(1..).unwrap_or_default().to_vec()
        } else {
            [b"/", name].concat()
        };
        content_id(&path).0
    }

    /// Returns the offset and content of the slot that has this key, or of the first free slot.
    fn probe(&self, key: [u8; 16], table: Option<&[u8]>) -> Option<(u64, HistorySlot)> {
        let first = u128::from_le_bytes(key) as u64 % self.slots;
        (first..first + PROBES_MAX).find_map(|index| {
            let (at, mut bytes) =
                (HISTORY_TABLE_AT + index % self.slots * SLOT_BYTES, [0; HISTORY_SLOT_BYTES]);
            match table {
                Some(table) => bytes = *table[at as usize..].first_chunk()?,
                None => self.file.read_exact_at(&mut bytes, at).ok()?,
            }
            HistorySlot::decode(&bytes)
                .ok()
                .filter(|slot| slot.key == key || slot.key == [0; 16])
                .map(|slot| (at, slot))
        })
    }
}

/// Splits a path before its first slash.
pub fn split_top(path: &[u8]) -> (&[u8], &[u8]) {
    path.split_at(path.iter().position(|byte| *byte == b'/').unwrap_or(path.len()))
}

/// The part of a name that numbered versions have in common.
pub fn without_digits(name: &[u8]) -> Vec<u8> {
    name.iter().copied().filter(|byte| !byte.is_ascii_digit()).collect()
}

/// Makes `key` a link to `file`. The key is briefly missing, which only hides it from a concurrent order.
fn relink(file: &Path, key: &Path) -> io::Result<()> {
    fs::metadata(file)?;
    remove(key);
    fs::hard_link(file, key)
}

const SLOT_BYTES: u64 = HISTORY_SLOT_BYTES as u64;
const LOADED_BYTES_PER_RECORD: usize = 2048;
/// The table is at most half full, so a longer run is practically impossible.
const PROBES_MAX: u64 = 128;
