//! Orders with the options of `send`. A transfer of the same tree is the reference for each result.
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use dwcp_testkit::{Fleet, Need};
use nix::sys::stat::Mode;
use serde_json::json;

use super::data::{assert_same, names, write_random};

#[test]
fn an_order_gives_the_result_of_send() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.export("builds", "--members all").join("v");
    write_source(&source);
    let written = SystemTime::now();
    fs::write(paris.home.join("list"), "docs/guide\nto-docs/small.o\n").unwrap();
    // These rules exceed the size up to which a transfer has its lists inline.
    fs::write(paris.home.join("rules"), format!("P stale\n- {}\n- *.o\n", "x".repeat(200)).repeat(20))
        .unwrap();
    let data = lyon.export("data", "--access read-write --members all");
    let root = lyon.export("root", "--access read-write --members all");
    let entry = json!({"path": root, "access": "read-write", "members": "all", "privileged": true});
    assert_eq!(lyon.request("PUT", "/api/v1/dwcp/exports/root", Some(&entry)).unwrap().0, 200);

    let cases = [
        ("root", &root, "-aHAX --delete --exclude=*.o"),
        ("data", &data, "-aH --delete-excluded --exclude=*.o"),
        ("root", &root, "-D --chown=4321:4321 --chmod=D750,Fo-rwx --delete --max-size=100K --min-size=2"),
        ("data", &data, "-DLm --no-perms --no-times -b --suffix=.old"),
        ("data", &data, "-DkK --no-links --delete --filter=._rules"),
        ("data", &data, "--files-from=list"),
    ];
    let mut results = Vec::new();
    for (number, (export, directory, options)) in cases.into_iter().enumerate() {
        let [sent, ordered] = ["sent", "ordered"].map(|name| directory.join(format!("{name}{number}")));
        write_old_version(&sent);
        write_old_version(&ordered);
        paris.ok(&format!("send {options} {}/ lyon:{export}/sent{number}/", source.display()));
        paris.ok(&format!("copy {options} paris:builds/v/ lyon:{export}/ordered{number}/"));
        let result = snapshot(&ordered, written);
        assert_eq!(result, snapshot(&sent, written), "{options}");
        assert!(!results.contains(&result), "{options} has the result of other options");
        results.push(result);
    }
    assert!(root.join("ordered0/local.o").exists() && !root.join("ordered0/stale").exists());
    assert_eq!(fs::metadata(root.join("ordered0/same")).unwrap().nlink(), 2);
    assert_eq!(fs::metadata(data.join("ordered1/large")).unwrap().mode() & 0o4000, 0);
    assert!(paris.ok("orders show 2").contains("not `privileged`"));

    for (options, code, phrase) in [
        ("--update", 2, "--update does not apply to an order"),
        ("--bwlimit 10M", 2, "needs a unit"),
        ("--chown=no-such-user", 2, "has no user 'no-such-user'"),
    ] {
        let refused = paris.run(&format!("copy {options} paris:builds/v/ lyon:root/refused/"));
        assert!(refused.code == code && refused.stderr.contains(phrase), "{refused:?}");
    }
    assert!(!root.join("refused").exists());
    paris.ok("copy --exclude=large paris:builds/v/large lyon:data/nothing/");
    assert!(!data.join("nothing/large").exists());

    if dwcp_testkit::require(&[Need::Program("setfacl")]) {
        assert!(
            Command::new("setfacl")
                .args(["-m", "u:1:r"])
                .arg(source.join("large"))
                .status()
                .unwrap()
                .success()
        );
        paris.ok("copy -A --chown=4321 paris:builds/v/large lyon:root/mapped/");
        let acl = Command::new("getfacl").arg("-n").arg(root.join("mapped/large")).output().unwrap();
        assert!(String::from_utf8_lossy(&acl.stdout).contains("user:4321:r--"), "{acl:?}");
    }

    write_random(&source.join("paced"), 3 << 20, 9);
    let started = Instant::now();
    paris.ok("copy --bwlimit 12Mbps paris:builds/v/paced lyon:data/");
    assert!(started.elapsed() > Duration::from_millis(1200), "{:?}", started.elapsed());
}

