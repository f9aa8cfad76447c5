//! A killed receiver, a source that changes, and a full disk.
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dwcp_testkit::process;
use nix::fcntl::posix_fallocate;

use crate::storage::disk::files;
use crate::storage::driver::{Driver, FLEET, Rig, WAIT, create, succeeded};

const MIB: usize = 1 << 20;
/// At this rate, a test has seconds in which to interfere.
const SLOW: &str = "--bwlimit=6Mbps";

/// Waits until a partial file in `directory` has at least `mebibytes` of `content`, and returns its path.
fn await_partial(directory: &Path, content: &[u8], mebibytes: usize) -> PathBuf {
    const STEP: usize = MIB / 8;
    let has_enough = |path: &PathBuf| {
        let Ok(file) = File::open(path) else { return false };
        let is_written = |end: &usize| {
            let mut sample = [0; 16];
            file.read_exact_at(&mut sample, *end as u64 - 16).is_ok() && content[..*end].ends_with(&sample)
        };
        (STEP..=content.len()).step_by(STEP).filter(is_written).count() * STEP >= mebibytes * MIB
    };
    WAIT.until("a partial file has data", || {
        let paths = files(directory).into_iter().map(|name| directory.join(name));
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "part")).find(has_enough)
    })
}

pub(crate) fn resume_after_a_kill(rig: &Rig) {
    let content = create(&rig.other.join("image"), 6 * MIB);
    let running = rig.start_push(SLOW);
    await_partial(&rig.disk.mount.join("tree"), &content, 3);
    let sent_again = if rig.driver == Driver::Sync {
        let killed = process::kill_family(running.pid());
        running.wait();
        WAIT.until("both ends have exited", || !killed.iter().any(|pid| process::is_running(*pid)));
        assert!(!rig.stored().join("image").exists());
        rig.push("")
    } else {
        process::kill(FLEET[1].dataplane());
        assert!(!rig.stored().join("image").exists());
        let result = succeeded(&running.wait());
        rig.assert_mirrored();
        match result["counts"]["bytes_resumed"].as_u64() {
            Some(resumed) => content.len() as u64 - resumed,
            None => rig.bytes_sent(&result) - 3 * MIB as u64,
        }
    };
    assert!(sent_again < content.len() as u64, "{sent_again} bytes were sent after the kill");
}

/// The server changes both ends of the source, so a copy with only one of the changes never existed.
pub(crate) fn changing_source(rig: &Rig) {
    let source = rig.stored().join("table");
    let old = create(&source, 8 * MIB);
    let running = rig.start(SLOW, &rig.disk.mount.join("tree"), &rig.other);
    await_partial(&rig.other, &old, 1);
    let file = File::options().write(true).open(&source).unwrap();
    for offset in [0, old.len() - 7] {
        file.write_all_at(b"changed", offset as u64).unwrap();
    }
    drop(file);
    let finished = running.wait();
    if let Ok(copy) = fs::read(rig.other.join("table")) {
        assert!(copy == old || copy == fs::read(&source).unwrap(), "the copy is torn: {}", finished.output());
    } else {
        assert!(finished.code != 0 && finished.output().contains("changed"), "{}", finished.output());
    }
}

pub(crate) fn full_disk(rig: &Rig) {
    let old = create(&rig.stored().join("dump"), 1000);
    create(&rig.other.join("dump"), 4 * MIB);
    let filler = rig.disk.server.join("filler");
    let filler_bytes = rig.disk.free_bytes() - MIB as u64;
    posix_fallocate(File::create(&filler).unwrap(), 0, filler_bytes as i64).unwrap();
    let running = rig.start_push("");
    let assert_intact = || assert!(fs::read(rig.stored().join("dump")).unwrap() == old);
    if rig.driver != Driver::Sync {
        let id = await_lack_of_space(rig.driver);
        assert_intact();
        fs::remove_file(filler).unwrap();
        WAIT.until("the space is free", || rig.disk.free_bytes() > 8 * MIB as u64);
        if rig.driver == Driver::Send {
            // The transfer would otherwise pause for half a minute.
            FLEET[0].ok(&format!("transfers resume {id}"));
        }
        succeeded(&running.wait());
        return rig.assert_mirrored();
    }
    let finished = running.wait();
    assert!(finished.code != 0 && finished.output().contains("free"), "{}", finished.output());
    assert_intact();
    WAIT.until("no partial file is left", || files(&rig.stored()).len() == 1);
    fs::remove_file(filler).unwrap();
    WAIT.until("the space is free", || rig.disk.free_bytes() > 8 * MIB as u64);
    rig.push("");
}

/// Waits until the service reports that the newest transfer or order waits for space, and returns its ID.
fn await_lack_of_space(driver: Driver) -> u64 {
    let (list, reason) =
        if driver == Driver::Send { ("transfers", "space") } else { ("orders", "disk is full") };
    WAIT.every(Duration::from_secs(1)).until("the full disk is reported", || {
        let answer = FLEET[0].get(&format!("/api/v1/dwcp/{list}"))?;
        let newest = answer[list].as_array()?.iter().max_by_key(|item| item["id"].as_u64())?;
        newest["id"].as_u64().filter(|_| newest.to_string().contains(reason) && newest["state"] != "done")
    })
}
