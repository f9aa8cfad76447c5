//! A simulated node: its workers and their shared files, packs, scanners and receiving trees.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use dwcp_abi::wire::{FrameHeader, PathLabel, TASK_PAYLOAD_MAX, TreeOptions};
use dwcp_engine::paths::{Ending, LaneWatch, PathTable, Ticket, Usage};
use dwcp_engine::{
    BufferId, Config, Engine, FileId, JobKey, LaneId, Offers, PackId, PartialFilePolicy, PathId, PeerId,
    Time, WorkerMessage,
};

use crate::op::Completion;
use crate::partial::Partial;
use crate::scenario::{SECOND, Scenario};

/// A dial in progress.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dial {
    pub(crate) path: PathId,
    pub(crate) link: usize,
    pub(crate) label: PathLabel,
    pub(crate) deadline: Time,
}

/// One node of a run.
#[derive(Default)]
pub(super) struct Node {
    pub(super) up: bool,
    /// Counts the node's crashes. Events of an earlier epoch are dropped.
    pub(super) epoch: u32,
    pub(super) instance: u64,
    pub(super) workers: Vec<Worker>,
    pub(super) files: BTreeMap<FileId, File>,
    pub(super) packs: BTreeMap<PackId, Rc<Vec<u8>>>,
    pub(super) scanners: BTreeMap<JobKey, Scanner>,
    pub(super) trees: BTreeMap<JobKey, Tree>,
    /// Jobs whose trees are closed. Speculative packs do not wait for them.
    pub(super) closed_trees: BTreeSet<JobKey>,
    pub(super) paths: PathTable,
    pub(super) dials: BTreeMap<u64, (Dial, Usage)>,
    /// Files that have their final name, by job and entry.
    pub(super) visible: BTreeMap<(usize, usize), Rc<Vec<u8>>>,
    /// Partial files that are kept for the next attempt, by job and entry.
    pub(super) partial_files: BTreeMap<(usize, usize), Partial>,
    pub(super) next_number: u64,
}

/// One worker: its engine and the fake driver's state.
pub(super) struct Worker {
    pub(super) engine: Engine,
    pub(super) buffers: Vec<Vec<u8>>,
    /// Buffers that an operation is using.
    pub(super) busy: BTreeSet<BufferId>,
    pub(super) lanes: Vec<Option<Lane>>,
    pub(super) completions: Vec<Completion>,
    pub(super) messages: VecDeque<(u16, WorkerMessage)>,
    pub(super) wake_time: Option<Time>,
}

/// The driver's end of a lane.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) connection: usize,
    pub(super) side: usize,
    pub(super) peer: PeerId,
    pub(super) ticket: Ticket,
    pub(super) watch: LaneWatch,
    /// The handshake is complete and `LaneUp` is queued.
    pub(super) announced: bool,
    /// The engine has received `LaneUp`.
    pub(super) up: bool,
    pub(super) closing: bool,
    /// The engine has received `LaneDown`. The ID is free after this loop iteration.
    pub(super) gone: bool,
    pub(super) sending: Option<(u64, Option<BufferId>)>,
    /// The start of a control frame that has been sent only in part.
    pub(super) begun: Vec<u8>,
    pub(super) inbox: VecDeque<u8>,
    pub(super) task: Option<FrameHeader>,
    pub(super) buffer: Option<BufferId>,
}

/// An open file.
#[derive(Debug)]
pub(super) enum File {
    Source { job: usize, entry: usize, encoding: Encoding },
    Partial { tree: JobKey, partial: Partial, writes: u32, committing: bool },
}

/// How a source's chunks are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    /// Without a baseline.
    Nothing,
    /// As deltas, which the receiver may fail to decode.
    Baseline,
    /// Without a baseline, at the receiver's request.
    PlainOnRequest,
}

/// The sender's side of a job.
#[derive(Debug)]
pub(super) struct Scanner {
    pub(super) serial: u64,
    pub(super) job: Option<usize>,
    /// Entries in this attempt's order.
    pub(super) order: Vec<usize>,
    pub(super) next: usize,
    pub(super) next_object: u64,
    /// Each object's entry, and the entry's version when it was scanned.
    pub(super) objects: BTreeMap<u64, (usize, usize)>,
    /// Objects whose source was found to have changed.
    pub(super) changed: BTreeSet<u64>,
    pub(super) dir_metadata_left: u64,
    pub(super) busy: bool,
    /// Small entries are offered before they are sent.
    pub(super) offers: bool,
    /// Unanswered offers, with their entries.
    pub(super) open_offers: BTreeMap<u64, Vec<usize>>,
    pub(super) offer_id: u64,
    /// Offered entries that the receiver has requested.
    pub(super) wanted: BTreeSet<usize>,
    /// Offer statistics that have not been reported to the engine yet.
    pub(super) unreported: Offers,
    /// A `Fill` is waiting for the reply to an offer.
    pub(super) waits: bool,
}

