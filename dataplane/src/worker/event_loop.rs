//! A worker's event loop.
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_engine::{Input, JobKey};
use dwcp_sys::clock::monotonic_ns;
use dwcp_sys::proactor::{Completion, Errno, Wait};

use super::{Token, Worker};
use crate::shared::Inbox;

/// Limit on outputs per batch, before I/O is submitted.
const OUTPUT_BATCH: usize = 4096;
/// Interval for checking lane timeouts, closing unused files and publishing statistics.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

impl Worker {
    pub(super) fn run(&mut self) {
        while !self.stopping {
            self.run_once();
        }
        self.close_all_lanes();
    }

    /// One iteration: commands, messages, completions, the engine's outputs, then sleep.
    ///
    /// Completions are collected before messages are handled, but processed after them. A message that another worker
    /// posted before sending a frame is therefore seen before the reply to that frame.
    fn run_once(&mut self) {
        let busy_since = Instant::now();
        self.now = busy_since;
        self.take_commands();
        if self.take_messages() {
            self.take_completions();
            self.take_io_outcomes();
            self.retry_deferred();
        }
        if self.now >= self.next_housekeeping {
            self.housekeeping();
        }
        if self.now >= self.next_pace {
            self.pace();
        }
        self.dispatch_outputs(OUTPUT_BATCH);
        self.engine.flush();
        let mut more = self.dispatch_outputs(OUTPUT_BATCH);
        more |= self.advance_decoding();
        self.control.ring();
        self.stats.add(Counter::Turns, 1);
        self.stats.add(Counter::BusyNs, busy_since.elapsed().as_nanos() as u64);
        self.sleep(more);
    }

    fn sleep(&mut self, more: bool) {
        let quiet = !self.accepts_commands() || self.control.may_sleep();
        let has_file_work = self.io.has_outcomes() || self.handles.has_evicted();
        let idle = !more && !has_file_work && self.inbox.is_empty() && self.completions.is_empty() && quiet;
        let wait = if idle {
            let next = self.next_housekeeping.min(self.next_pace);
            Wait::Until(
                self.deferred
                    .next()
                    .map_or(next, |retry| retry.min(next))
                    .saturating_duration_since(Instant::now()),
            )
        } else {
            Wait::Now
        };
        let mut completions = core::mem::take(&mut self.completions);
        if let Err(error) = self.proactor.turn(wait, &mut completions) {
            // No I/O is possible any more. Control sees the heartbeat stop and restarts the dataplane.
            tracing::error!(worker = self.index, %error, "a worker's I/O backend failed");
            self.stopping = true;
        }
        self.completions = completions;
        self.close_evicted_files();
        self.control.wake();
    }

    /// Handles all queued messages, because a completion may depend on any of them. Returns false if the engine accepts
    /// no more input, in which case completions must wait too.
    fn take_messages(&mut self) -> bool {
        let waiting = self.inbox.len();
        // The senders may use a newer configuration, and their data must not go to a peer that it has removed.
        self.apply_config();
        for _ in 0..waiting {
            if !self.engine.takes_more() {
                return false;
            }
            let Ok(message) = self.inbox.try_recv() else { return true };
            match message {
                Inbox::Tell { worker, tell } => {
                    if let Some((peer, bytes)) = tell.frame_of() {
                        self.node.dequeue_frame(peer, bytes);
                    }
                    self.engine_input(Input::FromWorker { worker, tell });
                }
                Inbox::Tree { serial, reply } => self.tree_reply(serial, reply),
                Inbox::Lane(lane) => self.lane_ready(*lane),
                Inbox::DialFailed { peer, text } => {
                    let id = self.node.peer_id(&peer);
                    self.engine_input(Input::DialFailed { peer: id, text: &text });
                    // Every worker gets this message, but control needs it only once.
                    if self.index == 0 {
                        self.control.lane_down(&peer.0, self.lanes_of(id), false, Duration::ZERO, &text);
                    }
                }
                Inbox::Unanswered { peer, text } => {
                    let lanes = self.lanes_of(self.node.peer_id(&peer));
                    self.control.lane_down(&peer.0, lanes, false, Duration::ZERO, &text);
                }
                Inbox::Pong { token, rtt_ns, text } => self.control.pong(token, rtt_ns, &text),
                Inbox::Baselines { token, answer } => self.control.baselines(token, &answer),
                Inbox::Tunnels(report) => self.control.tunnels(&report),
                Inbox::CloseFiles => {
                    self.close_unused_files();
                    self.evict_sent_baselines();
                    self.evict_received_baselines();
                }
                Inbox::Stop => self.stopping = true,
            }
        }
        true
    }

    /// Handles completions. Those that the engine cannot accept now come first in the next iteration.
    fn take_completions(&mut self) {
        let mut completions = core::mem::take(&mut self.completions);
        let mut taken = 0;
        while taken < completions.len() && self.engine.takes_more() {
            let Completion { token, result } = completions[taken];
            self.completed(token, result);
            taken += 1;
        }
        completions.drain(..taken);
        self.completions = completions;
    }

    fn completed(&mut self, token: u64, result: Result<u32, Errno>) {
        match Token::unpack(token) {
            Some(Token::Receive(lane)) => self.received(lane, result),
            Some(Token::Send(lane)) => self.sent(lane, result),
            Some(Token::Read(task)) => self.chunk_read(task, result),
            // Commands are read at the start of every iteration.
            Some(Token::Command) | None => {}
        }
    }

    fn report_stalls(&mut self) {
        let jobs: Vec<JobKey> = self.engine.stalled_jobs().chain(self.decoding.stalled_jobs()).collect();
        if std::mem::replace(&mut self.has_stalls, !jobs.is_empty()) || self.has_stalls {
            self.node.stalls.set_stalled(self.index, &jobs);
        }
    }

    fn housekeeping(&mut self) {
        self.next_housekeeping = self.now + HOUSEKEEPING_INTERVAL;
        self.control.damaged = false;
        self.engine_input(Input::Tick);
        self.check_lane_timeouts();
        self.stay_connected();
        self.close_unused_files();
        self.evict_sent_baselines();
        self.evict_received_baselines();
        self.watch_encoding();
        self.io.stop_idle(self.now);
        self.report_stalls();
        self.expire_early_packs();
        if self.engine.jobs() == 0 {
            self.pack_buffers.clear();
            self.compressor.unpacked_bytes = 0;
        }
        self.update_gauges();
        self.stats.set(Counter::HeartbeatNs, monotonic_ns());
        self.control.publish(&self.stats);
        self.resend_lane_counts();
        if let Some(traces) = self.tracer.take_updated() {
            self.control.publish_traces(traces);
        }
    }
}
