//! Runs the command's transfers on the near node. It connects each [`Job`] to the node's rings and to
//! the command, and publishes the [`Activity`] by which lanes are chosen.
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};

use dwcp_abi::ipc::{Event, LaneChange};
use dwcp_api::client::TransferEvent;
use dwcp_api::{Timestamp, Transfer};
use dwcp_outcome::text::clean;
use dwcp_sync_node::{Node, Rings};
use dwcp_sys::roots::JobFiles;
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;

use super::job::{Job, Now};
use super::node_error;
use crate::exit::CliError;
use crate::progress::Report;

/// A transfer that the command has started.
pub(super) struct Submission {
    pub(super) id: u64,
    pub(super) request: dwcp_job_adapter::JobRequest,
    /// The channel must have room for at least two reports.
    pub(super) reports: mpsc::Sender<Report>,
}

/// What the near node is doing. The numbers describe its running transfer, and are zero without one.
#[derive(Debug, Clone, Default)]
pub(super) struct Activity {
    /// Whether a dialled lane has been established, or why the last dial failed.
    pub(super) dialled: Option<Result<(), String>>,
    pub(super) wire_bytes: u64,
    pub(super) bytes_left: u64,
    pub(super) rate_bytes_per_s: u64,
    /// The value of `--streams`, or zero.
    pub(super) streams: u16,
    /// The transfer has a bandwidth limit.
    pub(super) is_limited: bool,
}

impl Activity {
    fn handle_lane(&mut self, change: &LaneChange<'_>) {
        // Attached lanes are not encrypted, and a failed dial is reported as a lane that never lived.
        if change.up && change.encrypted {
            self.dialled = Some(Ok(()));
        } else if change.lifetime_ms == 0 && !change.text.is_empty() && self.dialled != Some(Ok(())) {
            self.dialled = Some(Err(clean(change.text)));
        }
    }

    fn handle_transfer(&mut self, transfer: &Transfer) {
        let idle = Self { dialled: self.dialled.take(), ..Self::default() };
        if transfer.state.is_final() {
            *self = idle;
            return;
        }
        *self = Self {
            wire_bytes: transfer.counts.bytes_wire,
            bytes_left: transfer.counts.bytes_total.saturating_sub(transfer.counts.bytes_done),
            rate_bytes_per_s: transfer.rate_bytes_per_s,
            streams: transfer.options.streams,
            is_limited: !transfer.options.bandwidth_limit.is_empty(),
            ..idle
        };
    }
}

/// Completes only if the rings fail.
pub(super) async fn serve(
    node: &Node,
    rings: &mut Rings,
    mut submissions: mpsc::Receiver<Submission>,
    activity: &watch::Sender<Activity>,
) -> Result<Infallible, CliError> {
    let epoch = Instant::now();
    let now = || Now { uptime: epoch.elapsed(), unix_ms: Timestamp::from(SystemTime::now()).unix_ms() };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut running: Vec<(Job, mpsc::Sender<Report>)> = Vec::new();
    loop {
        let is_running = !running.is_empty();
        let handle = |event: Event<'_>| match event {
            Event::Lane(change) => activity.send_modify(|activity| activity.handle_lane(&change)),
            event => running.iter_mut().for_each(|(job, _)| job.handle_event(&event, now())),
        };
        tokio::select! {
            received = rings.receive(handle) => received.map_err(node_error)?,
            Some(Submission { id, request, reports }) = submissions.recv() => {
                running.push((Job::new(id, request, now()), reports));
            }
            _ = ticks.tick(), if is_running => {}
        }
        let count = running.len();
        let mut ended = Vec::new();
        for (index, (job, reports)) in running.iter_mut().enumerate() {
            let commands = job.poll_commands(now(), count);
            if !commands.is_empty() {
                rings.send(job.id(), &commands).map_err(node_error)?;
            }
            let Some(transfer) = job.poll_transfer(now()).map(Box::new) else { continue };
            // Of the two transfers of a watch, the older one usually has the large files.
            if index == 0 {
                activity.send_modify(|activity| activity.handle_transfer(&transfer));
            }
            // A send fails only if the command has stopped following the transfer.
            if transfer.state.is_final() {
                // These files go with the node's directory in any case, but a watch may run for months.
                drop(JobFiles::local(&node.state(), job.id()).remove());
                drop(reports.try_send(Ok(Some(TransferEvent::Finished(transfer)))));
                ended.push(job.id());
            } else if reports.capacity() > 1 {
                // The last place is reserved for the result. A command that blocks on its output only misses progress.
                drop(reports.try_send(Ok(Some(TransferEvent::Progress(transfer)))));
            }
        }
        running.retain(|(job, _)| !ended.contains(&job.id()));
    }
}

/// The resolution of pauses between attempts, and of a schedule of bandwidth limits.
const TICK: Duration = Duration::from_millis(250);
