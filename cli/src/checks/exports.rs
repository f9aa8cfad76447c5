//! Checks that each export is a directory that the dataplane's user can access as its `access` requires. If permitted,
//! the check uses the dataplane's mount namespace, because a service has a private /tmp and no home directories.
use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dwcp_config::{Access, Config, Export};
use dwcp_sys::xattr;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::host::{self, Host};
use super::{Check, shown};
use crate::view::{DataplaneView, FIX};

/// One check per export. Permissions are checked only if a dataplane is running.
pub(crate) fn checks(host: &Host, dataplane_pid: Option<u32>, config: &Config) -> Vec<Check> {
    let root = dataplane_pid.map(|pid| host.path(&format!("proc/{pid}/root")));
    let root = root.filter(|root| root.metadata().is_ok()).unwrap_or_else(|| host.path(""));
    let view = View { host, root, user: dataplane_pid.and_then(|pid| User::of(host, pid)) };
    config.exports.iter().map(|export| view.check(export)).collect()
}

/// Fails the check of each export whose path leads to one directory for the dataplane and to another for this command.
pub(crate) fn compared(checks: Vec<Check>, config: &Config, view: &mut DataplaneView) -> Vec<Check> {
    let compare = |(check, export): (Check, &Export)| match view.compare_directory(&export.path) {
        Some(why) => Check::fail(check.id, why, FIX),
        None => check,
    };
    checks.into_iter().zip(&config.exports).map(compare).collect()
}

/// Directories as the dataplane sees them.
struct View<'a> {
    host: &'a Host,
    /// The dataplane's root directory, or else the host's.
    root: PathBuf,
    /// The user whose permissions are checked.
    user: Option<User>,
}

impl View<'_> {
    fn check(&self, export: &Export) -> Check {
        let (id, path) = (format!("export.{}", export.name), shown(&export.path));
        let found = below(&self.root, &export.path).metadata();
        match found {
            Ok(found) if !found.is_dir() => Check::fail(
                id,
                format!("{path} is not a directory"),
                "set the export's `path` to a directory",
            ),
            Ok(_) => match self.obstacle(export) {
                Some((why, next)) => Check::fail(id, why, next),
                None => Check::ok(id, format!("{path}, {}", export.access.as_str())),
            },
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Check::skipped(id, format!("{path}: {error}; run as root to check it"))
            }
            Err(_) if below(&self.host.path(""), &export.path).exists() => {
                let why = format!("{path}: the service does not see it (PrivateTmp=, ProtectHome=)");
                Check::fail(id, why, format!("{}, or use another location, such as /srv", granting(export)))
            }
            Err(error) => Check::fail(id, format!("{path}: {error}"), self.making(&export.path)),
        }
    }

    /// Why the dataplane cannot use an export, and the fix.
    fn obstacle(&self, export: &Export) -> Option<(String, String)> {
        let (user, path) = (self.user.as_ref()?, shown(&export.path));
        let (wanted, verb) = match export.access {
            Access::Read => (READ | SEARCH, "read"),
            Access::Write => (WRITE | SEARCH, "write"),
            Access::ReadWrite => (READ | WRITE | SEARCH, "read and write"),
        };
        let name = &user.name;
        let closed = export.path.ancestors().skip(1).find(|parent| self.is_closed(user, parent, SEARCH));
        if let Some(parent) = closed.map(shown) {
            let why = format!("{path}: the dataplane's user {name} cannot traverse {parent}");
            return Some((why, format!("chmod o+x {parent}, or use another location, such as /srv")));
        }
        if self.is_closed(user, &export.path, wanted) {
            let why = format!("{path}: the dataplane's user {name} cannot {verb} it");
            // For read access, suggest an ACL instead of a change of owner.
            let next = match export.access {
                Access::Read => format!("setfacl -m u:{name}:rx {path}"),
                Access::Write | Access::ReadWrite => self.making(&export.path),
            };
            return Some((why, next));
        }
        let system = statvfs(&below(&self.root, &export.path));
        let is_read_only = system.is_ok_and(|system| system.flags().contains(FsFlags::ST_RDONLY));
        (is_read_only && wanted & WRITE != 0).then(|| {
            let next = granting(export);
            (format!("{path} is read-only for the dataplane"), next)
        })
    }

    /// Whether the mode of `path` denies the user access. ACLs are not evaluated: a path that has one is assumed
    /// accessible.
    fn is_closed(&self, user: &User, path: &Path, wanted: u32) -> bool {
        let place = below(&self.root, path);
        let has_list =
            || File::open(&place).is_ok_and(|file| xattr::value(file, ACCESS_LIST, &mut []).is_ok());
        place.metadata().is_ok_and(|found| !user.may(&found, wanted)) && !has_list()
    }

    fn making(&self, path: &Path) -> String {
        let name = self.user.as_ref().map_or(SERVICE_USER, |user| &user.name);
        format!("install -d -o {name} {}", shown(path))
    }
}

/// The command that lets the service use an export.
fn granting(export: &Export) -> String {
    let option = if export.access == Access::Read { "" } else { "--write " };
    format!("dwcp grant {option}{}", shown(&export.path))
}

/// The credentials of a process.
struct User {
    name: String,
    uid: u32,
    groups: Vec<u32>,
    capabilities: u64,
}

