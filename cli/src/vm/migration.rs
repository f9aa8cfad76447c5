//! Runs libvirt's migration, shows its progress, and ends it if the link falls silent.
use std::convert::Infallible;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_vm::libvirt::migration::{self, Migration};
use dwcp_vm::libvirt::{Host, Request};
use nix::sys::signal::Signal;
use tokio::process::Command;

use super::connection::{Connection, Setback};
use super::progress::Progress;
use crate::exit::{CliError, Code};

/// Also returns when the source has paused the guest. After [`Setback::Lost`], the caller must call [`end`].
pub(super) async fn run(
    commands: Migration,
    connection: &Connection,
    progress: &Progress<'_>,
    cancelled: impl Future<Output = Setback>,
) -> (Result<(), Setback>, Option<Instant>) {
    let Migration { migrate, mut wait_for_pause, progress: query, documents: _documents } = commands;
    dwcp_sys::process::end_with_this_thread(&mut wait_for_pause, Signal::SIGKILL);
    let mut paused_at = None;
    let watch_pause = async {
        let status = Command::from(wait_for_pause)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .status()
            .await;
        paused_at = status.is_ok_and(|status| status.success()).then(Instant::now);
        std::future::pending::<Infallible>().await
    };
    let mut migrate = Command::from(migrate);
    let result = tokio::select! {
        output = migrate.output() => match output {
            // The migration outlives a client that is killed.
            Ok(output) if output.status.code().is_none() => {
                Err(Setback::Lost(CliError::new(Code::Interrupted, "virsh was killed")))
            }
            output => migration::result(output).map_err(Setback::Failed),
        },
        // Each write of the guest waits for the far host, so the guest must be freed long before the link times out.
        () = connection.pair.silence(SILENCE_MAX) => Err(silent()),
        error = connection.pair.lost() => Err(Setback::Lost(error)),
        setback = cancelled => Err(setback),
        never = watch_pause => match never {},
        never = show_progress(query.into(), progress) => match never {},
    };
    let result = match result {
        // libvirt also fails if the tunnels have gone, and that failure is worth another attempt.
        Err(Setback::Failed(problem)) => match probe(connection).await {
            Some(Err(lost @ Setback::Lost(_))) => Err(lost),
            Some(_) => Err(Setback::Failed(problem)),
            None => Err(silent()),
        },
        other => other,
    };
    (result, paused_at)
}

/// Ends a migration by closing its tunnels. libvirt or the procedure resumes the guest.
pub(super) async fn end(host: Arc<Host>, connection: Connection, may_be_up: bool) {
    let is_up = may_be_up && matches!(probe(&connection).await, Some(Ok(())));
    if !is_up {
        return connection.pair.close().await;
    }
    let mut pausing = tokio::task::spawn_blocking(move || migration::pause(&host));
    // If the link fails now, the guest's writes end only when the tunnels close.
    let is_paused = tokio::select! {
        _ = &mut pausing => true,
        _ = tokio::time::timeout(PAUSE_TIMEOUT, connection.pair.silence(SILENCE_MAX)) => false,
    };
    connection.pair.close().await;
    if !is_paused {
        drop(pausing.await);
    }
}

/// Returns `None` if the destination does not answer.
async fn probe(connection: &Connection) -> Option<Result<(), Setback>> {
    let answer = tokio::time::timeout(SILENCE_MAX, connection.ask(Request::Act(Vec::new()))).await;
    Some(answer.ok()?.map(drop))
}

fn silent() -> Setback {
    Setback::Lost(CliError::new(
        Code::Unreachable,
        format!("the destination has not answered for {} s", SILENCE_MAX.as_secs()),
    ))
}

async fn show_progress(mut query: Command, progress: &Progress<'_>) -> Infallible {
    let started = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(now) =
            query.output().await.ok().and_then(|output| migration::Progress::parse(&output.stdout))
        else {
            continue;
        };
        let seconds = now.bytes_left as f64 * started.elapsed().as_secs_f64() / now.bytes_done.max(1) as f64;
        progress.show(
            None,
            now.bytes_done,
            now.bytes_done + now.bytes_left,
            (now.bytes_done > 0).then_some(seconds as u64),
        );
    }
}

const SILENCE_MAX: Duration = Duration::from_secs(5);
const PAUSE_TIMEOUT: Duration = Duration::from_secs(20);
