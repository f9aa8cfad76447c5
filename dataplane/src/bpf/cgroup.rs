//! Finds the cgroup2 mount point, the node's cgroup, and cgroup ids.
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

/// Contents of the `/proc` files that locate cgroups. Tests supply their own.
#[derive(Debug)]
pub(super) struct ProcFiles<'a> {
    /// `/proc/self/mounts`.
    pub(super) mounts: &'a str,
    /// `/proc/self/cgroup`.
    pub(super) own: &'a str,
}

/// Returns the directory of `wanted` (relative to the mount point), or of the node's cgroup.
///
/// # Errors
/// A one-line message for the operator.
pub(super) fn directory(wanted: Option<&Path>) -> Result<PathBuf, String> {
    let mounts =
        fs::read_to_string("/proc/self/mounts").map_err(|error| format!("/proc/self/mounts: {error}"))?;
    let own =
        fs::read_to_string("/proc/self/cgroup").map_err(|error| format!("/proc/self/cgroup: {error}"))?;
    choose(&ProcFiles { mounts: &mounts, own: &own }, wanted)
}

fn choose(files: &ProcFiles<'_>, wanted: Option<&Path>) -> Result<PathBuf, String> {
    let mounted = files.mounts.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (mount_point, kind) = (fields.next()?, fields.next()?);
        (kind == "cgroup2").then(|| PathBuf::from(mount_point))
    });
    let mounted = mounted.ok_or("cgroup2 is not mounted: `mount -t cgroup2 none /sys/fs/cgroup`")?;
    let path = match wanted {
        Some(path) => path.to_owned(),
        None => own(files.own).ok_or("this process is not in a cgroup2 group")?,
    };
    below(&mounted, &path).ok_or_else(|| format!("{}: not a valid cgroup path", path.display()))
}

/// The node's slice if the process runs in it, because the slice survives a daemon restart. Otherwise the process's
/// cgroup.
fn own(text: &str) -> Option<PathBuf> {
    let path = text.lines().find_map(|line| line.strip_prefix("0::"))?;
    let path = Path::new(path);
    let slice = path.ancestors().find(|ancestor| ancestor.ends_with(SLICE));
    Some(slice.unwrap_or(path).to_owned())
}

fn below(mounted: &Path, path: &Path) -> Option<PathBuf> {
    let mut joined = mounted.to_owned();
    for component in path.components() {
        match component {
            Component::Normal(name) => joined.push(name),
            Component::RootDir | Component::CurDir => {}
            Component::ParentDir | Component::Prefix(_) => return None,
        }
    }
    Some(joined)
}

/// Returns the kernel's cgroup id, which is the inode of its directory (`cgroup_id`, include/linux/cgroup.h).
///
/// # Errors
/// Fails if the cgroup does not exist.
pub(super) fn id(directory: &Path) -> io::Result<u64> {
    fs::metadata(directory).map(|metadata| metadata.ino())
}

/// The slice that the systemd units use.
const SLICE: &str = "dwcp.slice";

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "proc /proc proc rw 0 0\ncgroup2 /sys/fs/cgroup cgroup2 rw 0 0\n";

    fn chosen(own: &str, wanted: Option<&str>) -> Result<PathBuf, String> {
        choose(&ProcFiles { mounts: MOUNTS, own }, wanted.map(Path::new))
    }

    #[test]
    fn the_slice_is_preferred_to_the_service() {
        let own = "0::/dwcp.slice/dwcp-dataplane.service\n";
        assert_eq!(chosen(own, None).unwrap(), Path::new("/sys/fs/cgroup/dwcp.slice"));
        assert_eq!(chosen("1:cpu:/x\n0::/user/me\n", None).unwrap(), Path::new("/sys/fs/cgroup/user/me"));
        assert_eq!(chosen("0::/\n", None).unwrap(), Path::new("/sys/fs/cgroup"));
    }

    #[test]
    fn a_wanted_group_stays_below_the_mount_point() {
        assert_eq!(chosen("0::/", Some("/a/b")).unwrap(), Path::new("/sys/fs/cgroup/a/b"));
        assert!(chosen("0::/", Some("/../../etc")).is_err());
    }

    #[test]
    fn missing_cgroup2_gives_a_one_line_error() {
        let error = choose(&ProcFiles { mounts: "proc /proc proc rw 0 0\n", own: "0::/" }, None).unwrap_err();
        assert_eq!(error.lines().count(), 1);
        assert!(chosen("9:name=systemd:/\n", None).is_err());
    }
}
