//! Preserved metadata beyond content, mode and mtime: hard links, extended attributes, owners and special files.
mod privileged;
mod relinking;

use crate::support::{Setup, access_list, handle, header, names, pack, receiver_with, send_with, source};
use crate::sync_support::{Space, assert_fails};
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    Attribute, EntryExtension, EntryHeader, EntryKind, FLAG_ONLY_ENTRY, Node, NodeKind, OwnerName,
    PackWriter, SyncFlag, TreeOptions,
};
use dwcp_fstree::{Limits, Opening, Root};
use dwcp_sys::xattr;
use dwcp_testkit::{Need, require};
use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use nix::unistd::{chown, mkfifo};
use std::ffi::CStr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

fn pair() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir(&from).unwrap();
    (space, from, to)
}

fn inode(path: impl AsRef<Path>) -> u64 {
    fs::symlink_metadata(path).unwrap().ino()
}

/// A pack of one entry with records.
fn pack_with_records(header: EntryHeader, name: &[u8], extra: &[EntryExtension<'_>]) -> Vec<u8> {
    let mut records = Vec::new();
    for extra in extra {
        let mut bytes = vec![0; 1024];
        let length = extra.encode(&mut bytes).unwrap();
        records.extend_from_slice(&bytes[..length]);
    }
    let mut bytes = vec![0; 64 << 10];
    let mut writer = PackWriter::new(&mut bytes);
    let content: &[u8] = if header.kind == EntryKind::InlineFile { b"content" } else { b"" };
    writer.append_with(header, name, &records, content).unwrap();
    let length = writer.finish(|entries| *blake3::hash(entries).as_bytes());
    bytes.truncate(length);
    bytes
}

#[test]
fn hard_links_are_preserved() {
    let (_space, from, to) = pair();
    fs::create_dir(from.join("sub")).unwrap();
    for (name, size) in [("small", 5), ("large", 1 << 20), ("alone", 7)] {
        fs::write(from.join(name), vec![1; size]).unwrap();
    }
    fs::hard_link(from.join("small"), from.join("sub/small")).unwrap();
    fs::hard_link(from.join("small"), from.join("third")).unwrap();
    fs::hard_link(from.join("large"), from.join("sub/large")).unwrap();
    let tree = TreeOptions::HARD_LINKS;
    // An existing file with the link's name is replaced.
    fs::create_dir_all(to.join("sub")).unwrap();
    fs::write(to.join("sub/large"), "in the way").unwrap();
    for _ in 0..2 {
        let report = send_with(tree, b"", from.join(""), &to);
        assert!(
            report.failures.is_empty() && report.totals.failures.is_empty(),
            "{:?}",
            report.totals.failures
        );
        assert_eq!(names(&from), names(&to));
        assert_eq!(
            (inode(to.join("small")), inode(to.join("third"))),
            (inode(to.join("sub/small")), inode(to.join("small")))
        );
        assert_eq!(inode(to.join("large")), inode(to.join("sub/large")));
        assert_eq!(fs::read(to.join("sub/large")).unwrap(), vec![1; 1 << 20]);
    }
    let dry_run = tree.with(TreeOptions::DRY_RUN, true).with(TreeOptions::CHECKSUM, true);
    assert_eq!(send_with(dry_run, b"", from.join(""), &to).totals.changes.replaced, 0);
    fs::remove_file(to.join("third")).unwrap();
    assert_eq!(send_with(dry_run, b"", from.join(""), &to).totals.changes.created, 1);
    // Without the option they become separate files.
    send_with(TreeOptions::NONE, b"", from.join(""), to.join("again"));
    assert_ne!(inode(to.join("again/small")), inode(to.join("again/third")));
}

#[test]
fn file_modified_between_its_names_stays_linked() {
    let (_space, from, to) = pair();
    let names = ["one", "two", "three"];
    fs::write(from.join(names[0]), [1; 1000]).unwrap();
    names[1..].iter().for_each(|name| fs::hard_link(from.join(names[0]), from.join(name)).unwrap());
    // A pack ends after the first name, whichever that is.
    let limits = Limits { inline_bytes_max: 10, objects_per_pack_max: 1, ..Limits::default() };
    let tree = TreeOptions::HARD_LINKS;
    let mut scanner = Setup::of(tree).limited_scanner(source(from.join("")), limits);
    let mut receiver = receiver_with(&to, Setup::of(tree)).unwrap();
    let (mut bytes, mut objects, mut end) = (vec![0; 512 << 10], 0, false);
    while !end {
        let filled = scanner.fill(&mut bytes);
        for opened in receiver.unpack(&bytes[..filled.length]).unwrap().opened {
            let Opening::Write(partly) = opened.opening else {
                panic!("the object must be opened for writing")
            };
            handle(&partly).write_all_at(&[1; 1000], 0).unwrap();
            receiver.commit(opened.object).unwrap();
            objects += 1;
        }
        fs::write(from.join(names[0]), [2; 1000]).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(5);
        File::options().write(true).open(from.join(names[0])).unwrap().set_modified(time).unwrap();
        end = filled.end;
    }
    assert_eq!(receiver.finish().unwrap().failures, []);
    assert_eq!((objects, fs::metadata(to.join(names[0])).unwrap().nlink()), (1, 3));
}

#[test]
fn hostile_hard_links_are_refused() {
    let (space, _, to) = pair();
    fs::create_dir_all(to.join("sub")).unwrap();
    fs::write(space.path().join("secret"), "s").unwrap();
    std::os::unix::fs::symlink(space.path(), to.join("planted")).unwrap();
    std::os::unix::fs::symlink("../secret", to.join("link")).unwrap();
    let hard = |name: &'static [u8], target: &'static [u8]| (header(EntryKind::HardLink), name, target);
    let setup = || Setup::of(TreeOptions::HARD_LINKS.with(TreeOptions::DELETE, true));
    let mut receiver = receiver_with(&to, setup()).unwrap();
    let entries = [
        hard(b"a", b"planted/secret"),
        hard(b"b", b"link"),
        hard(b"c", b"sub"),
        hard(b"d", b"d"),
        hard(b"e", b"none"),
    ];
    assert!(receiver.unpack(&pack(&entries)).unwrap().failures.is_empty());
    let totals = receiver.finish().unwrap();
    assert_eq!(totals.failed_at_end, 5, "{:?}", totals.failures);
    assert!(totals.changes.notes.to_string().contains("nothing is deleted"));
    assert_eq!(names(&to), ["link", "planted", "sub"]);
    // Links are refused if the job did not request them, or if it consists of one file.
    let mut receiver = receiver_with(&to, Setup::default()).unwrap();
    assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures.len(), 5);
    let mut receiver = receiver_with(&to, setup()).unwrap();
    let sole = EntryHeader { flags: FLAG_ONLY_ENTRY, ..header(EntryKind::HardLink) };
    assert_eq!(receiver.unpack(&pack(&[(sole, b"a", b"b")])).unwrap().failures.len(), 1);
}

