//! Drains the node before its dataplane is stopped, until the work that cannot resume has ended.
//!
//! `dwcp server` and the dataplane's unit connect to `stop.sock`, and that connection is the whole request. Control writes
//! keepalives while it waits, and closes the connection when the dataplane may stop. The caller owns the grace period.
//! This is not an HTTP route, because a stop must not depend on the API's settings or on the store of the audit log.
//!
//! Tunnel connections do not delay a stop, because those of a connection pool never end.
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep};

use crate::hooks::Arrivals;
use crate::monitoring::stats::monotonic_ns;
use crate::node::Node;

/// Listens at `path`, and answers requests until the process exits.
pub(crate) fn start(node: Arc<Node>, arrivals: Arc<Arrivals>, path: &Path) -> io::Result<()> {
    let listener = dwcp_sys::fs::listen_private(path)?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((caller, _)) => drain(&node, &arrivals, caller).await,
                // A process that is out of descriptors must not spin.
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    });
    Ok(())
}

async fn drain(node: &Arc<Node>, arrivals: &Arrivals, mut caller: UnixStream) {
    await_reports(node).await;
    let mut work = unresumable_work(node, arrivals);
    // Without a drain, the transfers that are submitted during a restart of the dataplane wait instead of failing.
    if work.is_empty() {
        return;
    }
    node.lock().jobs.begin_stop();
    node.announce_drain_change();
    let mut logged = Vec::new();
    let mut busy_at = Instant::now();
    while !work.is_empty() || busy_at.elapsed() < LINGER {
        if !work.is_empty() {
            busy_at = Instant::now();
            if work != logged {
                tracing::info!(component = "control", "the stop waits for {}", describe(&work));
            }
        }
        // The caller hangs up at the end of its grace period, or after a second signal.
        if caller.write_all(b"\n").await.is_err() {
            return;
        }
        sleep(POLL_INTERVAL).await;
        logged = std::mem::replace(&mut work, unresumable_work(node, arrivals));
    }
}

/// Waits for the first report of each transfer that a peer has just started, because that transfer may be a stream.
async fn await_reports(node: &Node) {
    let requested_ns = monotonic_ns();
    let is_missing = || {
        let state = node.lock();
        // Workers publish their counts periodically, so an earlier count may lack a stream that has already begun.
        if state.dataplane.has_stats_older_than(requested_ns) {
            return true;
        }
        state.active_counts().peer_transfers > state.incoming.running().count() as u64
    };
    let deadline = Instant::now() + REPORT_TIMEOUT;
    while is_missing() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Names the work that a stop would lose, repeat or delay until the next start. An arrival moves from the incoming
/// transfers to the hooks on another thread, so they are read in that order.
fn unresumable_work(node: &Node, arrivals: &Arrivals) -> Vec<String> {
    let mut work = Vec::new();
    let state = node.lock();
    // No stream outlives its dataplane.
    if state.dataplane.is_attached() {
        work.extend(state.jobs.live_streams().map(|(id, peer)| format!("stream {id} with {peer}")));
        let streams = state.incoming.running().filter(|transfer| transfer.stream);
        work.extend(streams.map(|transfer| format!("stream {} with {}", transfer.id, transfer.peer)));
    }
    work.extend(state.incoming.storing().map(|id| format!("the result of transfer {id}")));
    drop(state);
    work.extend(node.stop_inhibitors.names());
    if arrivals.has_pending() {
        work.push("the hooks that are due".to_owned());
    }
    work
}

fn describe(work: &[String]) -> String {
    let (named, others) = work.split_at(work.len().min(NAMED_MAX));
    let named = named.join(", ");
    if others.is_empty() { named } else { format!("{named} and {} more", others.len()) }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for the last result to reach the command, the peer or the cluster.
const LINGER: Duration = Duration::from_secs(1);
const NAMED_MAX: usize = 10;
