//! Shared test helpers: a single-threaded transfer, hand-made entries, and snapshots of trees for comparison.
mod setup;

use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, Pack, PackWriter, TreeOptions, open_pack};
use dwcp_fstree::{
    Base, Content, Failure, Filled, Limits, OpenPartial, Opening, Receiver, Root, Scanner, Source, Totals,
    TreeError,
};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

pub(crate) use setup::Setup;

pub(crate) const TAG: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 42];

/// One local source.
pub(crate) fn source(path: impl AsRef<Path>) -> Vec<Source> {
    vec![Source { base: Base::Local, path: path.as_ref().as_os_str().as_bytes().to_vec() }]
}

/// A scanner that offers files, as for a receiver that replies to offers.
pub(crate) fn offering_scanner(from: &Path, tree: TreeOptions, limits: Limits) -> Scanner {
    Setup::of(tree).limited_scanner(source(from), limits).for_transfer()
}

/// A receiver at a local path.
pub(crate) fn receiver(destination: impl AsRef<Path>) -> Receiver {
    receiver_with(destination, Setup::default()).unwrap()
}

pub(crate) fn receiver_with(destination: impl AsRef<Path>, setup: Setup) -> Result<Receiver, TreeError> {
    let destination = destination.as_ref().as_os_str().as_bytes().to_vec();
    setup.open(Root::Local { destination })
}

/// A receiver below an export.
pub(crate) fn exported(export: &Path, destination: &[u8]) -> Result<Receiver, TreeError> {
    let directory = File::open(export).unwrap().into();
    let root = Root::Export { directory, destination: destination.to_vec() };
    Setup::default().open(root)
}

/// A pack's bytes and the scanner's result for it.
pub(crate) type Packed = (Vec<u8>, Filled);

/// All packs of a scan, and those with final metadata.
pub(crate) fn scan(sources: Vec<Source>, limits: Limits) -> (Vec<Packed>, Vec<Vec<u8>>) {
    drain(Setup::default().limited_scanner(sources, limits))
}

/// All packs of a scanner.
pub(crate) fn drain(mut scanner: Scanner) -> (Vec<Packed>, Vec<Vec<u8>>) {
    drain_borrowed(&mut scanner)
}

fn drain_borrowed(scanner: &mut Scanner) -> (Vec<Packed>, Vec<Vec<u8>>) {
    let mut space = vec![0xee; 512 << 10];
    let mut packs = Vec::new();
    loop {
        let filled = scanner.fill(&mut space);
        let end = filled.end;
        packs.push((space[..filled.length].to_vec(), filled));
        if end {
            break;
        }
    }
    let mut dir_metadata_list = Vec::new();
    loop {
        let filled = scanner.fill_dir_metadata(&mut space);
        dir_metadata_list.push(space[..filled.length].to_vec());
        if filled.end {
            return (packs, dir_metadata_list);
        }
    }
}

/// What a transfer reported.
pub(crate) struct Report {
    pub(crate) failures: Vec<Failure>,
    pub(crate) totals: Totals,
}

/// Sends sources to a receiver, each pack and object once.
pub(crate) fn transfer(sources: Vec<Source>, limits: Limits, receiver: Receiver) -> Report {
    deliver(Setup::default().limited_scanner(sources, limits), receiver)
}

/// Sends a source to a local path with these options and filter rules.
pub(crate) fn send_with(
    tree: TreeOptions,
    rules: &[u8],
    from: impl AsRef<Path>,
    to: impl AsRef<Path>,
) -> Report {
    let setup = Setup::of(tree).rules(rules);
    deliver(setup.scanner(source(from)), receiver_with(to, setup).unwrap())
}

/// Delivers all packs and objects of a scanner to a receiver.
pub(crate) fn deliver(mut scanner: Scanner, receiver: Receiver) -> Report {
    deliver_sending(&mut scanner, receiver)
}

/// As [`deliver`], but the caller keeps the scanner.
pub(crate) fn deliver_sending(scanner: &mut Scanner, mut receiver: Receiver) -> Report {
    let (packs, dir_metadata_list) = drain_borrowed(scanner);
    let mut failures = Vec::new();
    for (pack, filled) in &packs {
        let unpacked = receiver.unpack(pack).unwrap();
        failures.extend(unpacked.failures);
        for opened in unpacked.opened {
            let found = filled.objects.iter().find(|found| found.object == opened.object).unwrap();
            if let Opening::Write(partly) = opened.opening {
                copy(&found.content, &handle(&partly));
                assert!(found.content.has_same_stamp());
                receiver.commit(opened.object).unwrap();
            }
        }
    }
    for pack in &dir_metadata_list {
        failures.extend(receiver.unpack(pack).unwrap().failures);
    }
    let totals = receiver.finish().unwrap();
    Report { failures, totals }
}