/// The receiver's side of a job.
#[derive(Debug)]
pub(super) struct Tree {
    pub(super) serial: u64,
    pub(super) attempt: u32,
    pub(super) options: TreeOptions,
    /// The sender has asked for baselines.
    pub(super) baselines: bool,
    pub(super) job: Option<usize>,
    pub(super) ready: bool,
    pub(super) objects: BTreeMap<u64, TreeObject>,
    pub(super) packs: BTreeSet<u64>,
    pub(super) failures: u64,
    pub(super) text: String,
}

/// An object that a pack announced.
#[derive(Debug)]
pub(super) struct TreeObject {
    pub(super) entry: usize,
    pub(super) file: Option<FileId>,
    pub(super) target: dwcp_engine::TargetState,
}

impl Node {
    pub(super) fn new() -> Self {
        Self { ..Self::default() }
    }

    /// Restarts the process. Only the files on disk survive.
    pub(super) fn boot(&mut self, instance: u64, workers: u16, scenario: &Scenario) {
        let (visible, partial_files) =
            (std::mem::take(&mut self.visible), std::mem::take(&mut self.partial_files));
        let (epoch, next_number) = (self.epoch, self.next_number);
        *self = Self { up: true, epoch, instance, visible, partial_files, next_number, ..Self::new() };
        self.workers = (0..workers).map(|worker| Worker::new(worker, workers, scenario)).collect();
    }

    pub(super) fn crash(&mut self) {
        self.up = false;
        self.epoch += 1;
        self.keep_partial_files(|_| true);
    }

    pub(super) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Tells the path table that a lane has ended.
    pub(super) fn release(&mut self, now: Time, ticket: Ticket) {
        self.paths.handle_lane_down(now, ticket, Ending::Closed);
    }
}

impl Worker {
    fn new(worker: u16, workers: u16, scenario: &Scenario) -> Self {
        let buffers = scenario.buffers;
        let config = Config {
            worker,
            workers,
            send_buffers: (0..buffers).map(BufferId).collect(),
            receive_buffers: (buffers..2 * buffers).map(BufferId).collect(),
            initial_streams: scenario.streams,
            max_streams: scenario.lanes_max.max(scenario.streams),
            packs_max: scenario.packs_max,
            objects_max: scenario.objects_max,
            jobs_max: JOBS_MAX,
            is_temporary: false,
            timeout: JOB_TIMEOUT,
        };
        Self {
            engine: Engine::new(config),
            buffers: (0..2 * buffers).map(|_| Vec::with_capacity(TASK_PAYLOAD_MAX as usize)).collect(),
            busy: BTreeSet::new(),
            lanes: Vec::new(),
            completions: Vec::new(),
            messages: VecDeque::new(),
            wake_time: None,
        }
    }

    pub(super) fn lane_mut(&mut self, lane: LaneId) -> Option<&mut Lane> {
        self.lanes.get_mut(lane.0 as usize)?.as_mut()
    }

    /// Adds a lane with the lowest free ID.
    pub(super) fn add_lane(&mut self, lane: Lane) -> LaneId {
        let index = self.lanes.iter().position(Option::is_none).unwrap_or(self.lanes.len());
        if index == self.lanes.len() {
            self.lanes.push(None);
        }
        self.lanes[index] = Some(lane);
        LaneId(index as u32)
    }
}

/// Job slots per worker.
pub(super) const JOBS_MAX: usize = 16;
/// How long a job waits for lanes and responses.
pub(super) const JOB_TIMEOUT: Time = 10 * SECOND;

impl Node {
    /// Closes a tree, and keeps or removes its partial files.
    pub(super) fn close_tree(&mut self, key: JobKey, partial_files: PartialFilePolicy) {
        let tree = self.trees.remove(&key);
        self.closed_trees.insert(key);
        match partial_files {
            PartialFilePolicy::Keep => self.keep_partial_files(|tree| tree == key),
            PartialFilePolicy::Remove => {
                self.files.retain(|_, file| !matches!(file, File::Partial { tree, .. } if *tree == key));
                let job = tree.and_then(|tree| tree.job);
                self.partial_files.retain(|&(other, _), _| Some(other) != job);
            }
        }
    }

    /// Closes the partial files of the selected trees and keeps them for the next attempt.
    fn keep_partial_files(&mut self, of: impl Fn(JobKey) -> bool) {
        let left =
            self.files.extract_if(.., |_, file| matches!(file, File::Partial { tree, .. } if of(*tree)));
        for (_, file) in left {
            if let File::Partial { partial, .. } = file {
                self.partial_files.insert((partial.job, partial.entry), partial);
            }
        }
    }
}
