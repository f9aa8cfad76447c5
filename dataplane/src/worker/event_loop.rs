//! A worker's event loop. It passes commands, messages, completions and timers to the part that handles them.
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use dwcp_abi::ipc::{BaselinesQuery, Command, Ping};
use dwcp_abi::shm::{RECORD_BYTES_MAX, WorkerCounter as Counter};
use dwcp_engine::paths::PathTable;
use dwcp_engine::{Input, JobKey, Time};
use dwcp_sys::clock::{monotonic_ns, thread_cpu_time};
use dwcp_sys::proactor::{Completion, Wait};

use super::codec::Codec;
use super::context::Context;
use super::dispatch::Parts;
use super::io_threads::Outcome;
use super::ipc::NextCommand;
use super::path_reports::PathReports;
use super::spares;
use super::user_data::Token;
use crate::baselines::PruneRequest;
use crate::connector::{PeerName, Purpose};
use crate::shared::Inbox;
use crate::tunnel::Message;

/// The state of one worker's thread.
pub(super) struct Worker {
    cx: Context,
    parts: Parts,
    inbox: Receiver<Inbox>,
    /// The number of the engine's send buffers.
    send_buffers: usize,
    completions: Vec<Completion>,
    /// Holds the command that is being handled.
    command_buffer: Vec<u8>,
    next_housekeeping: Instant,
    /// Generation of the applied configuration; 0 before the first.
    config_generation: u64,
    /// Whether the last report to `SharedState::stalls` listed a job.
    has_stalls: bool,
    /// Only the first worker has them.
    path_reports: Option<PathReports>,
    stopping: bool,
}

impl Worker {
    pub(super) fn new(cx: Context, parts: Parts, inbox: Receiver<Inbox>, send_buffers: usize) -> Self {
        Self {
            next_housekeeping: cx.now,
            path_reports: (cx.worker == 0).then(|| PathReports::new(cx.now)),
            cx,
            parts,
            inbox,
            send_buffers,
            completions: Vec::with_capacity(256),
            command_buffer: vec![0; RECORD_BYTES_MAX],
            config_generation: 0,
            has_stalls: false,
            stopping: false,
        }
    }

    pub(super) fn run(&mut self) {
        while !self.stopping {
            self.run_once();
        }
        self.parts.lanes.close_all(&mut self.cx, &mut self.parts.codec);
    }

    /// One iteration: commands, messages, completions, the engine's outputs, then sleep.
    ///
    /// Completions are collected before messages are handled, but processed after them. A message that another worker
    /// posted before sending a frame is therefore seen before the reply to that frame.
    fn run_once(&mut self) {
        self.cx.now = Instant::now();
        self.take_commands();
        if self.take_messages() {
            self.take_completions();
            self.take_io_outcomes();
            self.parts.codec.retry_deferred(self.cx.now);
        }
        if self.cx.now >= self.next_housekeeping {
            self.housekeeping();
        }
        self.balance_spares();
        let (cx, parts) = (&mut self.cx, &mut self.parts);
        if cx.now >= parts.lanes.next_pacing() {
            parts.lanes.pace(cx, parts.codec.policy_mut());
        }
        parts.lanes.resume_handovers(cx);
        parts.dispatch_outputs(cx);
        cx.engine.flush();
        let mut has_more = parts.dispatch_outputs(cx);
        has_more |= parts.lanes.advance_decoding(cx, &mut parts.codec);
        cx.stats.add(Counter::DeltaChunksUndecodable, cx.engine.take_undecodable_chunks());
        has_more |= parts.lanes.send_pieces(cx, &mut parts.codec);
        cx.control.ring();
        cx.stats.add(Counter::LoopIterations, 1);
        let wait = self.wait_time(has_more);
        self.poll(wait);
    }

    fn balance_spares(&mut self) {
        let wanted =
            spares::limit(self.cx.proactor.spare_demand(), self.send_buffers, self.parts.lanes.count());
        // Stalled reads keep their buffers, so the other jobs need all the rest.
        spares::balance(&mut self.cx, if self.has_stalls { 0 } else { wanted });
    }