/// As [`deliver`], but pack by pack, so that the scanner gets the answers to its offers. A failed commit is reported.
pub(crate) fn deliver_with_replies(mut scanner: Scanner, mut receiver: Receiver) -> Report {
    let (mut space, mut failures, mut end) = (vec![0; 512 << 10], Vec::new(), false);
    while !end {
        let filled = scanner.fill(&mut space);
        let unpacked = receiver.unpack(&space[..filled.length]).unwrap();
        failures.extend(unpacked.failures);
        for opened in unpacked.opened {
            let Opening::Write(partly) = opened.opening else { continue };
            let found = filled.objects.iter().find(|found| found.object == opened.object).unwrap();
            copy(&found.content, &handle(&partly));
            match receiver.commit(opened.object) {
                Err(TreeError::Entry(failure)) => failures.push(failure),
                other => other.unwrap(),
            }
        }
        scanner.on_offer_reply(unpacked.offered.offer_id, &unpacked.offered.missing);
        end = filled.end;
    }
    let dir_metadata_list = scanner.fill_dir_metadata(&mut space);
    assert!(dir_metadata_list.end);
    failures.extend(receiver.unpack(&space[..dir_metadata_list.length]).unwrap().failures);
    Report { failures, totals: receiver.finish().unwrap() }
}

/// A handle of a partial file.
pub(crate) fn handle(partly: &OpenPartial) -> File {
    File::from(partly.file.try_clone().unwrap())
}

fn copy(from: &Content, to: &File) {
    for extent in from.data_extents(64 << 10) {
        let mut bytes = vec![0; extent.length as usize];
        assert_eq!(from.read_buffered(&mut bytes, extent.offset), Ok(bytes.len()));
        to.write_all_at(&bytes, extent.offset).unwrap();
    }
}

/// A snapshot of a tree by relative path: type and mode, mtime, and content hash or link target.
pub(crate) fn state(root: &Path) -> BTreeMap<Vec<u8>, (u32, i64, i64, Vec<u8>)> {
    let mut found = BTreeMap::new();
    collect(root, b"", &mut found);
    found
}

fn collect(directory: &Path, prefix: &[u8], found: &mut BTreeMap<Vec<u8>, (u32, i64, i64, Vec<u8>)>) {
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let name = [prefix, entry.file_name().as_bytes()].concat();
        let metadata = entry.metadata().unwrap();
        let content = if metadata.is_symlink() {
            fs::read_link(entry.path()).unwrap().as_os_str().as_bytes().to_vec()
        } else if metadata.is_file() {
            let bytes = fs::read(entry.path()).unwrap();
            blake3::hash(&bytes).as_bytes().to_vec()
        } else {
            collect(&entry.path(), &[&name[..], b"/"].concat(), found);
            Vec::new()
        };
        found.insert(name, (metadata.mode(), metadata.mtime(), metadata.mtime_nsec(), content));
    }
}

/// Names below a directory, sorted.
pub(crate) fn names(root: &Path) -> Vec<String> {
    state(root).into_keys().map(|name| String::from_utf8_lossy(&name).into_owned()).collect()
}

/// The header of an entry made by hand.
pub(crate) fn header(kind: EntryKind) -> EntryHeader {
    EntryHeader { mode: 0o644, mtime_ns: 5, mtime_s: 1_000_000_000, ..EntryHeader::bare(kind) }
}

/// A pack of entries that the writer accepts.
pub(crate) fn pack(entries: &[(EntryHeader, &[u8], &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; 2 << 20];
    let mut writer = PackWriter::new(&mut bytes);
    for (header, name, content) in entries {
        writer.append(*header, name, content).unwrap();
    }
    let length = writer.finish(|entries| *blake3::hash(entries).as_bytes());
    bytes.truncate(length);
    bytes
}

/// A small file.
pub(crate) fn inline<'a>(name: &'a [u8], content: &'a [u8]) -> (EntryHeader, &'a [u8], &'a [u8]) {
    (header(EntryKind::InlineFile), name, content)
}

/// An object of this number.
pub(crate) fn object(number: u64, name: &[u8], size: u64) -> (EntryHeader, &[u8], &[u8]) {
    (EntryHeader { object: number, size, ..header(EntryKind::Object) }, name, b"")
}

/// A symbolic link.
pub(crate) fn link<'a>(name: &'a [u8], target: &'a [u8]) -> (EntryHeader, &'a [u8], &'a [u8]) {
    (header(EntryKind::Symlink), name, target)
}

/// Recomputes the digest of a modified pack, as a hostile peer would.
pub(crate) fn seal(pack: &mut [u8]) {
    if let Some((digest, entries)) = pack.split_first_chunk_mut() {
        *digest = *blake3::hash(entries).as_bytes();
    }
}

/// The entries of a pack.
pub(crate) fn entries(pack: &[u8]) -> Vec<Entry<'_>> {
    Pack::new(open_pack(pack).unwrap().1).collect::<Result<_, _>>().unwrap()
}

/// A seeded pseudorandom generator.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// The next number of a 64-bit linear congruential generator with Knuth's MMIX constants.
    pub(crate) fn next(&mut self) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize
    }
}

/// An ACL that lets user 1234 read (linux/posix_acl_xattr.h: version 2, then tag, permissions and ID per entry).
pub(crate) fn access_list() -> Vec<u8> {
    let mut list = 2u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in
        [(1u16, 6u16, u32::MAX), (2, 4, 1234), (4, 0, u32::MAX), (16, 4, u32::MAX), (32, 0, u32::MAX)]
    {
        list.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    list
}
