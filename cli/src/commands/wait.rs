//! `dwcp wait`: returns when the node is ready, started, drained or stopped. Units and scripts call it instead of
//! sleeping.
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dwcp_api::client::ClientError;
use dwcp_api::{ComponentState, HealthStatus};
use dwcp_sys::exit_lock;
use dwcp_sys::fd_passing::peer_credentials;
use serde_json::json;
use tokio::time::Instant;

use crate::arguments::WaitFor;
use crate::context::Context;
use crate::endpoint::is_served;
use crate::exit::{CliError, Code};
use crate::output;

pub(super) async fn run(context: &Context, wanted: WaitFor) -> Result<Code, CliError> {
    let begun = Instant::now();
    let until = begun + context.return_timeout();
    loop {
        let obstacle = match wanted {
            WaitFor::Ready => not_ready(context).await?,
            WaitFor::Started => not_started(context).await?,
            WaitFor::Drained => not_drained(context).await?,
            WaitFor::Stopped => not_stopped(context),
        };
        let Some(obstacle) = obstacle else {
            if context.json {
                let (state, seconds) = (wanted.word(), begun.elapsed().as_secs_f64());
                output::json(&json!({"schema": "dwcp.wait/1", "state": state, "seconds": seconds}))?;
            }
            return Ok(Code::Ok);
        };
        if Instant::now() >= until {
            let seconds = context.return_timeout().as_secs_f64();
            let word = wanted.word();
            return Err(CliError::new(Code::Timeout, format!("not {word} within {seconds} s: {obstacle}"))
                .with_hint("wait longer with --timeout, or see `dwcp doctor`"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Why the node is not ready, if it is not. An unreachable daemon may still be starting.
async fn not_ready(context: &Context) -> Result<Option<String>, CliError> {
    match context.client()?.ready().await {
        Ok(ready) if ready.ready => Ok(None),
        Ok(ready) => Ok(Some(ready.reasons.join("; "))),
        Err(error) => transient(error).map(Some),
    }
}

/// A node that the operator has disabled or drained is never ready, although it has started correctly.
async fn not_started(context: &Context) -> Result<Option<String>, CliError> {
    let health = match context.client()?.health().await {
        Ok(health) => health,
        Err(error) => return transient(error).map(Some),
    };
    let has_transport =
        matches!(health.components.transport, ComponentState::Healthy | ComponentState::Degraded);
    if has_transport && health.status != HealthStatus::Unhealthy {
        return Ok(None);
    }
    // Readiness names the obstacle. A node can also be ready although a component that transfers do not need has failed.
    not_ready(context).await
}

async fn not_drained(context: &Context) -> Result<Option<String>, CliError> {
    let status = context.client()?.drain_status().await?;
    if status.drained {
        return Ok(None);
    }
    if !status.draining {
        return Err(CliError::new(Code::Refused, "the node is not draining")
            .with_hint("start draining with `dwcp shutdown --drain`"));
    }
    Ok(Some(format!("still in progress: {}", super::drain::under_way(&status))))
}

fn not_stopped(context: &Context) -> Option<String> {
    context.sockets().into_iter().find_map(|socket| {
        if is_served(&socket) {
            (!is_restarted(&socket)).then(|| format!("a process still listens at {}", socket.display()))
        } else {
            exit_lock::is_held(&socket).then(|| format!("the owner of {} is still exiting", socket.display()))
        }
    })
}

/// Whether the socket's owner started after this command. `systemctl restart` restarts each daemon as soon as it exits,
/// while this command is still waiting.
fn is_restarted(socket: &Path) -> bool {
    let owner = UnixStream::connect(socket).and_then(|stream| peer_credentials(stream.as_fd()));
    let theirs = owner.ok().and_then(|owner| begun(&owner.pid().to_string()));
    theirs.zip(begun("self")).is_some_and(|(theirs, ours)| theirs > ours)
}

/// The start time of a process, in ticks since boot (proc_pid_stat(5), field 22).
fn begun(process: &str) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(19)?.parse().ok()
}

/// Converts errors that are transient during startup to text. Any other error ends the wait.
fn transient(error: ClientError) -> Result<String, CliError> {
    match &error {
        ClientError::Unreachable { .. } | ClientError::Timeout { .. } | ClientError::Lost(_) => {
            Ok(error.to_string())
        }
        _ => Err(error.into()),
    }
}

const PAUSE: Duration = Duration::from_millis(100);