#[test]
fn a_data_set_is_filtered_when_it_is_stored_and_gets_its_metadata_when_it_is_fetched() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.home.join("v");
    write_source(&source);
    lyon.export("pool", "--pool 100MB --members all");
    let store = "store v/ --name v --copies 1 -ogX --exclude=*.o --exclude=queue --max-size=100K";
    let stored = paris.until("the pool is announced", || Some(paris.run(store)).filter(|it| it.code != 5));
    assert!(stored.code == 0 && stored.stderr.contains("--where all"), "{stored:?}");

    let fetched = paris.home.join("fetched");
    write_old_version(&fetched);
    paris.ok("fetch @v fetched/ -ogX --delete --chmod=Fo-r");
    assert_eq!(names(&fetched.join("docs")), [Path::new("guide")]);
    assert!(!fetched.join("stale").exists() && !fetched.join("large").exists());
    assert_same(&source.join("docs/guide"), &fetched.join("docs/guide"));
    let [original, copy] = [&source, &fetched].map(|top| top.join("docs/guide"));
    assert_eq!(attribute(&copy), attribute(&original));
    let [original, copy] = [original, copy].map(|path| fs::metadata(path).unwrap());
    assert_eq!((copy.uid(), copy.mode()), (original.uid(), original.mode() & !0o004));
}

/// Writes one entry of each kind. Only root can give them another owner, and not every file system has attributes.
fn write_source(top: &Path) {
    for (seed, (path, bytes)) in
        [("large", 300_000), ("tiny", 1), ("docs/guide", 5000), ("docs/small.o", 100)].into_iter().enumerate()
    {
        write_random(&top.join(path), bytes, seed as u64);
    }
    fs::create_dir_all(top.join("hollow/inner")).unwrap();
    fs::hard_link(top.join("docs/guide"), top.join("same")).unwrap();
    symlink("large", top.join("to-large")).unwrap();
    symlink("docs", top.join("to-docs")).unwrap();
    nix::unistd::mkfifo(&top.join("queue"), Mode::S_IRWXU).unwrap();
    for path in ["large", "docs/guide", "docs"] {
        if Need::Owners.is_met() {
            lchown(top.join(path), Some(1234), Some(1234)).unwrap();
        }
        let set = dwcp_sys::xattr::set(File::open(top.join(path)).unwrap(), c"user.colour", b"blue");
        assert!(matches!(set, Ok(()) | Err(nix::errno::Errno::EOPNOTSUPP)), "{set:?}");
    }
    fs::set_permissions(top.join("large"), Permissions::from_mode(0o4755)).unwrap();
}

fn write_old_version(top: &Path) {
    for path in ["large", "stale", "local.o", "elsewhere/kept"] {
        write_random(&top.join(path), 10, 99);
        File::open(top.join(path)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    fs::create_dir(top.with_extension("linked")).unwrap();
    symlink(Path::new("..").join(top.with_extension("linked").file_name().unwrap()), top.join("to-docs"))
        .unwrap();
}

/// Describes each entry of a tree. An mtime after `written` was not preserved, and so differs between two copies.
fn snapshot(top: &Path, written: SystemTime) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut directories = vec![top.to_owned(), top.with_extension("linked")];
    while let Some(directory) = directories.pop() {
        for path in names(&directory).into_iter().map(|name| directory.join(name)) {
            let status = fs::symlink_metadata(&path).unwrap();
            let content = status.is_file().then(|| (blake3::hash(&fs::read(&path).unwrap()), status.nlink()));
            let attribute = (status.is_file() || status.is_dir()).then(|| attribute(&path));
            let target = fs::read_link(&path).ok().filter(|target| !target.starts_with(".."));
            let modified = Some(status.modified().unwrap()).filter(|modified| *modified <= written);
            let owner = (status.uid(), status.gid());
            let description =
                format!("{:o} {owner:?} {modified:?} {content:?} {target:?} {attribute:?}", status.mode());
            let linked = || Path::new("linked").join(path.file_name().unwrap());
            found.insert(path.strip_prefix(top).map_or_else(|_| linked(), Path::to_owned), description);
            directories.extend(status.is_dir().then_some(path));
        }
    }
    found
}

fn attribute(path: &Path) -> Option<Vec<u8>> {
    let mut buffer = [0; 16];
    dwcp_sys::xattr::value(File::open(path).unwrap(), c"user.colour", &mut buffer).ok().map(<[u8]>::to_vec)
}