    fn wait_time(&mut self, has_outputs: bool) -> Wait {
        let has_commands = self.accepts_commands() && !self.cx.control.may_sleep();
        let has_file_work = self.cx.io_threads.has_outcomes() || self.parts.files.has_evicted();
        let has_events = !self.inbox.is_empty() || !self.completions.is_empty();
        if has_outputs || has_commands || has_file_work || has_events || self.stopping {
            return Wait::Now;
        }
        let next = self.next_housekeeping.min(self.parts.lanes.next_timer());
        let next = self.parts.codec.next_retry().map_or(next, |retry| retry.min(next));
        Wait::Until(next.saturating_duration_since(Instant::now()))
    }

    /// Submits I/O and collects completions.
    fn poll(&mut self, wait: Wait) {
        if let Err(error) = self.cx.proactor.turn(wait, &mut self.completions) {
            // No I/O is possible any more. Control sees the heartbeat stop and restarts the dataplane.
            tracing::error!(worker = self.cx.worker, %error, "a worker's I/O backend failed");
            self.stopping = true;
        }
        self.parts.files.close_evicted(&mut self.cx);
        self.cx.control.wake();
    }

    /// Commands wait for the first configuration, which lists the peers. After a ring reset they wait for the next
    /// housekeeping, so that a persistently corrupt ring costs ten resets a second and not a whole core.
    fn accepts_commands(&self) -> bool {
        self.config_generation > 0 && !self.cx.control.is_suspended()
    }

    /// Handles a batch of commands from control.
    fn take_commands(&mut self) {
        if !self.accepts_commands() {
            return;
        }
        let mut buffer = std::mem::take(&mut self.command_buffer);
        for _ in 0..COMMAND_BATCH {
            match self.cx.control.next_command(&mut buffer) {
                NextCommand::Valid(command) => {
                    // A configuration that was set before a job's command applies from the job's first byte.
                    self.apply_config();
                    self.handle_command(&command);
                }
                NextCommand::Invalid => {}
                NextCommand::None => break,
            }
        }
        self.command_buffer = buffer;
        self.cx.control.update_counters(&mut self.cx.stats);
    }

    fn handle_command(&mut self, command: &Command<'_>) {
        let (cx, Parts { jobs, codec, .. }) = (&mut self.cx, &mut self.parts);
        match command {
            Command::Send(send) => jobs.send(cx, codec.policy(), send),
            Command::Fetch(fetch) => jobs.fetch(cx, codec.policy(), fetch),
            Command::Cancel(cancel) => jobs.cancel(cx, cancel.job),
            Command::Pause(pause) => jobs.pause(cx, pause.job),
            Command::Share(spec) => jobs.set_share(cx, spec),
            Command::Lease(lease) => jobs.lease_share(cx, lease),
            Command::Urgency(statement) => jobs.state_urgency(cx, statement),
            Command::LeaseIncoming(lease) => jobs.lease_incoming(cx, lease),
            Command::Forget(forget) => cx.control.forget(forget.job),
            Command::ForgetIncoming(forget) => jobs.forget_incoming(&mut cx.control, forget.serial),
            Command::Snapshot(snapshot) => {
                cx.control.snapshot(snapshot.token);
                jobs.resend_incoming();
                self.path_reports.iter_mut().for_each(PathReports::repeat);
            }
            Command::Ping(ping) => forward_ping(cx, ping),
            Command::Baselines(query) => forward_baselines_query(cx, query),
        }
    }

    /// Handles all queued messages, because a completion may depend on any of them. Returns false if the engine accepts
    /// no more input, in which case completions must wait too.
    fn take_messages(&mut self) -> bool {
        let waiting = self.inbox.len();
        // The senders may use a newer configuration, and their data must not go to a peer that it has removed.
        self.apply_config();
        for _ in 0..waiting {
            if !self.cx.engine.accepts_input() {
                return false;
            }
            let Ok(message) = self.inbox.try_recv() else { return true };
            self.handle_message(message);
        }
        true
    }

