//! New metadata reaches the job's names of a file, and never its names in a snapshot.
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_testkit::{Need, require};

use crate::sync_support::{QUICK_CHECK, Space, assert_clean};

const FILES: [&str; 3] = ["small", "large", "sub/link"];
const LINKED: TreeOptions = QUICK_CHECK.with(TreeOptions::HARD_LINKS, true);

/// `to` is a copy of `from`, in which `sub/link` is another name of `large`.
fn mirrored(tree: TreeOptions) -> Space {
    let space = Space::new();
    space.put("from/small", "small");
    space.put("from/large", &"large".repeat(60_000));
    space.run("cd from; mkdir sub; ln large sub/link; ln -s small symlink; mkfifo pipe; ln pipe sub/pipe");
    assert_clean(space.sync("from", "to", tree, &[]));
    space
}

fn inode(space: &Space, path: &str) -> u64 {
    fs::symlink_metadata(space.path(path)).unwrap().ino()
}

fn metadata(space: &Space, tree: &str) -> Vec<String> {
    let describe = |name: &&str| {
        let path = space.path(tree).join(name);
        let status = fs::symlink_metadata(&path).unwrap();
        let content = status.is_file().then(|| {
            let file = fs::File::open(&path).unwrap();
            let value = |name| dwcp_sys::xattr::value(&file, name, &mut [0; 64]).map(<[u8]>::to_vec).ok();
            (blake3::hash(&fs::read(&path).unwrap()), value(c"user.note"), value(c"system.posix_acl_access"))
        });
        format!("{name} {:o} {}:{} {} {content:?}", status.mode(), status.uid(), status.gid(), status.mtime())
    };
    FILES.iter().chain(&["symlink", "pipe", "sub/pipe"]).map(describe).collect()
}

#[test]
fn a_snapshot_keeps_its_metadata() {
    if !require(&[Need::OtherUsers, Need::Program("setfacl"), Need::Program("setfattr")]) {
        return;
    }
    let options = [
        TreeOptions::OWNER,
        TreeOptions::GROUP,
        TreeOptions::XATTRS,
        TreeOptions::ACLS,
        TreeOptions::SPECIALS,
    ];
    let tree = options.into_iter().fold(LINKED, |tree, option| tree.with(option, true));
    let by_content = tree.with(TreeOptions::CHECKSUM, true);
    let changes = [
        ("chmod 666 small large pipe", tree, &[][..]),
        ("chown -h 1234:5 small large symlink pipe", tree, &[SyncFlag::Rsync]),
        ("setfattr -n user.note -v new small large", tree, &[SyncFlag::DelayUpdates]),
        ("setfacl -m u:1234:r small large", tree, &[SyncFlag::Backup]),
        ("touch -h -d 2001-01-01 small large symlink pipe", by_content, &[SyncFlag::Rsync]),
        ("touch -d 2001-01-01 small large", tree, &[SyncFlag::SizeOnly]),
    ];
    for (change, tree, flags) in changes {
        let space = mirrored(tree);
        let before = metadata(&space, "to");
        space.run(&format!("cp -al to snapshot; cd from; {change}"));
        assert_clean(space.sync("from", "to", tree, flags));
        assert_eq!(metadata(&space, "snapshot"), before, "{change}");
        assert_eq!(metadata(&space, "to"), metadata(&space, "from"), "{change}");
        assert_eq!(inode(&space, "to/large"), inode(&space, "to/sub/link"), "{change}");
        assert_eq!(inode(&space, "to/pipe"), inode(&space, "to/sub/pipe"), "{change}");
        space.run(r#"test "$(cd to; ls -AR)" = "$(cd from; ls -AR)""#);
    }
}

#[test]
fn a_file_is_updated_in_place_if_the_job_has_all_its_names_or_asks_for_it() {
    let linked = LINKED.with(TreeOptions::SPECIALS, true);
    let unlinked = linked.without(TreeOptions::HARD_LINKS);
    for (snapshot, tree, flags) in [
        ("true", linked, &[][..]),
        ("true", unlinked, &[]),
        ("cp -al to snapshot", linked, &[SyncFlag::Inplace]),
    ] {
        let space = mirrored(linked);
        let inodes = || FILES.map(|name| inode(&space, &format!("to/{name}")));
        let before = inodes();
        space.run(&format!("{snapshot}; chmod 600 from/small from/large"));
        assert_clean(space.sync("from", "to", tree, flags));
        assert_eq!(inodes(), before, "{tree:?} {flags:?}");
        assert_eq!(metadata(&space, "to"), metadata(&space, "from"));
    }
}

#[test]
fn a_change_that_the_file_system_ignores_separates_no_file_from_its_snapshot() {
    if !require(&[Need::Fuse, Need::Program("bindfs")]) {
        return;
    }
    let space = Space::new();
    space.put("from/small", "small");
    space.put("from/large", &"large".repeat(60_000));
    space.run("mkdir disk; cp -a from disk/to; cp -al disk/to disk/snapshot; chmod 444 from/*");
    let Some(space) = space.mount("view", "bindfs --chmod-ignore --create-with-perms=a=r:u+w disk view")
    else {
        return;
    };
    assert_clean(space.sync("from", "view/to", QUICK_CHECK, &[]));
    assert_eq!(space.list("disk/to"), "large small");
    space.run("cd disk; test to/small -ef snapshot/small; test to/large -ef snapshot/large");
}
