//! The inventory of a release lists each entry as it was delivered. Like git's index, it lets a comparison read only the
//! files whose status has changed. It is streamed, so only the listings of open directories are in memory.
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::{INVENTORY_ENTRY_BYTES, InventoryEntry};
use dwcp_fstree::{Escaped, Operation};
use nix::sys::stat::SFlag;

use super::batch::Batch;
use super::layout::{Position, file_type};
use super::walk::{Visited, compare_paths, walk};

/// Which files a comparison reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Those whose inode, size, mtime or ctime has changed.
    Quick,
    /// All of them.
    Full,
}

/// The hashes of an inventory.
pub(super) struct Digests {
    /// It covers the names, types, contents and execute bits, which are equal at all sites.
    pub(super) content: [u8; 32],
    /// It covers the modes and owners.
    pub(super) metadata: blake3::Hasher,
}

/// How a tree differs from its inventory.
#[derive(Debug, Default)]
pub(super) struct Edits {
    pub(super) changed: u64,
    pub(super) missing: u64,
    pub(super) added: u64,
    /// The first few paths.
    pub(super) examples: Vec<String>,
}

/// Writes the inventory of the entries that `select` accepts.
pub(super) fn write(
    tree: &Position,
    path: &Path,
    mut select: impl FnMut(&Visited<'_>) -> io::Result<bool>,
) -> io::Result<Digests> {
    let temporary = path.with_extension("new");
    let mut writer = Writer {
        out: BufWriter::new(File::create(&temporary)?),
        content: blake3::Hasher::new_derive_key("dwcp release digest"),
        metadata: blake3::Hasher::new(),
    };
    let mut batch = Batch::new(tree);
    walk(tree, &mut |visited| {
        if !select(visited)? {
            return Ok(false);
        }
        batch.push(visited)?;
        if batch.is_full() {
            writer.append(&mut batch)?;
        }
        Ok(true)
    })?;
    writer.append(&mut batch)?;
    writer.out.into_inner()?.sync_data()?;
    fs::rename(temporary, path)?;
    Ok(Digests { content: writer.content.finalize().into(), metadata: writer.metadata })
}

/// A new inventory, and its hashes so far.
struct Writer {
    out: BufWriter<File>,
    content: blake3::Hasher,
    metadata: blake3::Hasher,
}

impl Writer {
    /// Hashes the entries of a batch concurrently, and writes them in order.
    fn append(&mut self, batch: &mut Batch) -> io::Result<()> {
        let described = batch.drain(Operation::Read, |visited| {
            io::Result::Ok((describe(visited, visited.hash()?), visited.path.to_vec()))
        });
        for described in described {
            let (entry, path) = described?;
            self.out.write_all(&encode(&entry))?;
            self.out.write_all(&path)?;
            self.metadata.update([entry.mode, entry.owner, entry.group].map(u32::to_le_bytes).as_flattened());
            // Whether a site has a device or a named pipe depends on its privileges.
            if [SFlag::S_IFREG, SFlag::S_IFDIR, SFlag::S_IFLNK].contains(&file_type(entry.mode)) {
                let portable_mode = entry.mode & (SFlag::S_IFMT.bits() | 0o100);
                self.content
                    .update(&path)
                    .update(&[0])
                    .update(&portable_mode.to_le_bytes())
                    .update(&entry.hash);
            }
        }
        Ok(())
    }
}

/// An open inventory.
pub(super) struct Inventory {
    reader: BufReader<File>,
    offset: u64,
    next: Option<Listed>,
    edits: Edits,
}

struct Listed {
    entry: InventoryEntry,
    path: Vec<u8>,
    offset: u64,
}

impl Inventory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let reader = BufReader::new(File::options().read(true).write(true).open(path)?);
        let mut inventory = Self { reader, offset: 0, next: None, edits: Edits::default() };
        inventory.advance()?;
        Ok(inventory)
    }

    /// Whether a path is listed. The paths must be asked for in the order of a walk.
    pub(super) fn contains(&mut self, path: &[u8]) -> io::Result<bool> {
        Ok(self.seek(path)?.is_some())
    }

    /// Whether an entry is listed with its present type and content. The order is that of [`Self::contains`].
    pub(super) fn has_content_of(&mut self, visited: &Visited<'_>) -> io::Result<bool> {
        Ok(self.compare_content(visited)? == Some(true))
    }

    /// The same, but `None` if the entry is not listed at all.
    pub(super) fn compare_content(&mut self, visited: &Visited<'_>) -> io::Result<Option<bool>> {
        let Some(Listed { entry, .. }) = self.seek(visited.path)? else { return Ok(None) };
        let has_type = file_type(entry.mode) == file_type(visited.stat.st_mode);
        Ok(Some(has_type && (entry.stamp == visited.stamp() || entry.hash == visited.hash()?)))
    }

    /// Compares a tree with the inventory. An added entry counts unless `is_ignored` accepts it.
    pub(super) fn compare(
        mut self,
        tree: &Position,
        depth: Depth,
        is_ignored: impl Fn(&Visited<'_>) -> bool,
    ) -> io::Result<Edits> {
        walk(tree, &mut |visited| {
            let Some(listed) = self.seek(visited.path)? else {
                if !is_ignored(visited) {
                    self.edits.added += 1;
                    self.edits.note(visited.path);
                }
                return Ok(false);
            };
            if !self.is_unchanged(&listed, visited, depth)? {
                self.edits.changed += 1;
                self.edits.note(visited.path);
            }
            Ok(true)
        })?;
        self.skip_missing(|_| true)?;
        Ok(self.edits)
    }

    fn is_unchanged(&self, listed: &Listed, visited: &Visited<'_>, depth: Depth) -> io::Result<bool> {
        let mut found = describe(visited, listed.entry.hash);
        if (InventoryEntry { stamp: listed.entry.stamp, ..found }) != listed.entry {
            return Ok(false);
        }
        if found.stamp == listed.entry.stamp && depth == Depth::Quick {
            return Ok(true);
        }
        let is_unchanged = visited.hash()? == listed.entry.hash;
        // Later quick comparisons need not read a file that was only copied, and must not overlook silent damage.
        if !is_unchanged {
            found.stamp = 0;
        }
        if found != listed.entry {
            self.reader.get_ref().write_all_at(&encode(&found), listed.offset)?;
        }
        Ok(is_unchanged)
    }

    fn seek(&mut self, path: &[u8]) -> io::Result<Option<Listed>> {
        self.skip_missing(|listed| compare_paths(listed, path).is_lt())?;
        let found = self.next.take_if(|next| next.path == path);
        if found.is_some() {
            self.advance()?;
        }
        Ok(found)
    }

    fn skip_missing(&mut self, is_missing: impl Fn(&[u8]) -> bool) -> io::Result<()> {
        while let Some(missing) = self.next.take_if(|next| is_missing(&next.path)) {
            self.edits.missing += 1;
            self.edits.note(&missing.path);
            self.advance()?;
        }
        Ok(())
    }

    fn advance(&mut self) -> io::Result<()> {
        if self.reader.fill_buf()?.is_empty() {
            return Ok(());
        }
        let mut bytes = [0; INVENTORY_ENTRY_BYTES];
        self.reader.read_exact(&mut bytes)?;
        let entry = InventoryEntry::decode(&bytes).map_err(|_| io::ErrorKind::InvalidData)?;
        let mut path = vec![0; entry.path_bytes.into()];
        self.reader.read_exact(&mut path)?;
        self.next = Some(Listed { entry, path, offset: self.offset });
        self.offset += INVENTORY_ENTRY_BYTES as u64 + u64::from(entry.path_bytes);
        Ok(())
    }
}

impl Edits {
    fn note(&mut self, path: &[u8]) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(Escaped(path.get(1..).unwrap_or(b".")).to_string());
        }
    }
}

fn describe(visited: &Visited<'_>, hash: [u8; 32]) -> InventoryEntry {
    let stat = &visited.stat;
    InventoryEntry {
        stamp: visited.stamp(),
        size: if visited.is_directory() { 0 } else { stat.st_size.unsigned_abs() },
        mode: stat.st_mode,
        owner: stat.st_uid,
        group: stat.st_gid,
        hash,
        path_bytes: visited.path.len() as u16,
    }
}

fn encode(entry: &InventoryEntry) -> [u8; INVENTORY_ENTRY_BYTES] {
    let mut bytes = [0; INVENTORY_ENTRY_BYTES];
    entry.encode(&mut bytes).expect("an entry has a fixed size");
    bytes
}

const EXAMPLES_MAX: usize = 3;