fn set(path: &Path, name: &CStr, value: &[u8]) -> Result<(), Errno> {
    xattr::set(File::open(path).unwrap(), name, value)
}

fn value(path: &Path, name: &CStr) -> Option<Vec<u8>> {
    xattr::value(File::open(path).unwrap(), name, &mut vec![0; 64 << 10]).ok().map(<[u8]>::to_vec)
}

#[test]
fn xattrs_and_acls_are_preserved_on_request() {
    let (_space, from, to) = pair();
    fs::create_dir(from.join("sub")).unwrap();
    fs::write(from.join("small"), "x").unwrap();
    fs::write(from.join("sub/large"), vec![1; 1 << 20]).unwrap();
    if set(&from.join("small"), c"user.comment", b"kept") == Err(Errno::EOPNOTSUPP) {
        println!("skipped: this file system keeps no attributes");
        return;
    }
    for name in ["sub", "sub/large"] {
        set(&from.join(name), c"user.comment", name.as_bytes()).unwrap();
    }
    let lists = set(&from.join("small"), c"system.posix_acl_access", &access_list()).is_ok();
    let tree = TreeOptions::XATTRS.with(TreeOptions::ACLS, true);
    send_with(tree, b"", from.join(""), &to);
    for name in ["small", "sub", "sub/large"] {
        assert_eq!(
            value(&to.join(name), c"user.comment"),
            value(&from.join(name), c"user.comment"),
            "{name}"
        );
    }
    assert_eq!(value(&to.join("small"), c"system.posix_acl_access").is_some(), lists);
    assert_eq!(
        fs::metadata(to.join("small")).unwrap().mode(),
        fs::metadata(from.join("small")).unwrap().mode()
    );
    assert_eq!(
        fs::metadata(to.join("sub")).unwrap().mtime(),
        fs::metadata(from.join("sub")).unwrap().mtime()
    );

    // Extra attributes of a directory are removed, and a kept file gets the new value.
    set(&to.join("sub"), c"user.other", b"x").unwrap();
    set(&from.join("small"), c"user.comment", b"new").unwrap();
    let before = inode(to.join("small"));
    send_with(tree.with(TreeOptions::CHECKSUM, true), b"", from.join(""), &to);
    assert_eq!(value(&to.join("sub"), c"user.other"), None);
    assert_eq!(
        (value(&to.join("small"), c"user.comment").unwrap(), inode(to.join("small"))),
        (b"new".to_vec(), before)
    );

    send_with(TreeOptions::NONE, b"", from.join(""), to.join("without"));
    assert_eq!(value(&to.join("without/small"), c"user.comment"), None);
    assert_eq!(value(&to.join("without/small"), c"system.posix_acl_access"), None);
}

