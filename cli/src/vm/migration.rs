//! Runs libvirt's migration, and shows its progress.
//!
//! QEMU connects for the RAM once its mirror of the overlays is ready. That connection waits at a *gate* in this process.
//! Until the gate opens, the migration cannot end, and libvirt's job keeps other programs from changing the disks. That is
//! the only time at which a check of the guest stays true, and at which a paused guest can safely be resumed.
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dwcp_vm::Problem;
use dwcp_vm::libvirt::Request;
use dwcp_vm::libvirt::migration::{self, Migration, Mirror};
use nix::sys::signal::Signal;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::task::JoinHandle;

use super::connection::{Connection, Setback};
use super::progress::Progress;

/// What a migration leaves to its caller, however it ends.
#[derive(Default)]
pub(super) struct Traces {
    /// When the source has paused the guest for the switch.
    pub(super) paused_at: Cell<Option<Instant>>,
    /// A request to pause the guest, which waits for a dead link until the tunnels close.
    pub(super) pausing: RefCell<Option<JoinHandle<()>>>,
}

/// `check` fails if the guest has changed. After [`Setback::Lost`], the caller must close the connection.
pub(super) async fn run(
    commands: Migration,
    connection: &Connection,
    progress: &Progress<'_>,
    traces: &Traces,
    check: impl Future<Output = Result<(), Setback>>,
) -> Result<(), Setback> {
    let Migration {
        migrate,
        mut wait_for_pause,
        progress: query,
        definition,
        pause,
        resume,
        documents: _documents,
    } = commands;
    dwcp_sys::process::end_with_this_thread(&mut wait_for_pause, Signal::SIGKILL);
    let (listener, tunnel) = connection.sockets.intercept_memory().map_err(Setback::Failed)?;
    let listener = UnixListener::from_std(listener).map_err(failed)?;
    let mut query = Command::from(query);
    let guide = async {
        let mut memory = wait_for_mirror(&listener, &mut query, progress, traces, [pause, resume]).await?;
        let mut definition = Command::from(definition);
        let checked = output(&mut definition).await?;
        let open = async {
            check.await?;
            let mut tunnel = UnixStream::connect(tunnel).await.map_err(failed)?;
            let relay =
                tokio::io::copy_bidirectional_with_sizes(&mut memory, &mut tunnel, RELAY_BYTES, RELAY_BYTES);
            // libvirt reports a connection that has failed.
            drop(relay.await);
            drop((memory, tunnel));
            std::future::pending().await
        };
        tokio::select! {
            failure = open => failure,
            () = show_progress(&mut query, progress, &mut definition, &checked) => Err(Setback::Changed),
            never = note_pause(wait_for_pause.into(), traces) => Ok(never),
        }
    };
    let mut migrate = Command::from(migrate);
    let result = tokio::select! {
        biased;
        output = migrate.output() => match output {
            // The migration outlives a client that is killed.
            Ok(output) if output.status.code().is_none() => Err(Setback::interrupted("virsh was killed")),
            output => migration::result(output).map(drop).map_err(Setback::Failed),
        },
        Err(setback) = guide => Err(setback),
    };
    if matches!(result, Err(Setback::Failed(_))) {
        // libvirt also fails if the tunnels have gone, and that failure is worth another attempt.
        if let Err(lost @ Setback::Lost(_)) = connection.ask(Request::Act(Vec::new())).await {
            return Err(lost);
        }
    }
    result
}

/// Returns QEMU's connection for the RAM. The guest is paused once if the mirror does not become ready by itself.
async fn wait_for_mirror(
    listener: &UnixListener,
    query: &mut Command,
    progress: &Progress<'_>,
    traces: &Traces,
    [pause, resume]: [std::process::Command; 2],
) -> Result<UnixStream, Setback> {
    let started = Instant::now();
    let mut mirror = Mirror::default();
    let is_stalled = async {
        loop {
            tokio::time::sleep(MIRROR_INTERVAL).await;
            if let Some(now) = sample(query, progress, started).await
                && mirror.needs_pause(started.elapsed(), &now)
            {
                return;
            }
        }
    };
    tokio::select! {
        accepted = listener.accept() => return Ok(accepted.map_err(failed)?.0),
        () = is_stalled => {}
    }
    let (paused, is_paused) = tokio::sync::oneshot::channel();
    let pausing = async move { drop(paused.send(output(&mut pause.into()).await)) };
    traces.pausing.replace(Some(tokio::spawn(pausing)));
    is_paused.await.map_err(|error| failed(std::io::Error::other(error)))??;
    let (memory, _) = listener.accept().await.map_err(failed)?;
    output(&mut resume.into()).await?;
    Ok(memory)
}

async fn note_pause(mut wait_for_pause: Command, traces: &Traces) -> Infallible {
    let status = wait_for_pause.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).status().await;
    traces.paused_at.set(status.is_ok_and(|status| status.success()).then(Instant::now));
    std::future::pending().await
}

/// Returns if the guest's definition is no longer the checked one, which the destination would get.
async fn show_progress(
    query: &mut Command,
    progress: &Progress<'_>,
    definition: &mut Command,
    checked: &str,
) {
    let started = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A migration that has ended has no progress, and then no definition.
        if sample(query, progress, started).await.is_some_and(|now| now.bytes_left > 0)
            && output(definition).await.is_ok_and(|present| present != checked)
        {
            return;
        }
    }
}

async fn sample(
    query: &mut Command,
    progress: &Progress<'_>,
    started: Instant,
) -> Option<migration::Progress> {
    let now = migration::Progress::parse(&output(query).await.ok()?)?;
    let seconds = now.bytes_left as f64 * started.elapsed().as_secs_f64() / now.bytes_done.max(1) as f64;
    let eta_seconds = (now.bytes_done > 0).then_some(seconds as u64);
    progress.show(None, now.bytes_done, now.bytes_done + now.bytes_left, eta_seconds);
    Some(now)
}

async fn output(command: &mut Command) -> Result<String, Setback> {
    migration::result(command.output().await).map_err(Setback::Failed)
}

fn failed(error: std::io::Error) -> Setback {
    Setback::Failed(Problem::failure(format!("cannot relay the guest's RAM: {error}")))
}

const MIRROR_INTERVAL: Duration = Duration::from_millis(150);
const RELAY_BYTES: usize = 256 << 10;
