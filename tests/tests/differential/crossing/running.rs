//! A command that runs in its own process group, and that a test can stop at a [`Moment`] and kill.
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};
use std::thread::JoinHandle;

use dwcp_testkit::process::{self, Signal};
use dwcp_testkit::{OutputInTime as _, until};
use dwcp_transfersim::Rng;
use nix::sys::signal::killpg;
use nix::unistd::Pid;

use super::moment::{Moment, Operations};
use super::peers::{Peers, restart};

pub(crate) struct Running<'a> {
    pid: u32,
    output: JoinHandle<Output>,
    /// The nodes that carry the command's transfer.
    peers: Option<&'a Peers>,
    /// The command and its descendants at the latest stop.
    family: Vec<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    /// The command's process group.
    Command(Signal),
    /// The node that has accepted the command, or else the command's own process.
    NearEnd,
    /// The peer's dataplane, or else the command's last descendant.
    FarEnd,
}

impl<'a> Running<'a> {
    pub(crate) fn start(command: &mut Command, peers: Option<&'a Peers>) -> Self {
        let child = command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Self {
            pid: child.id(),
            output: std::thread::spawn(|| child.output_in_time()),
            peers,
            family: Vec::new(),
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.output.is_finished()
    }

    /// Whether the command has ended, or its transfer waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_finished() || self.peers.is_some_and(Peers::are_waiting)
    }

    /// Runs `action` while all programs are stopped at the moment. Does nothing if the command ends before it.
    pub(crate) fn interrupt(
        &mut self,
        operations: &mut Operations,
        moment: Moment,
        action: impl FnOnce(&Self),
    ) {
        let dataplanes = Vec::from_iter(
            self.peers.iter().flat_map(|peers| [peers.near.dataplane(), peers.far.dataplane()]),
        );
        let stop_at_moment = || {
            // Without this priority, the programs only get a few steps further.
            drop(dwcp_sys::process::run_before_others());
            let has_come = operations.wait_for(moment, || self.is_idle());
            // A transfer that waits gets the fault between two attempts.
            (has_come || !self.is_finished()) && self.signal_all(&dataplanes, Signal::SIGSTOP)
        };
        if std::thread::scope(|scope| scope.spawn(stop_at_moment).join().unwrap()) {
            self.family = process::family(self.pid);
            action(self);
        }
        self.signal_all(&dataplanes, Signal::SIGCONT);
    }

    /// This is an action for [`Self::interrupt`]. A victim that has just exited is no error.
    pub(crate) fn kill(&self, victim: Victim) {
        match (victim, self.peers) {
            (Victim::Command(signal), _) => {
                self.signal_all(&[], signal);
            }
            (Victim::NearEnd, Some(peers)) => restart(&peers.near),
            (Victim::FarEnd, Some(peers)) => peers.far.signal("dwcp-dataplane", Signal::SIGKILL),
            (Victim::NearEnd, None) => drop(process::send(self.pid, Signal::SIGKILL)),
            (Victim::FarEnd, None) => drop(process::send(*self.family.last().unwrap(), Signal::SIGKILL)),
        }
    }

    /// Waits until the command and its descendants have exited.
    pub(crate) fn finish(self) -> Output {
        let output = self.output.join().unwrap();
        until("the far end has exited", || !self.family.iter().any(|&pid| process::is_running(pid)));
        output
    }

    /// Returns whether the command's process group still exists.
    fn signal_all(&self, dataplanes: &[u32], signal: Signal) -> bool {
        // A fault may have killed a dataplane.
        dataplanes.iter().for_each(|&pid| drop(process::send(pid, signal)));
        killpg(Pid::from_raw(self.pid.cast_signed()), signal).is_ok()
    }
}

impl Victim {
    pub(crate) fn generate(rng: &mut Rng) -> Self {
        rng.pick(&[
            Self::Command(Signal::SIGKILL),
            Self::Command(Signal::SIGINT),
            Self::NearEnd,
            Self::FarEnd,
        ])
    }
}
