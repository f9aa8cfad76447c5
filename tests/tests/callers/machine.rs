//! The machine of one run: private mounts and network, an unprivileged user, and one of the two programs as `rsync`.
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use dwcp_testkit::mount::enter_private_namespace;
use dwcp_testkit::{Need, OutputInTime as _, dwcp, require};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::User;

/// Commands run in [`HOME`]. It has the file systems `source`, `source/mounted` and `backup`.
pub(crate) struct Machine {
    user: User,
}

/// What a backup program tells its user about a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) status: String,
}

/// The outcomes of the runs that cannot succeed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failures {
    pub(crate) unreadable_file: Outcome,
    pub(crate) full_disk: Outcome,
}

/// Runs a scenario with each program, and requires the same outcomes.
pub(crate) fn compare_with_rsync(scenario: fn(&Machine) -> Failures) {
    if std::env::var_os("DWCP_TEST_CALLERS").is_none() {
        return println!("skipped: it needs root and the backup programs; run `cargo xtask test --callers`");
    }
    if !require(&[Need::Mounts, Need::OtherUsers]) {
        return;
    }
    let [expected, found] = ["/usr/bin/rsync", "dwcp"].map(|program| {
        println!("with {program}:");
        // The namespaces belong to the thread, and end with it.
        std::thread::spawn(move || scenario(&Machine::new(program))).join().unwrap()
    });
    println!("{expected:?}");
    assert_eq!(found, expected);
}

impl Machine {
    fn new(program: &str) -> Self {
        enter_private_namespace().unwrap();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        // The new /run also hides the sockets of the host's services. The user may be unable to enter the build directory.
        as_root(&format!(
            "mount -t tmpfs -o mode=755 none /run; ip link set lo up
             mkdir -p {HOME}/bin; cd {HOME}; touch bin/dwcp; mount --bind '{}' bin/dwcp; ln -s {program} bin/rsync
             for disk in source source/mounted backup; do
                 mkdir $disk; mount -t tmpfs -o mode=755,size=1g none $disk; chown {USER}: $disk
             done
             chown {USER}: .",
            dwcp().get_program().display()
        ));
        Self { user: User::from_name(USER).unwrap().unwrap() }
    }

    pub(crate) fn command(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-exc", script]).current_dir(HOME).stdin(Stdio::null());
        command.uid(self.user.uid.as_raw()).gid(self.user.gid.as_raw()).env_clear();
        command.envs([("HOME", HOME), ("USER", USER), ("LANG", "C.UTF-8"), ("DWCP_RSYNC_FALLBACK", "0")]);
        command.env("PATH", format!("{HOME}/bin:/usr/bin:/bin"));
        command
    }

    /// Runs a script that must succeed, and returns its standard output.
    pub(crate) fn must(&self, script: &str) -> String {
        let output = self.command(script).output_in_time();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
        text.trim().to_owned()
    }

    /// Runs a backup with its output in the file `output`, and then the script that prints its `status`.
    pub(crate) fn outcome(&self, backup: &str, status: &str) -> Outcome {
        let code = self.command(&format!("{backup} > output 2>&1")).output_in_time().status.code().unwrap();
        println!("{}", self.must("tail -n 12 output"));
        Outcome { code, status: self.must(status) }
    }

    /// Creates small and large files, unusual names, a link and an empty directory in `source`.
    pub(crate) fn fill_source(&self) {
        self.must(
            "cd source; mkdir -p a/b/c 'with space' empty
             for directory in . a a/b a/b/c 'with space'; do
                 for number in $(seq 20); do seq $((number * 99)) > \"$directory/f$number\"; done
             done
             head -c 3M /dev/urandom > a/large; echo x > é; ln -s a/f1 link; chmod 750 a/b a/f2
             find . -exec touch -h -d 2020-01-01 {} +",
        );
    }

    /// Requires that a directory has the content, types, modes and file times of `source`.
    pub(crate) fn assert_restored(&self, directory: &str) {
        self.must(&format!("diff -r --no-dereference source {directory}"));
        let list = "find . -type f -printf '%p %m %Ts\\n' -o -printf '%p %m %y\\n' | sort";
        assert_eq!(self.must(&format!("cd {directory}; {list}")), self.must(&format!("cd source; {list}")));
    }

    /// Runs a backup of `source` with an unreadable file, and then with a file that does not fit.
    pub(crate) fn failures(&self, backup: impl Fn() -> Outcome) -> Failures {
        self.must("echo new > source/a/new; echo secret > source/a/secret; chmod 0 source/a/secret");
        let unreadable_file = backup();
        self.must("rm -f source/a/secret; head -c 20M /dev/urandom > source/a/huge");
        shrink_backup_disk();
        Failures { unreadable_file, full_disk: backup() }
    }
}

/// Leaves 4 MiB free in `backup`.
pub(crate) fn shrink_backup_disk() {
    as_root(&format!(
        "cd {HOME}; mount -o remount,size=$(($(df -k --output=used backup | tail -1) + 4096))k backup"
    ));
}

pub(crate) fn write(name: &str, text: &str) {
    fs::write(Path::new(HOME).join(name), text).unwrap();
}

fn as_root(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output_in_time();
    assert!(output.status.success(), "{output:?}");
}

pub(crate) const HOME: &str = "/run/home";
/// This account has a login shell, and may read the database.
pub(crate) const USER: &str = "postgres";
