//! Installs packages with dpkg, as a frontend such as apt does: it holds dpkg's frontend lock from before the upgrade
//! until after any rollback. dpkg itself never waits for a lock, so another package manager could otherwise make either
//! installation fail. The protocol is described in dpkg's `doc/spec/frontend-api.txt`.
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::package::{NAME, PROGRAMS};
use crate::exit::{CliError, Code};
use crate::service::{file_error, run};

/// The location of dpkg's database, and of the files that dpkg installs.
#[derive(Debug, Clone)]
pub(super) struct Location {
    database: PathBuf,
    root: PathBuf,
}

impl Location {
    pub(super) fn of_host() -> Self {
        let chosen = std::env::var_os("DPKG_ADMINDIR").filter(|path| !path.is_empty());
        Self { database: chosen.map_or_else(|| DATABASE.into(), PathBuf::from), root: "/".into() }
    }
}

/// Exclusive use of dpkg's database.
#[derive(Debug)]
pub(super) struct Dpkg {
    location: Location,
    _frontend_lock: File,
}

/// Why a package was not installed.
#[derive(Debug)]
pub(super) enum InstallError {
    /// The installed package is exactly as it was.
    Unchanged(CliError),
    /// dpkg may have replaced files, or left the package unconfigured.
    Incomplete(CliError),
}

