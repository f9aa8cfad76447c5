//! The signatures of the files that earlier runs of a job have sent as deltas, for a sender that has no baseline store. To
//! match the receiver's signature, a sender computes that of its own file, so keeping it costs no further read.
//!
//! An announcement lists the signed version, which makes the receiver hash its file. A signature is used only if that
//! file has the signed content.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::codec::{CodecError, Encoded, Reader};
use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::content_id;
use dwcp_fstree::{Content, RunCache, SimilarFiles, SimilarityIndex};

/// The signatures of one job, by the paths of their files.
#[derive(Debug)]
pub struct SentSignatures {
    cache: RunCache,
    table: Mutex<Table>,
}

/// The signature of a file as it was sent.
#[derive(Debug)]
pub struct OwnSignature {
    pub(crate) seed: u64,
    pub(crate) entries: Vec<u8>,
}

#[derive(Debug, Default)]
struct Table {
    /// The keys are the hashes of the paths.
    files: HashMap<[u8; 16], Signed>,
    /// The size of the signatures that this run has added.
    added_bytes: usize,
    has_changed: bool,
    /// The order of the next signature.
    next_order: u64,
}

#[derive(Debug)]
struct Signed {
    version: BaselineRef,
    signature: Arc<OwnSignature>,
    /// A signature with a lower value is older.
    order: u64,
}

/// The cache consists of these records, each followed by its signature, oldest first.
struct Head {
    path: [u8; 16],
    version: BaselineRef,
    seed: u64,
    length: u32,
}

impl Head {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let path = Encoded::read(reader)?;
        let version = BaselineRef { content: Encoded::read(reader)?, length: reader.u64()? };
        Ok(Self { path, version, seed: reader.u64()?, length: reader.u32()? })
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        out.extend(self.path);
        out.extend(self.version.content.0);
        out.extend(self.version.length.to_le_bytes());
        out.extend(self.seed.to_le_bytes());
        out.extend(self.length.to_le_bytes());
    }
}

impl SentSignatures {
    /// Reads the cache up to its first damaged record.
    #[must_use]
    pub fn open(cache: RunCache) -> Self {
        let (bytes, mut table) = (cache.read(BYTES_MAX), Table::default());
        let mut reader = Reader::new(&bytes);
        while let Ok(head) = Head::read(&mut reader)
            && let Ok(entries) = reader.bytes(head.length as usize)
        {
            table.insert(
                head.path,
                head.version,
                OwnSignature { seed: head.seed, entries: entries.to_vec() },
            );
        }
        Self { cache, table: Mutex::new(table) }
    }

    /// The signature of the file at `path`, if it describes the version that the receiver has.
    #[must_use]
    pub fn find(&self, path: &[u8], held: BaselineRef) -> Option<Arc<OwnSignature>> {
        let table = self.lock();
        let signed = table.files.get(&content_id(path).0)?;
        (signed.version == held).then(|| Arc::clone(&signed.signature))
    }

    /// Records that a file has been sent, with its signature if it has one.
    pub fn note(&self, path: &[u8], version: BaselineRef, signature: Option<OwnSignature>) {
        let (mut table, path) = (self.lock(), content_id(path).0);
        table.has_changed |= table.files.remove(&path).is_some();
        if let Some(signature) = signature
            && table.added_bytes < BYTES_MAX
        {
            table.added_bytes += HEAD_BYTES + signature.entries.len();
            table.has_changed = true;
            table.insert(path, version, signature);
        }
    }

    /// Stores the newest signatures, if any have changed.
    pub fn save(&self) {
        let mut table = self.lock();
        if !std::mem::take(&mut table.has_changed) {
            return;
        }
        let mut files = Vec::from_iter(&table.files);
        files.sort_unstable_by_key(|(_, signed)| signed.order);
        let mut bytes = 0;
        let newest = files.iter().rev().take_while(|(_, signed)| {
            bytes += HEAD_BYTES + signed.signature.entries.len();
            bytes <= BYTES_MAX
        });
        let mut out = Vec::new();
        for &(&path, Signed { version, signature, .. }) in &files[files.len() - newest.count()..] {
            let length = signature.entries.len() as u32;
            Head { path, version: *version, seed: signature.seed, length }.append_to(&mut out);
            out.extend_from_slice(&signature.entries);
        }
        self.cache.write(&out);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn insert(&mut self, path: [u8; 16], version: BaselineRef, signature: OwnSignature) {
        self.files.insert(path, Signed { version, signature: Arc::new(signature), order: self.next_order });
        self.next_order += 1;
    }
}

impl SimilarityIndex for SentSignatures {
    fn similar_files(&self, path: &[u8], _: &Content) -> SimilarFiles {
        let signed: Option<ContentId> =
            self.lock().files.get(&content_id(path).0).map(|signed| signed.version.content);
        match signed {
            Some(content) => SimilarFiles { previous_version: None, like: vec![content], parts: Vec::new() },
            None => SimilarFiles::NOTHING,
        }
    }
}

const HEAD_BYTES: usize = 16 + 16 + 8 + 8 + 4;
/// Enough for 2 GiB of files, or more if they are large.
const BYTES_MAX: usize = 16 << 20;
