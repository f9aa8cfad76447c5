//! The engine: state of one worker's lanes, tasks and jobs. [`Engine::handle`] is the only mutation.
//!
//! | files | what they decide |
//! |---|---|
//! | `peers`, `lanes`, `lane_count` | what is known of a peer; its lanes come, send and go; how many there are to be |
//! | `credit`, `outbox`, `frames` | acknowledgements; small frames that leave; what those of the peer say |
//! | `buffers` | who gets the next buffer, for what it announces and for what it is sent |
//! | `storage_queue`, `backpressure` | which operations go to storage; what happens if storage stalls |
//! | `retirement` | the graceful close of a lane whose key is used up |
//! | `stall`, `liveness` | lanes that others wait for; what is said again, and when to give up |
//! | `work`, `share`, `pump`, `task` | what there is to send; whose turn it is; which lane takes it; until it is done |
//! | `slow`, `ceiling` | how much lies on the lanes of a slow path; what the operator's ceiling means for lanes |
//! | `sending`, `packs`, `objects` | the sender's end of a job, its packs and its objects |
//! | `ahead`, `offers`, `known`, `signatures` | what is sent before the answer; what need not be sent |
//! | `receiving`, `storing`, `targets` | the receiver's end of a job and its objects; where their chunks go |
//! | `admission` | whether there is a slot for another job |
//! | `past` | last words of jobs that are over |
//! | `team`, `carry` | what the workers tell each other; work that goes to the lanes of others |
mod admission;
mod ahead;
mod backpressure;
mod buffers;
mod cancelling;
mod carry;
mod ceiling;
mod credit;
mod frames;
mod known;
mod lane_count;
mod lanes;
mod liveness;
mod objects;
mod offers;
mod outbox;
mod packs;
mod past;
mod peers;
mod pump;
mod receiving;
mod retirement;
mod sending;
mod share;
mod signatures;
mod slow;
mod stall;
mod storage_queue;
mod storing;
mod targets;
mod task;
mod team;
mod work;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use dwcp_abi::wire::Code;

use crate::io::{Asked, BufferId, Input, JobKey, LaneId, Offered, Output, Owner, PackId, PeerId, Tell, Time};
use crate::slab::Slab;
use crate::trouble::Troubles;
use carry::Carried;
pub use ceiling::{BURST_BYTES_PER_S, LONG_RTT_NS};
use lanes::Lane;
use peers::Peer;
use receiving::ReceiveJob;
use sending::SendJob;
use share::Turn;
use storage_queue::StorageQueue;
use targets::Target;
use task::Task;

/// What an engine may use.
#[derive(Debug, Clone)]
pub struct Config {
    /// Which worker this is, from 0.
    pub worker: u16,
    /// How many there are.
    pub workers: u16,
    /// Buffers for what is sent. A pack lies elsewhere, and takes one all the same: so no more tasks are on their way to
    /// the kernel than there are of them.
    pub send_buffers: Vec<BufferId>,
    /// Buffers for what is received. Apart from the others, so that two nodes sending to each other both get on.
    pub receive_buffers: Vec<BufferId>,
    /// Lanes for a large job that does not say.
    pub initial_streams: u16,
    /// Most lanes of a session.
    pub max_streams: u16,
    /// Packs of all jobs that are filled and not yet acknowledged; a job may have four whatever the others have.
    pub packs_max: u32,
    /// Objects of one job that are announced and not yet done.
    pub objects_max: u32,
    /// Slots for jobs of this worker, in both directions; `admission.rs` divides them.
    pub jobs_max: usize,
    /// How long a job waits for a lane or for the peer's answer, in nanoseconds.
    pub patience: Time,
}