impl Dpkg {
    /// Waits until no other package manager runs. `on_wait` is called once if one does.
    pub(super) async fn lock(
        location: Location,
        timeout: Duration,
        on_wait: impl FnOnce(),
    ) -> Result<Self, CliError> {
        let started = Instant::now();
        let mut on_wait = Some(on_wait);
        loop {
            // A dpkg whose frontend has died holds only the second lock. That lock is released again here, because the
            // dpkg of this command takes it.
            if let Some(frontend_lock) = try_lock(&location.database.join("lock-frontend"))?
                && try_lock(&location.database.join("lock"))?.is_some()
            {
                return Ok(Self { location, _frontend_lock: frontend_lock });
            }
            if started.elapsed() >= timeout {
                let message = format!("another package manager still holds dpkg's lock after {timeout:?}");
                let hint = "nothing was changed; repeat the command later, or wait longer with --timeout";
                return Err(CliError::new(Code::Timeout, message).with_hint(hint));
            }
            if let Some(on_wait) = on_wait.take() {
                on_wait();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Installs a package, and keeps a configuration file that was edited.
    pub(super) fn install(&self, file: &Path) -> Result<(), InstallError> {
        let before = self.installed();
        let mut dpkg = self.command("dpkg");
        // dpkg runs the maintainer scripts in a chroot if it is given this option.
        if self.location.root != Path::new("/") {
            dpkg.arg("--instdir").arg(&self.location.root);
        }
        dpkg.args(["--force-confold,downgrade", "--install"]).arg(file);
        match run(&mut dpkg) {
            Ok(_) => Ok(()),
            // dpkg refused to start, or it restored the old files itself after it failed to unpack the new ones.
            Err(error) if before.is_some() && self.installed() == before => {
                Err(InstallError::Unchanged(error))
            }
            Err(error) => Err(InstallError::Incomplete(error)),
        }
    }

    /// Identifies what is installed, or returns `None` if that cannot be determined.
    fn installed(&self) -> Option<Installed> {
        let mut query = self.command("dpkg-query");
        let status = run(query.args(["--show", "--showformat=${Version} ${Status}", NAME])).ok()?;
        let inode = |program: &str| {
            let path = self.location.root.join(program.trim_start_matches('/'));
            path.metadata().ok().map(|found| found.ino())
        };
        Some(Installed { status, program_inodes: PROGRAMS.map(inode) })
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("PATH", PATH).env("DPKG_FRONTEND_LOCKED", "1");
        command.arg("--admindir").arg(&self.location.database);
        command
    }
}

#[derive(PartialEq, Eq)]
struct Installed {
    status: String,
    /// Different packages can have the same version, so the files are compared too.
    program_inodes: [Option<u64>; 3],
}

/// Takes a record lock on the whole file, as dpkg does. Returns `None` if another process has one.
fn try_lock(path: &Path) -> Result<Option<File>, CliError> {
    let opened = OpenOptions::new().write(true).create(true).truncate(false).mode(0o640).open(path);
    let file = opened.map_err(file_error(path))?;
    match fcntl(&file, FcntlArg::F_SETLK(&WHOLE_FILE)) {
        Ok(_) => Ok(Some(file)),
        Err(Errno::EACCES | Errno::EAGAIN) => Ok(None),
        Err(errno) => Err(file_error(path)(errno.into())),
    }
}

const WHOLE_FILE: libc::flock = libc::flock {
    l_type: libc::F_WRLCK as i16,
    l_whence: libc::SEEK_SET as i16,
    l_start: 0,
    l_len: 0,
    l_pid: 0,
};
const DATABASE: &str = "/var/lib/dpkg";
/// dpkg refuses to run unless it finds `ldconfig` and `start-stop-daemon`. After a plain `su`, and under cron, root's
/// own `PATH` lacks their directories.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use std::fs;

    use dwcp_testkit::{Need, require};

    use super::*;
    use crate::upgrade::package::tests::build;

    /// An empty database and root below `directory`.
    fn private_location(directory: &Path) -> Location {
        let root = directory.join("root");
        let database = root.join("database");
        for name in ["info", "updates"] {
            fs::create_dir_all(database.join(name)).unwrap();
        }
        fs::write(database.join("status"), "").unwrap();
        Location { database, root }
    }

    /// Locks a file as another process would. A lock on the open file description conflicts with this process's record
    /// locks too.
    fn hold(path: &Path) -> Option<File> {
        let file = File::create(path).unwrap();
        fcntl(&file, FcntlArg::F_OFD_SETLK(&WHOLE_FILE)).ok().map(|_| file)
    }

    #[tokio::test]
    async fn the_command_waits_for_either_lock_and_then_excludes_other_frontends() {
        let directory = tempfile::tempdir().unwrap();
        let location = private_location(directory.path());
        for name in ["lock-frontend", "lock"] {
            let other = hold(&location.database.join(name)).unwrap();
            let refusal = Dpkg::lock(location.clone(), Duration::ZERO, || ()).await.unwrap_err();
            assert_eq!(refusal.code, Code::Timeout, "{name}");
            let _dpkg = Dpkg::lock(location.clone(), Duration::from_secs(120), || drop(other)).await.unwrap();
            assert!(hold(&location.database.join("lock-frontend")).is_none(), "{name}");
        }
    }

    #[tokio::test]
    async fn a_failed_installation_reports_whether_it_changed_anything() {
        if !require(&[Need::Owners, Need::Program("dpkg")]) {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let package = |fields: &str| {
            build(directory.path(), &format!("Package: dwcp\nArchitecture: all\n{fields}"), &PROGRAMS)
        };
        let dpkg = Dpkg::lock(private_location(directory.path()), Duration::ZERO, || ()).await.unwrap();
        // The second installation is a rollback from a development build.
        for version in ["0.3.0~dev+git20260102030405.7.0123456789ab", "0.1.0"] {
            dpkg.install(&package(&format!("Version: {version}"))).unwrap();
            assert_eq!(dpkg.installed().unwrap().status, format!("{version} install ok installed"));
        }
        // dpkg checks Pre-Depends before it unpacks a package, and Depends afterwards.
        let refused = dpkg.install(&package("Version: 0.1.0\nPre-Depends: absent"));
        assert!(matches!(refused, Err(InstallError::Unchanged(_))), "{refused:?}");
        for _ in 0..2 {
            // The second time, the version and the status are the same as before, and only the files differ.
            let unpacked = dpkg.install(&package("Version: 0.1.0\nDepends: absent"));
            assert!(matches!(unpacked, Err(InstallError::Incomplete(_))), "{unpacked:?}");
        }
    }
}
