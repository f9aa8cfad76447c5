//! One login to the destination: a pair of temporary nodes, with transfers for the disks and tunnels for libvirt.
use std::ffi::OsString;
use std::time::Duration;

use dwcp_api::client::TransferEvent;
use dwcp_api::{CauseKind, Direction, PathText, Transfer, TransferState};
use dwcp_rsync::{Plan, ResolvedOptions, RoutePlan, SshPlan};
use dwcp_vm::Problem;
use dwcp_vm::decide::{Input, View};
use dwcp_vm::libvirt::{Directory, Host, PROTOCOL, Request, Sockets};

use super::{error_of, problem_of};
use crate::arguments::{Command, VmOptions};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::sync::far_program;
use crate::sync_node::{Access, Pair};

/// The other host, and the options of the transfers to it.
pub(super) struct Destination {
    /// Its name in messages and records.
    pub(super) name: String,
    ssh: SshPlan,
    options: ResolvedOptions,
}

/// Why a step with the far host has not succeeded.
pub(super) enum Setback {
    Failed(Problem),
    /// The connection must be closed.
    Lost(CliError),
}

/// Two running nodes. Dropping it closes the sockets, which ends a migration.
pub(super) struct Connection {
    pub(super) pair: Pair,
    pub(super) sockets: Sockets,
    host: String,
    options: ResolvedOptions,
    _directory: Directory,
}

impl Destination {
    /// The login is planned by `dwcp sync`'s own parser, so both commands reach a host in the same way.
    pub(super) async fn new(context: &Context, host: &str, options: &VmOptions) -> Result<Self, CliError> {
        let invalid = || {
            CliError::usage(format!("'{}' is not a host", plain(host)))
                .with_hint("write [USER@]HOST, and map paths with --map")
        };
        // Stage files are written in place, so that any later pass continues from what has arrived.
        let fixed =
            ["dwcp", "sync", "--route=ssh", "--inplace", "--sparse", "--ignore-times", "--copy-devices"];
        let mut words = Vec::from(fixed.map(OsString::from));
        for (option, value) in [("--rsh=", &options.rsh), ("--dwcp-path=", &options.dwcp_path)] {
            words.extend(value.iter().map(|value| OsString::from_iter([option.as_ref(), value.as_os_str()])));
        }
        words.extend(options.install_remote.then(|| "--install-remote".into()));
        words.extend(["--".into(), "/".into(), format!("{}:/", operand(host).ok_or_else(invalid)?).into()]);
        let Command::Sync(arguments) = crate::usage::parse(&words)?.command else { return Err(invalid()) };
        let Plan::Transfer(plan) = arguments.into_plan(context.rsync_verbosity(), context).await? else {
            return Err(invalid());
        };
        let RoutePlan::Ssh(mut ssh) = plan.job.route else { return Err(invalid()) };
        ssh.has_fallback = false;
        Ok(Self { name: plain(&ssh.host.name.to_string_lossy()), ssh, options: plan.job.resolved })
    }

    /// Logs in. The far node accepts the `writable` files and the probe, and no others.
    pub(super) async fn connect(
        &self,
        context: &Context,
        host: &Host,
        guest: &str,
        writable: Vec<String>,
    ) -> Result<Connection, CliError> {
        let sockets = Sockets::new(guest);
        let directory = sockets.create(host).map_err(error_of)?;
        let access = Access {
            write: writable.into_iter().chain([sockets.probe_file()]).map(OsString::from).collect(),
            sockets: sockets.paths().into(),
            heartbeat: Some(HEARTBEAT_INTERVAL),
            ..Access::default()
        };
        let pair = far_program::start(context, &self.ssh, &access).await?;
        if pair.guest_protocol() != Some(PROTOCOL) {
            return Err(CliError::new(
                Code::Refused,
                format!("the far end on {} does not serve `dwcp vm`", self.name),
            )
            .with_hint("install this version of dwcp there, and use a key without `--restrict`"));
        }
        Ok(Connection {
            pair,
            sockets,
            host: self.name.clone(),
            options: self.options.clone(),
            _directory: directory,
        })
    }
}

/// The host as an operand of `dwcp sync` needs it. A final colon is a habit from there.
fn operand(typed: &str) -> Option<String> {
    let (user, host) = typed.split_at(typed.rfind('@').map_or(0, |at| at + 1));
    if host.parse::<std::net::Ipv6Addr>().is_ok() {
        return Some(format!("{user}[{host}]"));
    }
    let host = host.strip_suffix(':').unwrap_or(host);
    let is_valid = !host.is_empty() && !typed.contains('/') && (host.ends_with(']') || !host.contains(':'));
    is_valid.then(|| format!("{user}{host}"))
}

impl Connection {
    pub(super) async fn ask(&self, request: Request) -> Result<View, Setback> {
        let response = self.pair.ask(request).await.map_err(Setback::Lost)?;
        response.map_err(|problem| {
            Setback::Failed(Problem { message: format!("{}: {}", self.host, problem.message), ..problem })
        })
    }

    /// Sends one file or device, and returns the finished transfer.
    pub(super) async fn send(
        &self,
        source: &str,
        destination: &str,
        mut on_progress: impl FnMut(&Transfer),
    ) -> Result<Box<Transfer>, Setback> {
        let failed = |reason: &dyn std::fmt::Display| {
            Setback::Failed(Problem::failure(format!("cannot send {source} to {}: {reason}", self.host)))
        };
        // The paths of volumes are symbolic links.
        let real = std::fs::canonicalize(source).map_err(|error| failed(&error))?;
        let path = |bytes: &[u8]| PathText::new(bytes).map_err(|error| failed(&error));
        let sources = vec![path(real.as_os_str().as_encoded_bytes())?];
        let request = self.options.clone().request(
            Direction::Send,
            self.pair.peer().to_owned(),
            sources,
            path(destination.as_bytes())?,
        );
        let request = request.map_err(|error| failed(&error.message))?;
        let (_, mut reports) = self.pair.start_transfer(&request).await.map_err(Setback::Lost)?;
        let transfer = loop {
            match reports.recv().await {
                Some(Ok(Some(TransferEvent::Progress(transfer)))) => on_progress(&transfer),
                Some(Ok(Some(TransferEvent::Finished(transfer)))) => break transfer,
                _ => return Err(Setback::Lost(self.pair.lost().await)),
            }
        };
        on_progress(&transfer);
        let reason = transfer
            .failures
            .first()
            .map(|failure| failure.error.clone())
            .or(transfer.error.clone())
            .unwrap_or_default();
        match transfer.state {
            TransferState::Done => Ok(transfer),
            _ if transfer.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::Unreachable) => {
                Err(Setback::Lost(CliError::new(Code::Unreachable, plain(&reason))))
            }
            _ => Err(failed(&reason)),
        }
    }
}

impl From<Setback> for Input {
    fn from(setback: Setback) -> Self {
        match setback {
            Setback::Failed(problem) => Self::Failed(problem),
            Setback::Lost(error) => Self::Lost(problem_of(error)),
        }
    }
}

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_may_be_spelled_as_for_ssh_or_for_sync() {
        for (typed, expected) in
            [("a@b", "a@b"), ("b:", "b"), ("a@::1", "a@[::1]"), ("[::1]:", "[::1]"), ("a@b@c", "a@b@c")]
        {
            assert_eq!(operand(typed).as_deref(), Some(expected));
        }
        for typed in ["", "a@", "b:/srv", "b:22", "qemu+ssh://b/system"] {
            assert_eq!(operand(typed), None, "{typed}");
        }
    }
}
