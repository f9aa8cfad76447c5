//! One login to the destination: a pair of temporary nodes, with transfers for the disks and tunnels for libvirt.
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::client::TransferEvent;
use dwcp_api::{CauseKind, Direction, PathText, Transfer, TransferState};
use dwcp_rsync::{Plan, ResolvedOptions, RoutePlan, SshPlan};
use dwcp_vm::Problem;
use dwcp_vm::decide::{Input, View};
use dwcp_vm::libvirt::{Directory, Export, Host, Request, Sockets};
use dwcp_vm::record::Login;

use super::export::Frozen;
use super::{error_of, problem_of};
use crate::arguments::Command;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::sync::far_program;
use crate::sync_node::{Access, Pair};

/// The other host, and the options of the transfers to it.
pub(super) struct Destination {
    pub(super) login: Login,
    ssh: SshPlan,
    options: ResolvedOptions,
}

/// Where the far end's program comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Installed,
    /// It is copied there first.
    Install,
}

/// Why a step with the far host has not succeeded.
pub(super) enum Setback {
    Failed(Problem),
    /// Another program has changed the guest.
    Changed,
    /// The connection must be closed.
    Lost(CliError),
}

/// Two running nodes. Dropping it closes the sockets, which ends a migration.
pub(super) struct Connection {
    pub(super) pair: Pair,
    pub(super) sockets: Sockets,
    /// The stages that the far node accepts.
    pub(super) writable: Vec<String>,
    host: String,
    options: ResolvedOptions,
    _directory: Directory,
}

impl Destination {
    /// The login is planned by `dwcp sync`'s own parser, so both commands reach a host in the same way. The
    /// host's name is taken from the operand.
    pub(super) async fn new(context: &Context, login: Login, program: Program) -> Result<Self, CliError> {
        let host = &login.operand;
        let invalid = || {
            CliError::usage(format!("'{}' is not a host", plain(host)))
                .with_hint("write [USER@]HOST, and map paths with --map")
        };
        // Stage files are written in place, so that any later pass continues from what has arrived.
        let fixed =
            ["dwcp", "sync", "--route=ssh", "--inplace", "--sparse", "--ignore-times", "--copy-devices"];
        let mut words = Vec::from(fixed.map(OsString::from));
        for (option, value) in [("--rsh=", &login.rsh), ("--dwcp-path=", &login.dwcp_path)] {
            words.extend(value.iter().map(|value| format!("{option}{value}").into()));
        }
        words.extend((program == Program::Install).then(|| "--install-remote".into()));
        words.extend(["--".into(), "/".into(), format!("{}:/", operand(host).ok_or_else(invalid)?).into()]);
        let Command::Sync(arguments) = crate::usage::parse(&words)?.command else { return Err(invalid()) };
        let Plan::Transfer(plan) = arguments.into_plan(context.rsync_verbosity(), context).await? else {
            return Err(invalid());
        };
        let RoutePlan::Ssh(mut ssh) = plan.job.route else { return Err(invalid()) };
        ssh.has_fallback = false;
        let login = Login { host: plain(&ssh.host.name.to_string_lossy()), ..login };
        Ok(Self { login, ssh, options: plan.job.resolved })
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
            write: writable.iter().cloned().chain([sockets.probe_file()]).map(OsString::from).collect(),
            sockets: sockets.paths().into(),
            heartbeat: Some(HEARTBEAT_INTERVAL),
            ..Access::default()
        };
        Ok(Connection {
            pair: self.start(context, &access).await?,
            sockets,
            writable,
            host: self.login.host.clone(),
            options: self.options.clone(),
            _directory: directory,
        })
    }

    /// Logs in, and reads the far host's record of a guest.
    pub(super) async fn record(&self, context: &Context, guest: &str) -> Result<View, CliError> {
        let pair = self.start(context, &Access::default()).await?;
        let response = pair.ask(Request::Record(guest.to_owned())).await;
        pair.close().await;
        response?.map_err(error_of)
    }

    async fn start(&self, context: &Context, access: &Access) -> Result<Pair, CliError> {
        far_program::start(context, &self.ssh, &Access { needs_guests: true, ..access.clone() }).await
    }
}

impl Setback {
    /// The connection is given up for a reason of this host's.
    pub(super) fn interrupted(message: &str) -> Self {
        Self::Lost(CliError::new(Code::Interrupted, message))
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

    /// Completes if the far end has been silent for longer than a paused guest should wait.
    pub(super) async fn silence(&self) -> Setback {
        self.pair.silence(SILENCE_MAX).await;
        let message = format!("{} has not answered for {} s", self.host, SILENCE_MAX.as_secs());
        Setback::Lost(CliError::new(Code::Unreachable, message))
    }

    /// Sends one file or device, or else the export of that name, and returns the finished transfer.
    pub(super) async fn send(
        &self,
        source: &str,
        export: Option<Export>,
        destination: &str,
        mut on_progress: impl FnMut(&Transfer),
    ) -> Result<Box<Transfer>, Setback> {
        let failed = |reason: &dyn std::fmt::Display| {
            Setback::Failed(Problem::failure(format!("cannot send {source} to {}: {reason}", self.host)))
        };
        // The paths of volumes are symbolic links.
        let real = std::fs::canonicalize(source).map_err(|error| failed(&error))?;
        let path = |bytes: &[u8]| PathText::new(bytes).map_err(|error| failed(&error));
        let real = real.as_os_str().as_encoded_bytes();
        if let Some(export) = export {
            self.pair.providers().insert(real, Arc::new(Frozen::new(export)));
        }
        let sources = vec![path(real)?];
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
        self.pair.providers().remove(real);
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
            Setback::Changed => Self::Changed,
            Setback::Lost(error) => Self::Lost(problem_of(error)),
        }
    }
}

const SILENCE_MAX: Duration = Duration::from_secs(5);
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