    fn handle_message(&mut self, message: Inbox) {
        let (cx, Parts { lanes, files, codec, jobs }) = (&mut self.cx, &mut self.parts);
        match message {
            Inbox::EngineMessage { worker, message } => {
                if let Some((peer, bytes)) = message.frame_of() {
                    cx.node.dequeue_frame(peer, bytes);
                }
                cx.input(Input::FromWorker { worker, message });
            }
            Inbox::Configured | Inbox::PathsChanged => {
                // Housekeeping closes the lanes that are no longer valid.
                self.next_housekeeping = cx.now;
            }
            Inbox::Tree { serial, reply } => jobs.on_reply(cx, files, serial, reply),
            Inbox::Lane(ready, lease) if ready.purpose == Purpose::Swarm => {
                lanes.add_piece_lane(cx, *ready, lease)
            }
            Inbox::Pieces { lane, counters, command } => {
                lanes.on_piece_command(cx, codec, lane, &counters, command)
            }
            Inbox::Lane(ready, lease) => {
                let Some(lane) = lanes.add(cx, *ready, lease) else { return };
                // The lane has revealed the peer's features. Refuse the jobs that the peer does not support before the
                // engine can use the lane for them.
                jobs.refuse_for_lacking_features(cx, lane.peer);
                lanes.start(cx, codec.policy_mut(), &lane);
            }

            Inbox::DialFailed { peer, text } => {
                cx.input(Input::DialFailed { peer: cx.node.peer_id(&peer), text: &text });
                // Every worker gets this message, but control needs it only once.
                if cx.worker == 0 {
                    lanes.report_unreachable(cx, &peer, &text);
                }
            }
            Inbox::Unanswered { peer, text } => lanes.report_unreachable(cx, &peer, &text),
            Inbox::PeerOutdated { peer, text } => cx.control.peer_outdated(&peer.0, &text),
            Inbox::Pong { token, rtt_ns, text } => {
                // The ping may have started probes, for whose results its client will wait.
                self.path_reports.iter_mut().for_each(|reports| reports.send(cx));
                cx.control.pong(token, rtt_ns, &text);
            }
            Inbox::Baselines { token, answer } => cx.control.baselines(token, &answer),
            Inbox::Tunnels(report) => cx.control.tunnels(&report),
            Inbox::CloseFiles => {
                files.evict_unused(cx);
                codec.evict_baselines(cx);
            }
            Inbox::FilesClosed(job) => jobs.on_files_closed(cx, job),
            Inbox::Stop => self.stopping = true,
        }
    }

    /// Handles completions. Those that the engine cannot accept now come first in the next iteration.
    fn take_completions(&mut self) {
        let (cx, Parts { lanes, files, codec, .. }) = (&mut self.cx, &mut self.parts);
        let mut taken = 0;
        while taken < self.completions.len() && cx.engine.accepts_input() {
            let Completion { token, result } = self.completions[taken];
            match Token::unpack(token) {
                Some(Token::Receive(lane)) => lanes.on_received(cx, codec, lane, result),
                Some(Token::Send(lane)) => lanes.on_sent(cx, codec, lane, result),
                Some(Token::Read(task)) => files.on_read(cx, task, result),
                // Commands are read at the start of every iteration.
                Some(Token::Command) | None => {}
            }
            taken += 1;
        }
        self.completions.drain(..taken);
    }

    /// Handles the operations that the I/O threads have finished, as long as the engine accepts input.
    fn take_io_outcomes(&mut self) {
        let (cx, Parts { lanes, files, codec, .. }) = (&mut self.cx, &mut self.parts);
        while cx.engine.accepts_input()
            && let Some(outcome) = cx.io_threads.poll_outcome()
        {
            match outcome {
                Outcome::Read { task, result } => files.on_read(cx, task, result),
                Outcome::Written { task, result } => files.on_written(cx, task, result),
                Outcome::Encoded(encode) => lanes.on_delta_encoded(cx, codec, *encode),
                Outcome::Decoded(decode) => lanes.on_delta_decoded(cx, codec, *decode),
                Outcome::Closed => {}
            }
        }
    }

    /// Applies a new configuration's codecs, rates, lane counts and exports. The connect timeout also sets how long a
    /// job waits for an unreachable peer.
    fn apply_config(&mut self) {
        let (cx, Parts { lanes, codec, jobs, .. }) = (&mut self.cx, &mut self.parts);
        if cx.node.config_generation() == self.config_generation {
            return;
        }
        let config = cx.node.config();
        self.config_generation = config.generation;
        let transport = &config.transport;
        codec.configure(&config, cx.node.worker_count());
        cx.input(Input::Settings {
            initial_streams: transport.initial_streams,
            max_streams: transport.max_streams,
            timeout: Time::from(transport.connect_timeout_ms.clamp(100, 600_000)) * 1_000_000,
        });
        jobs.apply_config(cx, &config);
        lanes.apply_config(cx, codec, &config);
        self.path_reports.iter_mut().for_each(PathReports::repeat);
    }

