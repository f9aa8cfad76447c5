//! Saves and restores the files of stopped nodes as an archive with an ext4 image.
//!
//! Unfinished transfers, orders and watches pin the ID of their file system and the inode number and birth time of
//! their directory. Only an image preserves those, so a node would refuse to continue with files from a plain archive.
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::mount::{Mount, create_image, unmount_when_unused};

use crate::compat::node::{ROOT, path};

/// Mounts an empty file system at [`ROOT`], and gives the sandbox a boot ID that no later run has. Only flushed chunks
/// of a partial file count after a reboot, so the checks then cover that case.
pub(crate) fn create() {
    let image = path(IMAGE);
    // The file is sparse. Nodes keep a reserve of free space, so the file system must be large.
    create_image(Path::new(&image), 8 << 30, "mkfs.ext4 -N 4096 -O ^has_journal,^resize_inode,sparse_super2");
    mount();
    fs::write(BOOT_ID, "7a1f0c52-93be-4d0a-8c44-5e2b6f9d1e07\n").unwrap();
    Mount::bind(Path::new(BOOT_ID), "/proc/sys/kernel/random/boot_id".into()).keep();
}

/// Unmounts the file system of [`create`], and writes it to `archive` without the nodes' logs and sockets.
pub(crate) fn save(archive: &Path) {
    for name in ["a", "b", "c"].into_iter().filter(|name| Path::new(&path(name)).exists()) {
        fs::remove_file(path(&format!("{name}/log"))).unwrap();
        fs::remove_dir_all(path(&format!("{name}/run"))).unwrap();
    }
    // The blocks of deleted files would otherwise stay in the image.
    run("sync", &["--file-system", ROOT]);
    run("fstrim", &[ROOT]);
    unmount_when_unused(Path::new(ROOT));
    // The large window of `xz -9` stores a file once although several nodes have it.
    let archive = archive.to_str().unwrap();
    run("tar", &["-C", ROOT, "--sparse", "--use-compress-program=xz -9", "-cf", archive, IMAGE]);
}

/// Makes the files of `archive` appear at [`ROOT`].
pub(crate) fn restore(archive: &Path) {
    run("tar", &["-C", ROOT, "--warning=no-timestamp", "-xpf", archive.to_str().unwrap()]);
    // Release 0.1.0 pinned nothing, so its archive holds the files themselves.
    if Path::new(&path(IMAGE)).exists() {
        mount();
    }
}

/// The mount hides the image. The kernel frees the loop device when the sandbox ends.
fn mount() {
    Mount::image(Path::new(&path(IMAGE)), ROOT.into(), "defaults").keep();
}

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("cannot run {program}: {error}"));
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
}

const IMAGE: &str = "disk.img";
const BOOT_ID: &str = "/run/boot_id";
