//! The receiver of a fetch admits only what was requested, whatever the sender puts into its packs.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    EntryHeader, EntryKind, FLAG_MOUNTED, FLAG_ONLY_ENTRY, ListRecord, ListedPath, SkipReason, SyncFlag,
    TreeOptions,
};
use dwcp_fstree::{Base, FetchSources, Receiver, Source, SyncSpec};

use crate::filtering::list;
use crate::support::{Setup, deliver, header, inline, link, names, pack, receiver_with};

type Packed<'a> = (EntryHeader, &'a [u8], &'a [u8]);

/// A fetch with `--delete` and `--hard-links`.
#[derive(Default)]
struct Fetch<'a> {
    sources: &'a [&'a str],
    /// The listed paths of the first source.
    listed: &'a [&'a str],
    rules: &'a [&'a str],
    flags: &'a [SyncFlag],
}

impl Fetch<'_> {
    fn spec(&self) -> SyncSpec {
        let mut spec = SyncSpec::default();
        spec.flags = self.flags.iter().copied().collect();
        for path in self.listed {
            let mut record = [0; 100];
            let listed = ListRecord::Path(ListedPath { source: 0, path: path.as_bytes() });
            let length = listed.encode(&mut record).unwrap();
            spec.lists.extend(&record[..length]);
        }
        spec
    }

    fn receiver(&self, destination: &Path) -> Receiver {
        let sources =
            FetchSources::Exported(self.sources.iter().map(|path| path.as_bytes().to_vec()).collect());
        let tree = TreeOptions::DELETE.with(TreeOptions::HARD_LINKS, true);
        let mut setup = Setup::of(tree).sync(&self.spec()).rules(&list(self.rules));
        setup.transfer.fetched = Some(sources);
        receiver_with(destination, setup).unwrap()
    }

    /// Requires that each entry is rejected, and that the destination keeps all its names.
    fn assert_rejects(&self, entries: &[Packed<'_>]) {
        let space = tempfile::tempdir().unwrap();
        create(space.path(), &[".ssh/keys", "logs/old", "logs/deep/old"]);
        let before = names(space.path());
        for entry in entries {
            let mut receiver = self.receiver(space.path());
            let failures = receiver.unpack(&pack(&[*entry])).unwrap().failures;
            let is_rejected = failures.iter().any(|failure| failure.text().contains("not requested"));
            assert!(is_rejected, "{:?} {}: {failures:?}", entry.0.kind, entry.1.escape_ascii());
            receiver.finish().unwrap();
            assert_eq!(names(space.path()), before);
        }
    }
}

fn create(root: &Path, files: &[&str]) {
    for file in files {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        fs::write(root.join(file), "mine").unwrap();
    }
}

fn file(name: &str) -> Packed<'_> {
    inline(name.as_bytes(), b"theirs")
}

fn directory(kind: EntryKind, name: &str) -> Packed<'_> {
    (EntryHeader { mode: 0o755, ..header(kind) }, name.as_bytes(), b"")
}

fn hard_link<'a>(name: &'a str, target: &'a str) -> Packed<'a> {
    (header(EntryKind::HardLink), name.as_bytes(), target.as_bytes())
}