/// The decisions of one worker.
#[derive(Debug)]
pub struct Engine {
    config: Config,
    now: Time,
    outputs: VecDeque<Output>,
    lanes: Vec<Option<Lane>>,
    peers: BTreeMap<PeerId, Peer>,
    tasks: Slab<Task>,
    /// Jobs whose home this is.
    sends: BTreeMap<JobKey, SendJob>,
    receives: BTreeMap<JobKey, ReceiveJob>,
    /// Those of them with high priority. Entries of ended jobs remain until the next job starts.
    urgent: BTreeSet<JobKey>,
    /// Jobs with another home that this worker carries chunks for.
    carried: BTreeMap<JobKey, Carried>,
    /// Packs that two lanes carry, and whether one of them has got it through.
    raced_packs: BTreeMap<PackId, bool>,
    /// Where chunks of incoming objects go, whatever their job's home.
    targets: BTreeMap<(JobKey, u64), Target>,
    /// Jobs that are over: no lane waits for their beginning.
    ended: VecDeque<JobKey>,
    /// What was said at the end of past jobs, by attempt, to be said again if it got lost.
    past: VecDeque<(JobKey, u32, Vec<u8>)>,
    /// How jobs that send something share the lanes.
    turns: BTreeMap<JobKey, Turn>,
    /// When a job may go on that its own rate holds back.
    due: Option<Time>,
    free_send: Vec<BufferId>,
    free_receive: Vec<BufferId>,
    /// Reads into send buffers.
    reads: StorageQueue,
    /// Writes and unpacking out of receive buffers.
    stores: StorageQueue,
    /// Lanes whose task waits for a buffer.
    starving: VecDeque<LaneId>,
    next_generation: u64,
    /// Who got a task last when buffers were short.
    served: Option<PeerId>,
    next_report: Time,
    /// Reads under way of what receivers hold already.
    hashing: u32,
    /// Signatures that go to peers as their lanes take them.
    answers: VecDeque<signatures::Answer>,
    /// How often a last word was said again: each time another lane gets it, if several are as good.
    said_again: usize,
    passed_on: u64,
    troubles: Troubles,
}

impl Engine {
    /// An engine with nothing to do.
    #[must_use]
    pub fn new(config: Config) -> Self {
        // The last buffer that came back is the next to go out: it is still in the cache.
        let (free_send, free_receive) = (config.send_buffers.clone(), config.receive_buffers.clone());
        Self {
            config,
            now: 0,
            outputs: VecDeque::new(),
            lanes: Vec::new(),
            peers: BTreeMap::new(),
            tasks: Slab::new(),
            sends: BTreeMap::new(),
            receives: BTreeMap::new(),
            urgent: BTreeSet::new(),
            carried: BTreeMap::new(),
            raced_packs: BTreeMap::new(),
            targets: BTreeMap::new(),
            ended: VecDeque::new(),
            past: VecDeque::new(),
            turns: BTreeMap::new(),
            due: None,
            reads: StorageQueue::new(free_send.len()),
            stores: StorageQueue::new(free_receive.len()),
            free_send,
            free_receive,
            starving: VecDeque::new(),
            next_generation: 0,
            served: None,
            next_report: 0,
            hashing: 0,
            answers: VecDeque::new(),
            said_again: 0,
            passed_on: 0,
            troubles: Troubles::default(),
        }
    }