impl User {
    fn of(host: &Host, pid: u32) -> Option<Self> {
        let status = host.text(&format!("proc/{pid}/status"))?;
        let numbers = |name: &str| -> Vec<u32> {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.split_whitespace().filter_map(|number| number.parse().ok()).collect()
        };
        // The IDs are real, effective, saved and file system (proc_pid_status(5)).
        let uid = *numbers("Uid:").get(1)?;
        let groups = [numbers("Gid:"), numbers("Groups:")].concat();
        let capabilities = host::effective(host, &pid.to_string())?;
        let accounts = host.text("etc/passwd").unwrap_or_default();
        let name = accounts.lines().find_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)?.parse::<u32>() == Ok(uid)).then(|| name.to_owned())
        });
        Some(Self { name: name.unwrap_or_else(|| uid.to_string()), uid, groups, capabilities })
    }

    /// Whether a directory's mode grants this user all of `wanted`.
    fn may(&self, found: &Metadata, wanted: u32) -> bool {
        let shift = if found.uid() == self.uid {
            6
        } else if self.groups.contains(&found.gid()) {
            3
        } else {
            0
        };
        let is_privileged = |bit: u32| self.capabilities & (1 << bit) != 0;
        (found.mode() >> shift) & wanted == wanted
            || is_privileged(CAP_DAC_OVERRIDE)
            || is_privileged(CAP_DAC_READ_SEARCH) && wanted & WRITE == 0
    }
}

/// Resolves an absolute path against another root.
fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;
/// Bits of linux/capability.h.
const CAP_DAC_OVERRIDE: u32 = 1;
const CAP_DAC_READ_SEARCH: u32 = 2;
const ACCESS_LIST: &std::ffi::CStr = c"system.posix_acl_access";
/// The user that the systemd unit runs the dataplane as.
const SERVICE_USER: &str = "dwcp";

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::super::Verdict;
    use super::*;

    const PID: u32 = 7;

    /// A fake host whose dataplane runs as a user who owns no files.
    fn host() -> (tempfile::TempDir, Host) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for (path, text) in [
            ("proc/7/status", "Uid:\t4242\t4242\t4242\t4242\nGid:\t4242\t4242\t4242\t4242\nCapEff:\t0000\n"),
            ("etc/passwd", "root:x:0:0::/:/bin/sh\ndwcp:x:4242:4242::/:/bin/false\n"),
            ("srv/in/file", ""),
        ] {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        for path in ["", "srv", "srv/in"] {
            fs::set_permissions(root.join(path), Permissions::from_mode(0o755)).unwrap();
        }
        let host = Host::new(root);
        (directory, host)
    }

    fn check_export(host: &Host, pid: Option<u32>, path: &str, access: Access) -> Check {
        let export = Export { name: "in".into(), path: path.into(), access, ..Export::default() };
        checks(host, pid, &Config { exports: vec![export], ..Config::default() }).remove(0)
    }

    #[test]
    fn a_missing_export_fails() {
        let (_directory, host) = host();
        for pid in [None, Some(PID)] {
            let check = check_export(&host, pid, "/srv/gone", Access::Read);
            assert_eq!((check.id.as_str(), check.verdict), ("export.in", Verdict::Fail));
            assert_eq!(check.next.as_deref(), Some("install -d -o dwcp /srv/gone"));
            assert_eq!(check_export(&host, pid, "/srv/in/file", Access::Read).verdict, Verdict::Fail);
            assert_eq!(check_export(&host, pid, "/srv/in", Access::Read).verdict, Verdict::Ok);
        }
    }

    #[test]
    fn paths_are_shell_quoted_on_one_line() {
        let (_directory, host) = host();
        let check = check_export(&host, None, "/srv/our data\nok", Access::Read);
        assert!(check.evidence.starts_with(r"$'/srv/our data\012ok': "), "{check:?}");
        assert_eq!(check.next.as_deref(), Some(r"install -d -o dwcp $'/srv/our data\012ok'"));
    }

    #[test]
    fn the_dataplane_user_needs_the_configured_access() {
        let (directory, host) = host();
        let written = check_export(&host, Some(PID), "/srv/in", Access::Write);
        assert_eq!(written.verdict, Verdict::Fail);
        assert!(written.evidence.contains("the dataplane's user dwcp cannot write"), "{written:?}");
        assert_eq!(written.next.as_deref(), Some("install -d -o dwcp /srv/in"));
        // Without a dataplane, permissions are not checked.
        assert_eq!(check_export(&host, None, "/srv/in", Access::Write).verdict, Verdict::Ok);
        let allow = |path: &str, mode| {
            fs::set_permissions(directory.path().join(path), Permissions::from_mode(mode)).unwrap();
        };
        allow("srv/in", 0o777);
        assert_eq!(check_export(&host, Some(PID), "/srv/in", Access::ReadWrite).verdict, Verdict::Ok);
        allow("srv", 0o750);
        let hidden = check_export(&host, Some(PID), "/srv/in", Access::Read);
        assert_eq!(hidden.verdict, Verdict::Fail);
        assert!(hidden.evidence.contains("cannot traverse /srv"), "{hidden:?}");
    }
}