fn only_entry(entry: Packed<'_>) -> Packed<'_> {
    (EntryHeader { flags: FLAG_ONLY_ENTRY, ..entry.0 }, entry.1, entry.2)
}

#[test]
fn a_named_source_admits_only_its_own_subtree() {
    Fetch { sources: &["data/logs", "data/report"], ..Fetch::default() }.assert_rejects(&[
        file(".ssh/keys"),
        file("reports"),
        directory(EntryKind::Directory, ""),
        directory(EntryKind::DirectoryFinal, ".ssh"),
        hard_link("logs/keys", ".ssh/keys"),
        only_entry(file("report")),
    ]);
}

#[test]
fn excluded_entries_are_rejected_at_any_depth() {
    let fetch = Fetch {
        sources: &["data/"],
        rules: &["- .ssh/", "- *.sh"],
        flags: &[SyncFlag::NoLinks],
        listed: &[],
    };
    fetch.assert_rejects(&[
        file(".ssh/keys"),
        file("logs/.ssh/deep/keys"),
        file("logs/run.sh"),
        directory(EntryKind::Directory, ".ssh"),
        directory(EntryKind::DirectoryFinal, ".ssh"),
        hard_link("keys", ".ssh/keys"),
        link(b"link", b".ssh"),
    ]);
}

#[test]
fn a_list_admits_its_paths_and_only_directories_on_the_way() {
    let missing = EntryHeader { mode: SkipReason::Missing as u32, ..EntryHeader::bare(EntryKind::Failed) };
    let flags = &[SyncFlag::NoRecursive, SyncFlag::Dirs, SyncFlag::DeleteMissing];
    Fetch { sources: &["data/"], listed: &["logs/new", "logs/deep"], flags, rules: &[] }.assert_rejects(&[
        file(".ssh/keys"),
        file("logs/other"),
        file("logs/deep/below"),
        link(b"logs", b".ssh"),
        directory(EntryKind::Directory, ""),
        directory(EntryKind::DirectoryFinal, "logs"),
        directory(EntryKind::DirectoryFinal, "logs/deep"),
        (missing, b"logs", b""),
        (missing, b"logs/old", b""),
    ]);
}

#[test]
fn an_absolute_source_arrives_as_contents_only_in_a_new_destination() {
    let fetch = Fetch { sources: &["/srv/data"], ..Fetch::default() };
    fetch.assert_rejects(&[file(".ssh/keys")]);
    let space = tempfile::tempdir().unwrap();
    let contents = pack(&[directory(EntryKind::Directory, ""), file("a")]);
    let error = fetch.receiver(space.path()).unpack(&contents).unwrap_err();
    assert!(error.to_string().contains("end it with a slash"), "{error}");
    assert_eq!(fetch.receiver(&space.path().join("new")).unpack(&contents).unwrap().failures, []);
    assert_eq!(names(space.path()), ["new", "new/a"]);
}

#[test]
fn nothing_is_written_through_a_link_that_has_become_the_destination() {
    let space = tempfile::tempdir().unwrap();
    create(space.path(), &["home/profile"]);
    let mut receiver =
        Fetch { sources: &["data/profile"], ..Fetch::default() }.receiver(&space.path().join("copy"));
    assert_eq!(receiver.unpack(&pack(&[only_entry(link(b"profile", b"home"))])).unwrap().failures, []);
    assert_eq!(receiver.unpack(&pack(&[file("profile")])).unwrap().failures.len(), 1);
    assert_eq!(fs::read(space.path().join("home/profile")).unwrap(), b"mine");
}

#[test]
fn a_directory_on_the_way_gets_its_metadata_but_is_not_cleaned() {
    let space = tempfile::tempdir().unwrap();
    create(space.path(), &["logs/old"]);
    let mut receiver =
        Fetch { sources: &["data/"], listed: &["logs/new"], ..Fetch::default() }.receiver(space.path());
    let (closing, name, _) = directory(EntryKind::DirectoryFinal, "logs");
    let entries = [file("logs/new"), (EntryHeader { flags: FLAG_MOUNTED, ..closing }, name, b"")];
    assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures, []);
    receiver.finish().unwrap();
    assert_eq!(names(space.path()), ["logs", "logs/new", "logs/old"]);
}

#[test]
fn everything_that_an_honest_scanner_sends_is_admitted() {
    let space = tempfile::tempdir().unwrap();
    let source = space.path().join("source/");
    create(&source, &["a/b/c/d", "a/b/e.o", "a/f", "g/h", "i"]);
    symlink("a", source.join("link")).unwrap();
    fs::hard_link(source.join("i"), source.join("a/b/j")).unwrap();
    let lists: [&[&str]; 5] = [
        &[],
        &["a", "a/b/c/d", "i"],
        &["a/", "a/b/c/", "link/f"],
        &[".", "a/b/e.o"],
        &["a/b/", "g/h", "link/"],
    ];
    let rule_sets: [&[&str]; 4] = [&[], &["- a"], &["- b/", "- *.o"], &["+ */", "+ d", "- *"]];
    let flag_sets: [&[SyncFlag]; 4] =
        [&[], &[SyncFlag::NoRecursive, SyncFlag::Dirs], &[SyncFlag::NoRecursive], &[SyncFlag::CopyLinks]];
    for (listed, rules) in lists.iter().flat_map(|listed| rule_sets.map(|rules| (listed, rules))) {
        for flags in flag_sets {
            let fetch = Fetch { sources: &["data/"], listed, rules, flags };
            let path = source.as_os_str().as_encoded_bytes().to_vec();
            let setup = Setup::of(TreeOptions::HARD_LINKS).sync(&fetch.spec()).rules(&list(rules));
            let scanner = setup.scanner(vec![Source { base: Base::Local, path }]);
            let destination = tempfile::tempdir().unwrap();
            let report = deliver(scanner, fetch.receiver(destination.path()));
            assert_eq!(report.failures, [], "{listed:?} {rules:?} {flags:?}");
        }
    }
}