    /// Takes one input in. Call [`Engine::poll_output`] until it is empty afterwards, and [`Engine::flush`] before
    /// sleeping.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.now = self.now.max(now);
        match input {
            Input::Send { job, attempt, destination, filters, streams, options } => {
                let offered = Offered { destination: destination.to_vec(), filters: filters.to_vec() };
                self.start_send(job, attempt, offered, streams, options);
            }
            Input::Fetch { job, attempt, sources, filters, streams, options } => {
                let asked = Asked { sources: sources.to_vec(), filters: filters.to_vec() };
                self.start_fetch(job, attempt, asked, streams, options);
            }
            Input::Priority { job, is_urgent } => self.set_urgent(job, is_urgent),
            Input::Greeted { peer, accepts_urgent } => self.peer_greeted(peer, accepts_urgent),
            Input::Cancel { job } => self.cancel(job),
            // The code of an attempt that another one follows: every peer keeps what it has.
            Input::Pause { job } => self.stop(job, Code::Again, "paused by the operator"),
            Input::Share { job, share } => self.set_share(job, share),
            Input::Settings { initial_streams, max_streams, patience } => {
                self.config.patience = patience;
                self.allow_streams(initial_streams, max_streams);
            }
            Input::PathLanes { peer, lanes, window_bytes } => self.path_lanes(peer, lanes, window_bytes),
            Input::PathRate { peer, bytes_per_s, round_trip } => {
                self.path_rate(peer, bytes_per_s, round_trip);
            }
            Input::LaneRate { peer, bytes_per_s } => self.lane_rate(peer, bytes_per_s),
            Input::Alive { peer } => self.peers.entry(peer).or_default().alive = self.now,
            Input::Deltas { peer, pay } => self.peers.entry(peer).or_default().deltas = pay,
            Input::DialFailed { peer, text } => self.dial_failed(peer, text),
            Input::LaneUp { lane, peer, instance, end } => self.lane_up(lane, peer, instance, end),
            Input::TakesDeferrals { lane } => self.allow_deferrals(lane),
            Input::RetireLane { lane } => self.retire_lane(lane),
            Input::PeerLeft { lane } => self.peer_left(lane),
            Input::LaneClosing { lane } => self.lane_closing(lane),
            Input::LaneDown { lane } => self.lane_down(lane),
            Input::Sent { lane, bytes } => self.sent(lane, bytes),
            Input::Frame { lane, header, payload } => self.frame(lane, header, payload),
            Input::Say { lane, kind, payload } => self.append_frame(lane, kind, 0, 0, payload),
            Input::TaskHeader { lane, header } => self.task_header(lane, header),
            Input::Chunk { lane, header, head, buffer } => self.chunk(lane, header, head, buffer),
            Input::Unmade { lane, header, head, buffer, lack } => {
                self.unmade(lane, header, head, buffer, lack);
            }
            Input::Pack { lane, header, head, buffer } => self.pack(lane, header, head, buffer),
            Input::Read { task, result } => self.read(task, result),
            Input::Written { task, result, text } => self.written(task, result, text),
            Input::ScannerOpened { job, result } => self.scanner_opened(job, result),
            Input::Filled { job, pack, entries, bytes, objects, failures, end } => {
                self.filled(job, pack, (entries, bytes, failures), objects, end);
            }
            Input::Offers { job, offers } => self.offers(job, offers),
            Input::Wanted { job, question, missing, held } => self.wanted(job, question, missing, held),
            Input::FinalsFilled { job, pack, entries, end } => self.finals_filled(job, pack, entries, end),
            Input::Prepared { job, object, whole } => self.object_prepared(job, object, whole),
            Input::AskSignature { job, object, seed } => self.ask_signature(job, object, seed),
            Input::Signed { job, object, signature } => self.signed(job, object, signature),
            Input::SourceChecked { job, object, check } => self.source_checked(job, object, check),
            Input::ReceiverOpened { job, result } => self.receiver_opened(job, result),
            Input::Unpacked { task, entries, bytes, opened, failures, fatal } => {
                self.unpacked(task, (entries, bytes, failures), opened, fatal);
            }
            Input::Unclaimed { task } => self.pack_unclaimed(task),
            Input::Placed { job, placed } => self.object_placed(job, placed),
            Input::Committed { job, object, result } => self.committed(job, object, result),
            Input::Finished { job, result, failures, text, changes } => {
                self.finished(job, result, (failures, text, changes));
            }
            Input::Told { worker, tell } => self.told(worker, tell),
            Input::Tick => self.tick(),
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether more of what peers say is to be taken in. They may say thousands of small frames at once, each worth an
    /// output for every worker: what comes meanwhile waits until those are carried out.
    #[must_use]
    pub fn takes_more(&self) -> bool {
        self.outputs.len() < OUTPUTS_MAX
    }

    /// Bytes of all frames that came here and went on to another worker, as [`Tell::frame_of`] counts them.
    #[must_use]
    pub fn passed_on(&self) -> u64 {
        self.passed_on
    }

    /// When `Tick` is due at the latest; none while nothing can time out.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let next = self.due.map_or(self.next_report, |due| due.min(self.next_report));
        (self.jobs_here().next().is_some() || self.has_early()).then(|| next.max(self.now))
    }