/// A user other than root cannot set attributes on a read-only directory.
#[test]
fn existing_destination_gets_attributes_before_its_mode() {
    let (space, from, to) = pair();
    fs::create_dir(&to).unwrap();
    fs::write(from.join("file"), "x").unwrap();
    if !require(&[Need::OtherUsers]) {
        return;
    }
    if set(&from, c"user.comment", b"kept").is_err() {
        println!("skipped: this file system keeps no attributes");
        return;
    }
    fs::set_permissions(&from, Permissions::from_mode(0o555)).unwrap();
    for own in [space.path(), &from, &from.join("file"), &to] {
        chown(own, Some(1.into()), Some(1.into())).unwrap();
    }
    let (source, destination) = (from.join(""), to.clone());
    // `setfsuid` drops root's file privileges for this thread only.
    let sending = std::thread::spawn(move || {
        dwcp_fstree::Window::isolate_current_thread();
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(1));
        let tree = TreeOptions::OWNER.with(TreeOptions::GROUP, true).with(TreeOptions::XATTRS, true);
        send_with(tree, b"", source, destination)
    });
    let totals = sending.join().unwrap().totals;
    assert_eq!(totals.failed, 0, "{:?}", totals.failures);
    assert_eq!(value(&to, c"user.comment").as_deref(), Some(&b"kept"[..]));
    assert_eq!(fs::metadata(&to).unwrap().mode() & 0o7777, 0o555);
}

#[test]
fn a_move_keeps_a_source_whose_attributes_were_not_sent() {
    if !require(&[Need::Program("setfacl")]) {
        return;
    }
    let Some(space) = Space::new().mount("memory", "mount -t tmpfs tmpfs memory") else { return };
    space.put("memory/from/plain", "x");
    space.put("memory/from/tagged", "x");
    // Before Linux 6.6, tmpfs has no user attributes, so this is an ACL of more than 16 KiB.
    space.run("seq -f 'u:%g:r' 2000 5000 | setfacl -M - memory/from/tagged");
    let flags = [SyncFlag::RemoveSourceFiles];
    assert_fails(space.sync("memory/from", "to", TreeOptions::ACLS, &flags), "16 KiB");
    assert_eq!(names(&space.path("memory/from")), ["tagged"]);
}

