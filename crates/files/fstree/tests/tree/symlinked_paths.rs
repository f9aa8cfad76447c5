//! Symlinks in a peer's source or destination path are followed if they stay inside the export.
use crate::support::{Setup, deliver, inline, link, names, pack, receiver, source};
use dwcp_abi::wire::{EntryHeader, ErrorCode, FLAG_ONLY_ENTRY, TreeOptions};
use dwcp_fstree::{Base, ExportDirectory, Receiver, Root, Source, TreeError};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

/// `export/releases/7/file` and `outside/secret`. The export is configured as `alias`, a symlink to it.
struct Site {
    _space: TempDir,
    top: PathBuf,
    export: PathBuf,
}

impl Site {
    fn new() -> Self {
        let space = tempfile::tempdir().unwrap();
        let top = space.path().canonicalize().unwrap();
        let export = top.join("export");
        fs::create_dir_all(export.join("releases/7")).unwrap();
        fs::write(export.join("releases/7/file"), "seven").unwrap();
        fs::create_dir(top.join("outside")).unwrap();
        fs::write(top.join("outside/secret"), "secret").unwrap();
        symlink("export", top.join("alias")).unwrap();
        Self { _space: space, top, export }
    }

    fn point(&self, target: impl AsRef<Path>) {
        let current = self.export.join("current");
        if current.symlink_metadata().is_ok() {
            fs::remove_file(&current).unwrap();
        }
        symlink(target, current).unwrap();
    }

    fn directory(&self) -> ExportDirectory {
        let configured = self.top.join("alias");
        ExportDirectory::new(File::open(&configured).unwrap().into(), configured.as_os_str().as_bytes())
    }

    fn receiver(&self, destination: &str, setup: Setup) -> Result<Receiver, TreeError> {
        setup.open(Root::Export { directory: self.directory(), destination: destination.into() })
    }

    /// Sends a job that consists of one entry.
    fn send(
        &self,
        destination: &str,
        setup: Setup,
        entry: (EntryHeader, &[u8], &[u8]),
    ) -> Result<(), TreeError> {
        let mut receiver = self.receiver(destination, setup)?;
        let entry = (EntryHeader { flags: FLAG_ONLY_ENTRY, ..entry.0 }, entry.1, entry.2);
        assert_eq!(receiver.unpack(&pack(&[entry]))?.failures, []);
        Ok(())
    }

    fn source(&self, path: &str) -> Source {
        Source { base: Base::Export(Arc::new(self.directory())), path: path.into() }
    }
}

#[test]
fn links_that_stay_inside_are_followed_for_send_and_fetch() {
    let site = Site::new();
    symlink("../releases/7/", site.export.join("releases/latest")).unwrap();
    let above_root = format!("{}{}/releases/7", "../".repeat(40), site.export.display());
    let relative =
        ["releases/7", "./releases//7/../latest", "../export/releases/7", &above_root].map(PathBuf::from);
    let absolute = ["export/releases/7", "alias/releases/latest"].map(|path| site.top.join(path));
    let seven = site.export.join("releases/7");
    for (number, target) in relative.iter().chain(&absolute).enumerate() {
        site.point(target);
        for (destination, arrives) in [("current", "a"), ("current/", "a"), ("current/new/b", "new/b")] {
            site.send(destination, Setup::default(), inline(b"a", b"sent")).unwrap();
            fs::remove_file(seven.join(arrives)).unwrap();
        }
        fs::remove_dir(seven.join("new")).unwrap();
        assert!(site.source("current/file").open_file().is_ok(), "{target:?}");
        let fetched = site.top.join(format!("fetched{number}"));
        deliver(Setup::default().scanner(vec![site.source("current/")]), receiver(&fetched));
        assert_eq!(names(&fetched), ["file"]);
    }
}

#[test]
fn a_write_only_peer_gets_the_same_answer_whatever_is_outside() {
    let site = Site::new();
    let outside =
        ["outside", "outside/secret", "missing", "outside/../export", "missing/../export", "exporter", ""];
    let targets =
        outside.iter().flat_map(|path| [site.top.join(path), Path::new("releases/../..").join(path)]);
    let answers = targets.chain(["/dev/null", "/proc/self/root"].map(PathBuf::from)).map(|target| {
        site.point(&target);
        let cause = site.source("current/secret").open_file().unwrap_err();
        assert!(
            cause.code() == ErrorCode::Forbidden && cause.reason.contains("leads out of the export"),
            "{target:?}: {cause}"
        );
        ["current", "current/", "current/new/file"].map(|destination| {
            let error =
                site.send(destination, Setup::default().write_only(), inline(b"a", b"sent")).unwrap_err();
            assert!(error.to_string().contains("leads out of the export"), "{target:?}: {error}");
            (error.code(), error.to_string())
        })
    });
    let answers: Vec<_> = answers.collect();
    assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    assert_eq!(names(&site.top.join("outside")), ["secret"]);
}

#[test]
fn a_link_as_the_last_component_can_still_be_replaced() {
    let site = Site::new();
    let current = site.export.join("current");
    site.point("releases/7");
    site.send("current", Setup::default(), link(b"link", b"releases/7/file")).unwrap();
    assert_eq!(fs::read_link(&current).unwrap(), Path::new("releases/7/file"));
    for target in ["releases/7/file", "../outside/secret"] {
        site.point(target);
        site.send("current", Setup::default(), inline(b"a", b"sent")).unwrap();
        assert!(current.symlink_metadata().unwrap().is_file());
        assert_ne!(fs::read(site.export.join(target)).unwrap(), b"sent");
    }
}

#[test]
fn loops_and_dangling_links_are_errors() {
    let site = Site::new();
    for (target, cause) in [("current", "too many levels"), ("releases/8", "No such file")] {
        site.point(target);
        let error = site.send("current/", Setup::default(), inline(b"a", b"sent")).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(names(&site.export.join("releases")), ["7", "7/file"]);
}

#[test]
fn a_link_to_the_export_itself_does_not_let_a_peer_change_its_mode() {
    let site = Site::new();
    site.point(".");
    fs::set_permissions(&site.export, Permissions::from_mode(0o750)).unwrap();
    fs::set_permissions(site.top.join("outside"), Permissions::from_mode(0o777)).unwrap();
    let archive = Setup::of(TreeOptions::OWNER.with(TreeOptions::GROUP, true));
    let scanner = Setup::default().scanner(source(site.top.join("outside/")));
    deliver(scanner, site.receiver("current/", archive).unwrap());
    assert!(site.export.join("secret").exists());
    assert_eq!(fs::metadata(&site.export).unwrap().mode() & 0o777, 0o750);
}

#[test]
fn swapping_a_directory_with_a_link_never_leads_outside() {
    let site = Site::new();
    site.point("releases/7/../7");
    let (seven, other) = (site.export.join("releases/7"), site.export.join("releases/other"));
    symlink(site.top.join("outside"), &other).unwrap();
    let is_over = AtomicBool::new(false);
    let escapes = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                renameat2(AT_FDCWD, &seven, AT_FDCWD, &other, RenameFlags::RENAME_EXCHANGE).unwrap();
            }
        });
        let source = site.source("current/secret");
        let escapes = (0..3000).filter(|_| source.open_file().is_ok()).count();
        is_over.store(true, Ordering::Relaxed);
        escapes
    });
    assert_eq!(escapes, 0);
}
