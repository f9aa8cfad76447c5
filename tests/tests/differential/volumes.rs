//! Block devices in the trees of a case, for `--copy-devices` and `--write-devices`.
use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::OutputInTime as _;
use dwcp_transfersim::Rng;
use nix::sys::stat::{Mode, SFlag, mknod};
use tempfile::NamedTempFile;

use crate::differential::case::Case;
use crate::differential::tree::{Kind, Tree};

/// The name of the volume or its image in both trees.
pub(crate) const NAME: &str = "volume";
const BYTES: usize = 512 << 10;

#[derive(Debug)]
pub(crate) struct Volume {
    path: PathBuf,
    seed: u64,
    /// DWCP gets a symbolic link to the device. rsync does not follow such a link, so it gets the node.
    is_link: bool,
}

/// A loop device, which is detached when this is dropped.
pub(crate) struct Attached(String);

impl Case {
    /// Makes [`NAME`] a volume in the source, in the destination, or in both.
    pub(crate) fn choose_volumes(&mut self, rng: &mut Rng, source: &mut Tree, place: &str) {
        // These options conflict with writing in place, or depend on the size and time of the node in rsync.
        let conflicts = [
            "-b",
            "--backup",
            "--append",
            "--delay",
            "-pH",
            "-I",
            "-c",
            "-u",
            "--size",
            "--max",
            "--min",
            "--remove",
            "-S",
            "--copy-unsafe",
        ];
        if self.has_basis() || !self.selected.is_empty() || conflicts.iter().any(|option| self.has(option)) {
            return;
        }
        let Some((_, destination)) = self.trees.iter_mut().find(|(name, _)| *name == place) else { return };
        // DWCP refuses to replace a character device or a dangling link, and rsync would read `/dev/zero`.
        destination.0.retain(|_, entry| !matches!(entry.kind, Kind::Device(_) | Kind::Symlink(_)));
        source.0.retain(|_, entry| !matches!(entry.kind, Kind::Device(_)));
        let is_shared =
            |path: &PathBuf| destination.0.get(path).is_some_and(|entry| entry.kind == Kind::Directory);
        let directory =
            source.any(rng, |kind| *kind == Kind::Directory).filter(is_shared).unwrap_or_default();
        let path = directory.join(NAME);
        let (copies, writes) = rng.pick(&[(true, true), (true, true), (true, false), (false, true)]);
        if copies {
            self.arguments.insert(1, "--copy-devices".into());
            self.volumes.push(Volume {
                path: Path::new("src").join(&path),
                seed: 1,
                is_link: writes && rng.chance(500),
            });
        } else {
            source.add_file(&path, Kind::File { seed: 1, size: rng.pick(&[0, 100, 20_000, BYTES]) });
        }
        if writes {
            self.arguments.splice(1..1, ["--inplace".into(), "--write-devices".into()]);
            self.volumes.push(Volume {
                path: Path::new(place).join(&path),
                seed: 2,
                is_link: rng.chance(500),
            });
        }
        source.add_file(&directory.join("volume-link"), Kind::Symlink(NAME.into()));
    }
}

impl Volume {
    /// Creates the volume in the trees that `program` will get.
    pub(crate) fn attach(&self, directory: &Path, program: &str) -> Attached {
        let image = NamedTempFile::new().unwrap();
        let mut content = vec![0; BYTES];
        Rng::new(self.seed).fill(&mut content);
        fs::write(&image, content).unwrap();
        let output = Command::new("losetup").args(["--find", "--show"]).arg(image.path()).output_in_time();
        assert!(output.status.success(), "{output:?}");
        let device = Attached(String::from_utf8(output.stdout).unwrap().trim().to_owned());

        let path = directory.join(&self.path);
        let parent = File::open(path.parent().unwrap()).unwrap();
        let mtime = parent.metadata().unwrap().modified().unwrap();
        let mut node = path.clone();
        if self.is_link && program == "dwcp" {
            node = directory.with_file_name(format!("node{}", self.seed));
            symlink(&node, &path).unwrap();
        }
        mknod(&node, SFlag::S_IFBLK, Mode::S_IRWXU, fs::metadata(&device.0).unwrap().rdev()).unwrap();
        // rsync gives a source device the current time, and would skip a destination that has it too.
        File::open(&node).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        parent.set_modified(mtime).unwrap();
        device
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        assert!(Command::new("losetup").args(["--detach", &self.0]).output_in_time().status.success());
    }
}

/// The content of a volume, if the path is one. Only rsync changes the metadata of its node.
pub(crate) fn describe(path: &Path) -> Option<String> {
    let is_volume = path.ends_with(NAME) && fs::metadata(path).ok()?.file_type().is_block_device();
    is_volume.then(|| format!("volume {:.8}", blake3::hash(&fs::read(path).unwrap()).to_hex()))
}
