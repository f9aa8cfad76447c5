//! A process that cleans up after this one, even if this one is killed. It is a shell that waits for the end of a pipe.
use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::os::fd::AsFd as _;
use std::process::{Child, Stdio};

use super::virsh::Programs;
use crate::Problem;

/// A running shell. Dropping this value closes its standard input, and waits for it.
pub(super) struct Companion {
    child: Child,
    errors: File,
}

impl Companion {
    /// Runs `script` when this value or this process has gone. The shell holds the guest's lock until then.
    pub(super) fn afterwards(programs: &Programs, script: &str, arguments: &[&str]) -> Result<Self, Problem> {
        Self::spawn(programs, &format!("read -r _; {script}"), arguments)
    }

    /// Runs a program, and sends it SIGTERM when this value or this process has gone.
    pub(super) fn server(programs: &Programs, words: &[&str]) -> Result<Self, Problem> {
        // `qemu-nbd` forgets a signal that arrives while it opens its image, so the signal is repeated.
        let stop = "n=0; while [ $((n += 1)) -le 600 ] && kill $$; do sleep 0.1; done";
        Self::spawn(programs, &format!(r#"exec 3<&0; {{ read -r _ <&3; {stop}; }} 9>&- & exec "$@""#), words)
    }

    fn spawn(programs: &Programs, script: &str, arguments: &[&str]) -> Result<Self, Problem> {
        let mut command = programs.command("sh")?;
        command.args(["-c", &format!("exec 9>&1 > /dev/null; {script}"), "sh"]).args(arguments);
        command.stdin(Stdio::piped()).stdout(programs.lock()?);
        let mut spawn = || {
            let errors = tempfile::tempfile()?;
            io::Result::Ok(Self { child: command.stderr(errors.try_clone()?).spawn()?, errors })
        };
        spawn().map_err(Problem::at("run", "sh"))
    }

    /// The shell also waits for any program that inherits this descriptor.
    pub(super) fn lifeline(&self) -> Result<Stdio, Problem> {
        let pipe = self.child.stdin.as_ref().expect("the pipe is open until the drop");
        pipe.as_fd().try_clone_to_owned().map(Stdio::from).map_err(Problem::at("run", "sh"))
    }

    /// The last words of a server that has exited.
    pub(super) fn failure(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        let mut text = String::new();
        // The status is the explanation if the messages cannot be read.
        drop(self.errors.rewind().and_then(|()| self.errors.read_to_string(&mut text)));
        Some(text.lines().next().map_or_else(|| status.to_string(), str::to_owned))
    }
}

impl Drop for Companion {
    fn drop(&mut self) {
        // `wait` closes the pipe first. The next command repeats whatever the shell has failed to do.
        drop(self.child.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_forgets_the_first_signal_is_stopped_too() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path().join("state");
        let script = r#"trap 'trap - TERM' TERM; echo ready > "$0"; for n in $(seq 200); do sleep 0.1; done; echo old > "$0""#;
        let server = Companion::server(&Programs::default(), &["sh", "-c", script, state.to_str().unwrap()]);
        dwcp_testkit::until("the server is ready", || state.exists());
        drop(server.unwrap());
        assert_eq!(std::fs::read_to_string(state).unwrap(), "ready\n");
    }
}