    fn housekeeping(&mut self) {
        self.next_housekeeping = self.cx.now + HOUSEKEEPING_INTERVAL;
        self.cx.control.resume_commands();
        self.cx.input(Input::Tick);
        self.apply_config();
        let (cx, Parts { lanes, files, codec, jobs }) = (&mut self.cx, &mut self.parts);
        lanes.observe_paths(cx);
        if let Some(reports) = &mut self.path_reports {
            cx.node.paths.with(PathTable::handle_time);
            reports.send_if_due(cx);
        }
        lanes.check_timeouts(cx, codec);
        lanes.follow_verdicts(cx, codec);
        lanes.stay_connected(cx, |peer| jobs.serves_peer(peer));
        files.evict_unused(cx);
        codec.evict_baselines(cx);
        codec.report_decisions(cx);
        lanes.check_encoding_timeout(cx, codec);
        cx.io_threads.stop_idle(cx.now);
        report_stalls(cx, codec, &mut self.has_stalls);
        jobs.housekeeping(cx);
        if cx.engine.jobs() == 0 {
            codec.policy_mut().on_idle();
        }
        self.publish();
    }

    /// Publishes statistics, and resends the reports that control may have missed.
    fn publish(&mut self) {
        let (cx, Parts { lanes, jobs, .. }) = (&mut self.cx, &mut self.parts);
        lanes.update_gauges(&mut cx.stats);
        update_gauges(cx);
        cx.control.publish(&cx.stats);
        jobs.send_incoming_ends(&mut cx.control);
        lanes.resend_counts(cx);
        if let Some(traces) = cx.tracer.take_updated() {
            cx.control.publish_traces(traces);
        }
    }
}

fn report_stalls(cx: &Context, codec: &Codec, has_stalls: &mut bool) {
    let jobs: Vec<JobKey> = cx.engine.stalled_jobs().chain(codec.stalled_jobs()).collect();
    let had_stalls = std::mem::replace(has_stalls, !jobs.is_empty());
    if had_stalls || *has_stalls {
        cx.node.stalls.set_stalled(cx.worker, &jobs);
    }
}

fn update_gauges(cx: &mut Context) {
    let Context { engine, proactor, stats, .. } = cx;
    let (send, receive) = engine.buffers_free();
    stats.set(Counter::JobsActive, engine.jobs() as u64);
    stats.set(Counter::JobsOfPeers, engine.jobs_of_peers() as u64);
    // The staging buffer is free between events.
    stats.set(Counter::BuffersFree, (send + receive + proactor.free_spares() + 1) as u64);
    let errors = engine.error_counters();
    stats.set(Counter::ChunksResent, errors.tasks_resent);
    stats.set(Counter::BytesResent, errors.bytes_resent);
    stats.set(Counter::IntegrityFailures, errors.refused);
    let counters = proactor.counters();
    stats.set(Counter::Completions, counters.completions);
    stats.set(Counter::Submissions, counters.submissions);
    stats.set(Counter::QueueFull, counters.queue_full);
    stats.set(Counter::ZeroCopyBytesSent, counters.zero_copy_bytes);
    stats.set(Counter::BusyNs, thread_cpu_time().as_nanos() as u64);
    stats.set(Counter::HeartbeatNs, monotonic_ns());
}

/// Forwards the query to the baseline thread.
fn forward_baselines_query(cx: &Context, query: &BaselinesQuery<'_>) {
    let (node, worker, token) = (Arc::clone(&cx.node), cx.worker, query.token);
    let unused = Duration::from_secs(query.unused_s);
    let request = PruneRequest { keep_bytes: query.keep_bytes, unused, path: query.path.to_vec() };
    let respond = move |answer| node.post(worker, Inbox::Baselines { token, answer: Box::new(answer) });
    cx.node.sender_cache.prune(request, Box::new(respond));
}

/// Pings use tunnel lanes, which do not queue behind bulk data.
fn forward_ping(cx: &mut Context, ping: &Ping<'_>) {
    let (peer, token) = (PeerName(ping.peer.into()), ping.token);
    let is_known = cx.node.config().peer(&peer).is_some();
    match cx.node.tunnels.get() {
        Some(tunnels) if is_known => tunnels.post(Message::Ping { peer, token }),
        _ => cx.control.pong(token, 0, "the peer is not configured: see `peers:` in the configuration"),
    }
}

/// Limit on commands per iteration.
const COMMAND_BATCH: usize = 64;
/// Interval for checking lane timeouts, closing unused files and publishing statistics.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);
