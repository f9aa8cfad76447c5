//! Holds `dwcp vm` before a chosen call of `virsh`, on either host, while the test acts.
use std::fs;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use dwcp_testkit::Wait;

use super::{BERLIN, PARIS, Sites};

pub(super) struct Traps<'a> {
    sites: &'a Sites,
    directory: PathBuf,
}

/// The call of this number, from 1, among those whose arguments contain the text.
pub(super) type Trap<'a> = (&'a str, u64);

impl<'a> Traps<'a> {
    /// Puts a script in the place of `virsh`.
    pub(super) fn install(sites: &'a Sites) -> Self {
        let directory = sites.directory.path().join("traps");
        fs::create_dir(&directory).unwrap();
        let script = format!("#!/bin/sh\ncd '{}'\n{SCRIPT}", directory.display());
        for host in [PARIS, BERLIN].map(|index| sites.host(index)) {
            fs::write(host.path("/var/lib/home/virsh"), &script).unwrap();
            let cover = "cp /usr/bin/virsh /var/lib/virsh; chmod +x /var/lib/home/virsh; mount --bind /var/lib/home/virsh /usr/bin/virsh";
            host.run(&["sh", "-ec", cover]).unwrap();
        }
        Self { sites, directory }
    }

    /// Runs `dwcp vm`, and calls `act` with the index of each trap that the command reaches.
    pub(super) fn run(
        &self,
        host: usize,
        words: &[&str],
        traps: &[Trap<'_>],
        mut act: impl FnMut(usize),
    ) -> Output {
        let [calls, armed, caught] = ["calls", "armed", "caught"].map(|name| self.directory.join(name));
        let arm = |index: usize| match traps.get(index) {
            Some((text, number)) => fs::write(&armed, format!("{number} {text}\n")).unwrap(),
            None => drop(fs::remove_file(&armed)),
        };
        fs::write(calls, "").unwrap();
        arm(0);
        let mut command =
            self.sites.host(host).command(&[&["dwcp", "vm"], words, &["--progress=none"]].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        for index in 0.. {
            let has_stopped = || caught.exists() || child.try_wait().unwrap().is_some();
            Wait::up_to(Duration::from_secs(300)).until("the command reaches a trap or ends", has_stopped);
            if !caught.exists() {
                break;
            }
            act(index);
            arm(index + 1);
            fs::remove_file(&caught).unwrap();
        }
        arm(traps.len());
        child.wait_with_output().unwrap()
    }

    /// The calls of the latest command.
    pub(super) fn calls(&self) -> u64 {
        fs::read_to_string(self.directory.join("calls")).unwrap().lines().count() as u64
    }
}

/// Only DWCP passes `--connect`. A command that acts while another is held, such as `dwcp vm list`, is not counted.
const SCRIPT: &str = r#"
if [ "$1" = --connect ] && [ ! -e caught ]; then
    echo "$*" >> calls
    if read -r number text < armed && [ "$(grep -cF -e "$text" calls)" -ge "$number" ] && mv armed caught; then
        while [ -e caught ]; do sleep 0.02; done
    fi 2> /dev/null
fi
exec /var/lib/virsh "$@"
"#;
