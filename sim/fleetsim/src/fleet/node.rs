//! One machine: its process, its disks, its clock and the faults that it has.
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use dwcp_member::Core;
use dwcp_member::runtime::{Now, Task};

use super::cluster::OpenCall;
use super::host::SimulatedHost;
use super::trees::Trees;

/// A member's machine.
pub struct Node {
    /// The member's name.
    pub name: String,
    /// The files in its state directory.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The trees at the path of the releases.
    pub trees: Trees,
    /// Whether its line is down.
    pub is_cut: bool,
    /// Whether the disk with its state and its trees is full.
    pub is_full: bool,
    /// Whether its hook fails with every build.
    pub is_broken: bool,
    /// It crashes once it has taken this many more durable steps.
    pub crashes_after: Option<u32>,
    /// The number of changes of the cluster that its core has seen.
    pub revision: u64,
    /// When it last started.
    pub started_ms: u64,
    /// The real time that its core has taken.
    pub busy: Duration,
    pub(crate) host: Rc<SimulatedHost>,
    pub(super) commands: Vec<Task<()>>,
    pub(super) core: Option<Core>,
    pub(super) incarnation: u64,
    /// The timeouts of the core for which a step is scheduled.
    pub(super) timeouts: BTreeSet<Instant>,
    pub(super) open_calls: Vec<OpenCall>,
}

impl Node {
    pub(super) fn new(index: usize, yaml: &str, now_ms: &Rc<Cell<u64>>) -> Self {
        Self {
            name: format!("n{index}"),
            files: BTreeMap::new(),
            trees: Trees::default(),
            is_cut: false,
            is_full: false,
            is_broken: false,
            crashes_after: None,
            revision: 0,
            started_ms: 0,
            busy: Duration::ZERO,
            host: Rc::new(SimulatedHost::new(index, yaml, Rc::clone(now_ms))),
            commands: Vec::new(),
            core: None,
            incarnation: 0,
            timeouts: BTreeSet::new(),
            open_calls: Vec::new(),
        }
    }

    /// Whether it runs.
    pub fn is_up(&self) -> bool {
        self.core.is_some()
    }

    /// Sets the members that it takes for too old to exchange data with, as pairs of a name and a version.
    pub fn set_outdated_versions(&self, versions: &[(&str, &str)]) {
        let versions = versions.iter().map(|&(name, version)| (name.to_owned(), version.to_owned()));
        self.host.outdated_versions.replace(versions.collect());
    }

    pub(super) fn refuses(&self, other: &Self) -> bool {
        self.host.outdated_versions.borrow().contains_key(&other.name)
    }

    /// Its wall clock.
    pub fn unix_ms(&self) -> u64 {
        (START_UNIX_MS + self.host.now_ms()).saturating_add_signed(self.host.clock_offset_ms.get())
    }

    /// Sets its wall clock.
    pub fn set_clock(&self, unix_ms: u64) {
        self.host
            .clock_offset_ms
            .set(unix_ms.cast_signed() - (START_UNIX_MS + self.host.now_ms()).cast_signed());
    }

    pub(super) fn now(&self, origin: Instant) -> Now {
        let now_ms = self.host.now_ms();
        Now {
            instant: origin + Duration::from_millis(now_ms),
            monotonic_ns: now_ms * 1_000_000,
            uptime: Duration::from_millis(now_ms - self.started_ms),
            unix_ms: self.unix_ms(),
        }
    }

    pub(super) fn boot(&mut self, origin: Instant, seed: [u8; 32]) {
        self.incarnation += 1;
        self.started_ms = self.host.now_ms();
        self.host.clear_memory();
        self.core = Some(Core::new(Rc::<SimulatedHost>::clone(&self.host), self.now(origin), seed));
    }

    pub(super) fn halt(&mut self) {
        self.commands.clear();
        self.core = None;
        self.revision = 0;
        self.timeouts.clear();
        self.open_calls.clear();
        self.host.clear_memory();
    }
}

const START_UNIX_MS: u64 = 1_800_000_000_000;