    /// Puts what was gathered while handling a batch into the lanes' outboxes: what jobs say again after lanes came or
    /// went, and acknowledgements, one per lane and batch however many chunks it covers.
    pub fn flush(&mut self) {
        self.resync_all();
        if !self.answers.is_empty() {
            self.say_signatures();
        }
        for index in 0..self.lanes.len() {
            let lane = LaneId(index as u32);
            if self.lanes[index].as_ref().is_some_and(|lane| lane.ack.is_some() && !lane.closing) {
                self.send_ack(lane);
            }
            self.advance_retirement(lane);
        }
    }

    /// Lanes of a peer over all workers, as far as known here.
    #[must_use]
    pub fn lanes_of(&self, peer: PeerId) -> u16 {
        self.peers.get(&peer).map_or(0, Peer::lanes_everywhere)
    }

    /// Jobs of this worker that are not over.
    #[must_use]
    pub fn jobs(&self) -> usize {
        self.sends.len() + self.receives.len()
    }

    /// Those of them that peers ordered.
    #[must_use]
    pub fn jobs_of_peers(&self) -> usize {
        self.sends.keys().chain(self.receives.keys()).filter(|job| job.owner == Owner::Remote).count()
    }

    /// Jobs that live here, or that this worker carries something of.
    fn jobs_here(&self) -> impl Iterator<Item = &JobKey> {
        let at_home = self.sends.keys().chain(self.receives.keys());
        at_home.chain(self.carried.keys()).chain(self.targets.keys().map(|(job, _)| job))
    }

    /// Buffers that are free: sending, receiving.
    #[must_use]
    pub fn buffers_free(&self) -> (usize, usize) {
        (self.free_send.len(), self.free_receive.len())
    }

    /// What was sent again, and what was refused.
    #[must_use]
    pub fn troubles(&self) -> Troubles {
        self.troubles
    }

    /// Chunks and packs that are being read, sent, written or unpacked, or wait for an acknowledgement.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Whether nothing is left of any job, lane or operation.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.jobs() == 0
            && self.tasks.len() == 0
            && self.carried.is_empty()
            && self.raced_packs.is_empty()
            && self.turns.is_empty()
            && self.targets.is_empty()
            && self.starving.is_empty()
            && self.lanes.iter().all(Option::is_none)
    }

    fn home(&self, job: JobKey) -> u16 {
        (job.id % u64::from(self.config.workers)) as u16
    }

    fn is_home(&self, job: JobKey) -> bool {
        self.home(job) == self.config.worker
    }

    fn tell(&mut self, worker: u16, tell: Tell) {
        self.outputs.push_back(Output::Tell { worker, tell });
    }

    fn tell_others(&mut self, tell: &Tell) {
        for worker in (0..self.config.workers).filter(|&worker| worker != self.config.worker) {
            self.outputs.push_back(Output::Tell { worker, tell: tell.clone() });
        }
    }

    fn tick(&mut self) {
        self.wake_limited();
        self.follow_up();
        if self.now < self.next_report {
            return;
        }
        self.next_report = self.now + REPORT_INTERVAL;
        self.resume_late();
        self.watch_storage();
        self.take_buffers_back();
        self.watch_lanes();
        self.watch_sends();
        self.watch_receives();
        self.hash_known();
        self.pump_all();
    }
}

/// Between two progress reports.
const REPORT_INTERVAL: Time = 200_000_000;
/// Outputs that may wait before no more input is taken: a few turns' of a driver, and some megabytes.
const OUTPUTS_MAX: usize = 16_384;

#[cfg(test)]
impl Config {
    /// For unit tests: of the only worker, which has so many lanes at most and no buffers.
    fn for_lanes(lanes: u16) -> Self {
        Self {
            worker: 0,
            workers: 1,
            send_buffers: Vec::new(),
            receive_buffers: Vec::new(),
            initial_streams: lanes,
            max_streams: lanes,
            packs_max: 1,
            objects_max: 1,
            jobs_max: 8,
            patience: 60_000_000_000,
        }
    }
}