/// A file arrives without attributes that are too large, and that is reported. A peer cannot set privileged attributes.
#[test]
fn attributes_are_bounded_and_never_trusted() {
    let (_space, from, to) = pair();
    fs::write(from.join("file"), "x").unwrap();
    // ext4 cannot store such a large attribute, so this part is skipped there.
    if set(&from.join("file"), c"user.large", &vec![1; 20 << 10]).is_ok() {
        let report = send_with(TreeOptions::XATTRS, b"", from.join(""), &to);
        assert!(report.failures[0].text().contains("16 KiB"), "{:?}", report.failures);
        assert_eq!(fs::read(to.join("file")).unwrap(), b"x");
    }
    let mut receiver =
        receiver_with(&to, Setup::of(TreeOptions::XATTRS.with(TreeOptions::ACLS, true))).unwrap();
    let attribute = |name: &'static [u8]| EntryExtension::Attribute(Attribute { name, value: b"v" });
    let names: [&[u8]; 4] = [b"security.capability", b"trusted.x", b"user.", b"user.good"];
    receiver
        .unpack(&pack_with_records(header(EntryKind::InlineFile), b"evil", &names.map(attribute)))
        .unwrap();
    receiver
        .unpack(&pack_with_records(header(EntryKind::InlineFile), b"nul", &[attribute(b"user.a\0b")]))
        .unwrap();
    receiver
        .unpack(&pack_with_records(
            header(EntryKind::InlineFile),
            b"acl",
            &[attribute(b"system.posix_acl_access")],
        ))
        .unwrap();
    let totals = receiver.finish().unwrap();
    let failures = &totals.failures;
    assert!(failures.len() == 1 && failures[0].text().starts_with("destination: 2 entries"), "{failures:?}");
    for name in [c"security.capability", c"trusted.x"] {
        assert_eq!(value(&to.join("evil"), name), None);
    }
    assert_eq!(fs::read(to.join("nul")).unwrap(), b"content");
}

#[test]
fn special_files_are_created_on_request() {
    let (_space, from, to) = pair();
    mkfifo(&from.join("pipe"), Mode::from_bits_truncate(0o640)).unwrap();
    drop(std::os::unix::net::UnixListener::bind(from.join("socket")).unwrap());
    let device = makedev(1, 3);
    let has_device = mknod(&from.join("null"), SFlag::S_IFCHR, Mode::S_IRUSR, device).is_ok();
    let report = send_with(TreeOptions::NONE, b"", from.join(""), &to);
    assert_eq!(report.failures.len(), 2 + usize::from(has_device));
    let tree = TreeOptions::SPECIALS.with(TreeOptions::DEVICES, true);
    for _ in 0..2 {
        let report = send_with(tree.with(TreeOptions::DELETE, true), b"", from.join(""), &to);
        assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.failures);
    }
    let kind = |name| fs::symlink_metadata(to.join(name)).unwrap();
    assert!(kind("pipe").file_type().is_fifo() && kind("socket").file_type().is_socket());
    assert_eq!((kind("pipe").mode(), kind("pipe").mtime()), {
        let pipe = fs::symlink_metadata(from.join("pipe")).unwrap();
        (pipe.mode(), pipe.mtime())
    });
    if has_device {
        assert!(kind("null").file_type().is_char_device() && kind("null").rdev() == device);
    }
    let dry_run = send_with(tree.with(TreeOptions::DRY_RUN, true), b"", from.join(""), &to).totals.changes;
    assert_eq!((dry_run.created, dry_run.replaced), (0, 0));
}

/// Whatever the job requests, an unprivileged peer cannot create devices, change owners or set set-ID bits.
#[test]
fn unprivileged_peer_gets_no_devices_owners_or_set_id_bits() {
    let (_space, _, to) = pair();
    fs::create_dir(&to).unwrap();
    let all = [TreeOptions::OWNER, TreeOptions::GROUP, TreeOptions::DEVICES, TreeOptions::SPECIALS];
    let all = all.into_iter().fold(TreeOptions::NONE, |all, option| all.with(option, true));
    let setup = Setup::of(all);
    let root = Root::Export { directory: File::open(&to).unwrap().into(), destination: Vec::new() };
    let mut receiver = setup.unprivileged().open(root).unwrap();
    let program = EntryHeader { mode: 0o6755, uid: 1234, gid: 1234, ..header(EntryKind::InlineFile) };
    receiver.unpack(&pack(&[(program, b"program", b"#!")])).unwrap();
    let node = |kind| [EntryExtension::Node(Node { kind, major: 1, minor: 3 })];
    let special = header(EntryKind::Special);
    for kind in [NodeKind::Block, NodeKind::Character] {
        let failures = receiver.unpack(&pack_with_records(special, b"device", &node(kind))).unwrap().failures;
        assert!(failures[0].text().contains("privileged"), "{failures:?}");
    }
    assert_eq!(receiver.unpack(&pack_with_records(special, b"nothing", &[])).unwrap().failures.len(), 1);
    receiver.unpack(&pack_with_records(special, b"pipe", &node(NodeKind::Fifo))).unwrap();
    assert!(receiver.finish().unwrap().changes.notes.has(dwcp_outcome::CauseKind::ExportUnprivileged));
    assert_eq!(names_of(&to), ["pipe", "program"]);
    let made = fs::metadata(to.join("program")).unwrap();
    assert_eq!((made.mode() & 0o7777, made.uid()), (0o755, nix::unistd::geteuid().as_raw()));
}

