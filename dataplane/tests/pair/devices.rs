//! A block device that the operator specifies as a source is sent as a file. Needs root for a loop device.
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{Need, require};
use nix::sys::stat::{Mode, SFlag, mknod};

use crate::pair::node::{CLEAR, Shape, pair};

/// A loop device, detached on drop.
struct Loop(PathBuf);

impl Loop {
    fn over(image: &Path) -> Self {
        let made =
            Command::new("losetup").args(["--find", "--show", "--read-only"]).arg(image).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        Self(PathBuf::from(String::from_utf8_lossy(&made.stdout).trim()))
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let gone = Command::new("losetup").arg("--detach").arg(&self.0).status();
        assert!(gone.is_ok_and(|status| status.success()), "{} is still there", self.0.display());
    }
}

#[test]
fn block_device_is_sent_only_as_an_explicit_local_source() {
    if !require(&[Need::LoopDevices, Need::DeviceNodes]) {
        return;
    }
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let content = random_bytes(5_000 * 512, 9);
    let image = directory.path().join("image");
    fs::write(&image, &content).unwrap();
    let device = Loop::over(&image);
    let link = directory.path().join("by-name");
    symlink(&device.0, &link).unwrap();
    let name = device.0.file_name().unwrap();
    for (job, source) in [(1, &device.0), (2, &link)] {
        sender.send(job, &[source], &format!("data/{job}/"));
        sender.end_of(job).assert_done();
        let arrived = receiver.export().join(job.to_string()).join(source.file_name().unwrap());
        assert!(fs::symlink_metadata(&arrived).unwrap().is_file());
        assert!(fs::read(&arrived).unwrap() == content, "{} differs", arrived.display());
    }

    // Only devices inside trees are copied as device nodes.
    sender.tree = TreeOptions::DEVICES;
    sender.send(7, &[&device.0], "data/7/");
    sender.end_of(7).assert_done();
    assert!(fs::read(receiver.export().join("7").join(name)).unwrap() == content);

    // A device's mtime does not reflect its content.
    sender.tree = TreeOptions::SKIP_UNCHANGED;
    sender.send(3, &[&device.0], "data/1/");
    sender.end_of(3).assert_outcome(Outcome::Partial, &["--checksum"]);
    sender.tree = TreeOptions::CHECKSUM;
    sender.send(4, &[&device.0], "data/1/");
    sender.end_of(4).assert_done();

    // A device inside a tree is not read, and a peer cannot fetch one by name.
    let rdev = fs::metadata(&device.0).unwrap().rdev();
    let inside = receiver.export().join("tree");
    fs::create_dir(&inside).unwrap();
    mknod(&inside.join(name), SFlag::S_IFBLK, Mode::S_IRUSR, rdev).unwrap();
    let into = directory.path().join("into");
    fs::create_dir(&into).unwrap();
    sender.tree = TreeOptions::NONE;
    let remote_device = format!("data/tree/{}", name.display());
    for (job, source) in [(5, "data/tree"), (6, remote_device.as_str())] {
        sender.fetch(job, &[source], &into);
        println!("{:?}", sender.end_of(job));
    }
    assert!(!into.join(name).exists() && !into.join("tree").join(name).exists());
}
