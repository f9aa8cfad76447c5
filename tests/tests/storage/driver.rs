//! Copies a directory with one of the three commands, and checks the result.
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use dwcp_testkit::data::{random_bytes, seed_of};
use dwcp_testkit::{Finished, Fleet, Node, Running, Setup, TIMEOUT, Wait};
use serde_json::{Value, json};

use crate::storage::disk::{DISKS, Disk, FileSystem, files};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Driver {
    /// `dwcp sync` with temporary nodes.
    Sync,
    Send,
    Order,
}

/// The sender and the receiver. All tests share them, because they start slowly under emulation.
pub(crate) static FLEET: LazyLock<Fleet> = LazyLock::new(|| {
    // Deltas are used only on a slow path.
    let fleet = Fleet::form_with(2, |_| json!({"transport": {"pacing_rate": "16Mbps"}}));
    for node in fleet.iter() {
        node.ok(&format!("exports add disks {DISKS} --access read-write --members all"));
    }
    fleet
});

/// Frequent polls would take the emulated CPU from the transfer.
pub(crate) const WAIT: Wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(100));

pub(crate) struct Rig {
    pub(crate) disk: Disk,
    pub(crate) driver: Driver,
    /// An empty directory in memory, for the other side of a copy.
    pub(crate) other: PathBuf,
    /// A node that never starts, so that `dwcp sync` finds no daemon.
    standalone: Node,
}

impl Rig {
    pub(crate) fn new(disk: Disk, driver: Driver) -> Self {
        let other = disk.server.with_extension("other");
        fs::create_dir(&other).unwrap();
        fs::write(
            "/tmp/remote-shell",
            format!(
                "shift; PATH={}:$PATH exec sh -c \"$*\"\n",
                dwcp_testkit::Host::default().programs.display()
            ),
        )
        .unwrap();
        let standalone = Node::create(Setup::new("standalone", &disk.server.with_extension("home"))).unwrap();
        Self { disk, driver, other, standalone }
    }

    /// Starts to copy the contents of `from` into `to`.
    pub(crate) fn start(&self, options: &str, from: &Path, to: &Path) -> Running {
        let from = from.display();
        let to = to.display();
        let options = format!("--json -rt {options}");
        match self.driver {
            Driver::Sync => {
                let line = format!("sync --bwlimit=2000 {options} {from}/ 127.0.0.1:{to}/");
                let words: Vec<&str> =
                    line.split_whitespace().chain(["-e", "sh /tmp/remote-shell"]).collect();
                // If a direct lane over loopback is up before the job opens, the path counts as fast, and
                // the job sends whole files. The tests need deltas, so only the remote shell may carry data.
                self.standalone.spawn_with(&[("DWCP_SYNC_PORTS", "none")], &words)
            }
            Driver::Send => FLEET[0].spawn(&format!("send --skip-unchanged {options} {from}/ lyon:{to}/")),
            Driver::Order => {
                FLEET[0].spawn(&format!("replicate {options} paris:{from}/ --to lyon --into {to}/"))
            }
        }
    }

    /// Starts to copy [`Rig::other`] into the directory `tree` of the disk.
    pub(crate) fn start_push(&self, options: &str) -> Running {
        self.start(options, &self.other, &self.disk.mount.join("tree"))
    }

    /// Runs that copy, checks it, and returns the number of bytes that were sent.
    #[track_caller]
    pub(crate) fn push(&self, options: &str) -> u64 {
        let result = succeeded(&self.start_push(options).wait());
        self.assert_mirrored();
        self.bytes_sent(&result)
    }

    /// The bytes that the command with this result has sent.
    pub(crate) fn bytes_sent(&self, result: &Value) -> u64 {
        match self.driver {
            Driver::Sync => result["transfer"]["counts"]["bytes_wire"].as_u64().unwrap(),
            Driver::Send => result["counts"]["bytes_wire"].as_u64().unwrap(),
            // The command ends with the receiver, before the source has recorded its total.
            Driver::Order => WAIT.until("the source has ended", || {
                let order = FLEET[0].get(&format!("/api/v1/dwcp/orders/{}", result["id"]))?;
                let source = &order["sources"][0];
                source["bytes_sent"].as_u64().filter(|_| source["is_recorded"] == true)
            }),
        }
    }

    /// The directory `tree` as the server sees it.
    pub(crate) fn stored(&self) -> PathBuf {
        self.disk.server.join("tree")
    }

    /// Compares names, contents and mtimes.
    #[track_caller]
    pub(crate) fn assert_mirrored(&self) {
        assert_eq!(files(&self.stored()), files(&self.other));
        let tolerance_s = u64::from(self.disk.file_system == FileSystem::Vfat);
        for name in files(&self.other) {
            let paths = [self.other.join(&name), self.stored().join(&name)];
            let [source, copy] = paths.each_ref().map(|path| fs::read(path).unwrap());
            assert!(source == copy, "{} differs", name.display());
            let [source_s, copy_s] = paths.map(|path| path.metadata().unwrap().mtime());
            assert!(
                source_s.abs_diff(copy_s) <= tolerance_s,
                "{}: mtime {copy_s} instead of {source_s}",
                name.display()
            );
        }
    }
}

#[track_caller]
pub(crate) fn succeeded(finished: &Finished) -> Value {
    assert_eq!(finished.code, 0, "{}", finished.output());
    finished.json().unwrap_or_default()
}

/// Creates a month-old file with incompressible content that no other file has, and returns that content.
pub(crate) fn create(path: &Path, bytes: usize) -> Vec<u8> {
    let content = random_bytes(bytes, seed_of(&path.to_string_lossy()));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, &content).unwrap();
    File::open(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(30 * 86_400)).unwrap();
    content
}