fn names_of(root: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(root).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn owners_are_mapped_by_name_or_number() {
    if !require(&[Need::Owners]) {
        return;
    }
    let (_space, from, to) = pair();
    fs::write(from.join("file"), "x").unwrap();
    std::os::unix::fs::symlink("file", from.join("link")).unwrap();
    chown(&from.join("file"), Some(1234.into()), Some(4321.into())).unwrap();
    fs::set_permissions(from.join("file"), Permissions::from_mode(0o4755)).unwrap();
    std::os::unix::fs::lchown(from.join("link"), Some(7), Some(8)).unwrap();
    let both = TreeOptions::OWNER.with(TreeOptions::GROUP, true);
    send_with(both.with(TreeOptions::NUMERIC_IDS, true), b"", from.join(""), &to);
    let owners = |name| {
        let found = fs::symlink_metadata(to.join(name)).unwrap();
        (found.uid(), found.gid())
    };
    assert_eq!((owners("file"), owners("link")), ((1234, 4321), (7, 8)));
    assert_eq!(fs::metadata(to.join("file")).unwrap().mode() & 0o7777, 0o4755);
    send_with(TreeOptions::GROUP, b"", from.join(""), to.join("group"));
    let found = fs::metadata(to.join("group/file")).unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (0, 4321, 0o755));

    // An unchanged file still gets the new owner.
    chown(&from.join("file"), Some(77.into()), None).unwrap();
    let skipping = both.with(TreeOptions::SKIP_UNCHANGED, true).with(TreeOptions::NUMERIC_IDS, true);
    let before = inode(to.join("file"));
    send_with(skipping, b"", from.join(""), &to);
    assert_eq!((owners("file"), inode(to.join("file"))), ((77, 4321), before));

    // A known name takes precedence over the numeric ID. With an unknown name, the ID is used.
    let known = nix::unistd::User::from_name("daemon").unwrap().expect("the user daemon exists");
    let mut receiver = receiver_with(&to, Setup::of(both)).unwrap();
    let foreign = EntryHeader { uid: 54_321, gid: 54_321, ..header(EntryKind::InlineFile) };
    let user = |name: &'static [u8]| [EntryExtension::User(OwnerName { name })];
    receiver.unpack(&pack_with_records(foreign, b"known", &user(b"daemon"))).unwrap();
    receiver.unpack(&pack_with_records(foreign, b"unknown", &user(b"nobody-of-that-name"))).unwrap();
    receiver.finish().unwrap();
    assert_eq!((owners("known"), owners("unknown")), ((known.uid.as_raw(), 54_321), (54_321, 54_321)));
}

#[test]
fn directory_set_group_id_bit_follows_the_source() {
    if !require(&[Need::Owners]) {
        return;
    }
    let (_space, from, to) = pair();
    fs::create_dir(from.join("d")).unwrap();
    let set = |path: PathBuf, bits| fs::set_permissions(path, Permissions::from_mode(bits)).unwrap();
    let found = || fs::metadata(to.join("d")).unwrap().mode() & 0o7777;
    for bits in [0o2755, 0o755] {
        set(from.join("d"), bits);
        send_with(TreeOptions::OWNER, b"", from.join(""), &to);
        assert_eq!(found(), bits);
    }
    // If the sender's special bits are not preserved, the receiver's bit stays.
    set(to.join("d"), 0o2755);
    send_with(TreeOptions::NONE, b"", from.join(""), &to);
    assert_eq!(found(), 0o2755);
}

/// Entries have optional records only if an option requests them.
#[test]
fn a_tree_without_options_has_no_records() {
    let (_space, from, _) = pair();
    fs::write(from.join("file"), "x").unwrap();
    let (packs, dir_metadata_list) = crate::support::scan(source(&from), dwcp_fstree::Limits::default());
    let plain = |pack: &Vec<u8>| crate::support::entries(pack).iter().all(|entry| entry.extra.is_empty());
    assert!(packs.iter().all(|(pack, _)| plain(pack)) && dir_metadata_list.iter().all(plain));
}
