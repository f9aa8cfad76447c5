//! A small ext4 file system with its own UUID. It stays mounted at a private path, through which the test reads and
//! changes it whether or not the programs see it.
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use dwcp_testkit::mount::{Mount, create_image};
use nix::sys::statvfs::statvfs;
use rustix::fs::{FallocateFlags, fallocate, syncfs};
use tempfile::NamedTempFile;

const IMAGE_BYTES: u64 = 8 << 20;
/// Without checksums, a copy of the image can get another UUID by one write.
const MKFS: &str = "mkfs.ext4 -q -b 4096 -I 256 -N 256 -m 0 -E root_owner=65534:65534 \
                    -O ^has_journal,^resize_inode,^metadata_csum,^uninit_bg";
/// The position of `s_uuid` in the superblock.
const UUID_OFFSET: u64 = 1024 + 0x68;

/// An empty file system, without the zeros at its end.
static TEMPLATE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let image = NamedTempFile::new().unwrap();
    create_image(image.path(), IMAGE_BYTES, MKFS);
    let mut bytes = fs::read(image.path()).unwrap();
    bytes.truncate(bytes.iter().rposition(|&byte| byte != 0).unwrap() + 1);
    bytes
});

pub(super) struct Disk {
    mount: Mount,
    image: PathBuf,
}

impl Disk {
    /// The UUID is derived from the path of the image, which is therefore never reused.
    pub(super) fn create(image: PathBuf) -> Self {
        let file = File::create_new(&image).unwrap();
        file.set_len(IMAGE_BYTES).unwrap();
        file.write_all_at(&TEMPLATE, 0).unwrap();
        let digest = blake3::hash(image.as_os_str().as_encoded_bytes());
        file.write_all_at(&digest.as_bytes()[..16], UUID_OFFSET).unwrap();
        let disk = Self::attach(image);
        fs::remove_dir(disk.path().join("lost+found")).unwrap();
        disk
    }

    /// The same file system on another device. The number differs because this disk still occupies its own.
    pub(super) fn reattached(&self, image: PathBuf) -> Self {
        syncfs(File::open(self.path()).unwrap()).unwrap();
        fs::copy(&self.image, &image).unwrap();
        Self::attach(image)
    }

    pub(super) fn path(&self) -> &Path {
        &self.mount.path
    }

    /// Returns a file without a name, which occupies the remaining space until it is closed.
    pub(super) fn fill(&self, free_bytes: u64) -> File {
        let status = statvfs(self.path()).unwrap();
        let excess = (status.blocks_available() * status.fragment_size()).saturating_sub(free_bytes);
        let filler = tempfile::tempfile_in(self.path()).unwrap();
        // The call fails if the file's own extents need the last block. The disk is then full, as intended.
        match fallocate(&filler, FallocateFlags::empty(), 0, excess.max(1)) {
            Ok(()) | Err(rustix::io::Errno::NOSPC) => filler,
            Err(error) => panic!("cannot fill the disk: {error}"),
        }
    }

    fn attach(image: PathBuf) -> Self {
        // A known type spares mount(8) its probing.
        let mount = Mount::new("ext4", &image, image.with_extension("mount"), "loop").unwrap();
        Self { mount, image }
    }
}
