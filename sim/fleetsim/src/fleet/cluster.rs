//! Stands in for consensus, gossip and calls. Writes follow the production rules, and reach each member after a delay.
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use dwcp_cluster::{
    Call, CallError, RecordWrite, Records, Roster, RosterMember, SimulatedRecords, SubmitError, WriteError,
};
use dwcp_member::Input;
use dwcp_member::fleet::Service;
use dwcp_member::ports::{OutgoingCall, Replica as _, Reply};
use rand::RngExt as _;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::host::{Heartbeat, index_of};
use super::{Event, HUB, Node, World};

/// Who votes, and what the other members see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// The hub is the only voter, so nothing is recorded or relayed without it.
    OneVoter,
    /// The cluster has a quorum whichever members are down.
    ManyVoters,
    /// As `OneVoter`, but each shop sees only itself and the hub. That is the least that a partial excerpt has.
    Partial,
}

/// The replicated state.
pub struct Cluster {
    /// The number of changes of the records and the roster.
    pub revision: u64,
    /// Whether consensus decides writes. Gossip and calls continue without it.
    pub has_quorum: bool,
    /// The probability that a writer sees a timeout although its write is submitted.
    pub in_doubt: f64,
    /// The write that was applied last.
    pub(crate) last_write: RecordWrite,
    layout: Layout,
    whole: View,
    /// Each shop's view in the partial layout.
    excerpts: BTreeMap<usize, View>,
    /// The latest gossip of each member that the voters have.
    relayed: BTreeMap<usize, Heartbeat>,
    /// The members to which a new state is on its way.
    notified: BTreeSet<usize>,
}

#[derive(Default)]
struct View {
    store: SimulatedRecords,
    roster: Arc<Roster>,
    /// The cluster's revision at the view's last change.
    revision: u64,
}

/// A call that a node has not answered yet.
pub(super) struct OpenCall {
    caller: usize,
    answer: oneshot::Receiver<Vec<u8>>,
    reply: CallReply,
}

/// The answer or the timeout takes the reply, whichever comes first.
type CallReply = Rc<Cell<Option<Reply<Result<Vec<u8>, CallError>>>>>;

impl Cluster {
    pub(super) fn new(layout: Layout, nodes: &[Node]) -> Self {
        let member = |node: &Node| RosterMember {
            name: node.name.clone(),
            site: node.name.clone(),
            fingerprint: node.host.fingerprint(),
            replica: node.host.id(),
            data_address: Some(format!("{}.example.net:9000", node.name)),
            supports_fleet: true,
            supports_restriction: true,
            ..RosterMember::default()
        };
        let shops = (1..nodes.len()).filter(|_| layout == Layout::Partial);
        let mut cluster = Self {
            revision: 0,
            has_quorum: true,
            in_doubt: 0.0,
            last_write: RecordWrite::default(),
            layout,
            whole: View::default(),
            excerpts: shops.map(|index| (index, View::default())).collect(),
            relayed: BTreeMap::new(),
            notified: BTreeSet::new(),
        };
        cluster.change_members(|members| *members = nodes.iter().map(member).collect());
        cluster
    }

    /// The current records.
    pub fn records(&self) -> Records {
        self.whole.store.records()
    }

    /// The current members.
    pub fn roster(&self) -> &Roster {
        &self.whole.roster
    }

    /// Changes the roster with the owner key. Each member learns of that within a second.
    pub fn change_members(&mut self, change: impl FnOnce(&mut Vec<RosterMember>)) {
        let mut members = self.whole.roster.members.clone();
        change(&mut members);
        self.revision += 1;
        let roster = |members| {
            Arc::new(Roster { members, is_fleet_enabled: true, is_caught_up: true, ..Roster::default() })
        };
        for (index, excerpt) in &mut self.excerpts {
            excerpt.roster =
                roster(members.iter().filter(|it| [HUB, *index].contains(&index_of(it))).cloned().collect());
            excerpt.revision = self.revision;
        }
        self.whole.roster = roster(members);
        self.whole.revision = self.revision;
    }

    /// Applies a write of the member `writer`, and returns the members whose views have changed.
    pub fn write(&mut self, writer: usize, mut write: RecordWrite) -> Result<Vec<usize>, WriteError> {
        let roster = &self.whole.roster;
        let member = roster.by_replica(dwcp_consensus::ReplicaId(writer as u16));
        let signer = member.ok_or(WriteError::Rejected("the writer is not a member".into()))?.fingerprint;
        self.whole.store.write(signer, &write, roster)?;
        self.revision += 1;
        self.whole.revision = self.revision;
        // An excerpt numbers its versions by itself.
        write.conditions.clear();
        let readers = if writer == HUB { 0..usize::MAX } else { writer..writer + 1 };
        for (_, excerpt) in self.excerpts.range_mut(readers) {
            excerpt.store.write(signer, &write, roster)?;
            excerpt.revision = self.revision;
        }
        self.last_write = write;
        let is_private = self.excerpts.contains_key(&writer);
        Ok(if is_private { vec![HUB, writer] } else { roster.members.iter().map(index_of).collect() })
    }

    pub(super) fn state_before_catching_up(&self) -> Input {
        Input::State(
            Arc::default(),
            Arc::new(Roster { cluster: self.whole.roster.cluster, ..Roster::default() }),
        )
    }

    pub(super) fn handle_crash(&mut self, index: usize) {
        self.notified.remove(&index);
        if index == HUB && self.layout != Layout::ManyVoters {
            self.relayed.clear();
        }
    }

    fn view(&self, index: usize) -> &View {
        self.excerpts.get(&index).unwrap_or(&self.whole)
    }
}

impl World {
    /// Whether a node runs, and reaches a quorum.
    pub fn is_connected(&self, index: usize) -> bool {
        let is_online = |index: usize| self.nodes[index].is_up() && !self.nodes[index].is_cut;
        match self.cluster.layout {
            _ if self.cluster.roster().by_replica(self.nodes[index].host.id()).is_none() => false,
            Layout::ManyVoters => is_online(index),
            Layout::OneVoter | Layout::Partial if index == HUB => self.nodes[HUB].is_up(),
            Layout::OneVoter | Layout::Partial => is_online(index) && is_online(HUB),
        }
    }

    fn has_route(&self, from: usize, to: usize) -> bool {
        from == to || (self.is_connected(from) && self.is_connected(to))
    }
}

/// One round of a member's gossip, in which it also catches up.
pub(super) fn exchange(world: &mut World, index: usize) {
    if !world.is_connected(index) {
        return;
    }
    let now_ms = world.now_ms();
    let host = Rc::clone(&world.nodes[index].host);
    let mut memory = host.memory.borrow_mut();
    if world.cluster.has_quorum {
        memory.contact_ms = Some(now_ms);
    }
    let own = Heartbeat {
        sent_ms: now_ms,
        received_ms: now_ms,
        clock_offset_ms: host.clock_offset_ms.get(),
        facts: Rc::clone(&memory.facts),
    };
    world.cluster.relayed.insert(index, own);
    for other in world.cluster.view(index).roster.members.iter().map(index_of).filter(|other| *other != index)
    {
        let Some(relayed) = world.cluster.relayed.get(&other) else { continue };
        // A member that has just started takes an old heartbeat for a new one.
        if memory.heard.get(&other).is_none_or(|heard| heard.sent_ms < relayed.sent_ms) {
            memory.heard.insert(other, Heartbeat { received_ms: now_ms, ..relayed.clone() });
        }
    }
    drop(memory);
    deliver_state(world, index);
}

fn deliver_state(world: &mut World, index: usize) {
    let view = world.cluster.view(index);
    if world.is_connected(index) && world.nodes[index].revision < view.revision {
        let node = &mut world.nodes[index];
        node.revision = view.revision;
        node.host.set_roster(&view.roster);
        world.give(index, Input::State(Arc::new(view.store.records()), Arc::clone(&view.roster)));
    }
}

pub(super) fn write(
    world: &mut World,
    index: usize,
    write: RecordWrite,
    reply: Reply<Result<Arc<Records>, WriteError>>,
) {
    world.after(index, DELAY_MS, move |world| {
        if !world.is_connected(index) || !world.cluster.has_quorum {
            return time_out(world, index, reply);
        }
        if world.cluster.in_doubt > 0.0 && world.random.random_bool(world.cluster.in_doubt) {
            // Consensus has the write, so it may apply it after the timeout, and after a crash of the writer.
            let delay_ms = world.random.random_range(LATE_WRITE_MS);
            world.schedule(delay_ms, move |world| {
                if world.cluster.has_quorum {
                    // The writer never learns the result.
                    let _result = commit(world, index, write);
                }
            });
            return time_out(world, index, reply);
        }
        let result = commit(world, index, write);
        if !world.survives_durable_step(index) {
            return;
        }
        world.after(index, DELAY_MS, move |world| {
            if !world.is_connected(index) {
                return time_out(world, index, reply);
            }
            deliver_state(world, index);
            let records = Arc::new(world.cluster.view(index).store.records());
            world.give(index, Input::Completed(reply.with(result.map(|()| records))));
        });
    });
}

fn commit(world: &mut World, index: usize, write: RecordWrite) -> Result<(), WriteError> {
    let readers = world.cluster.write(index, write)?;
    world.note(Event::Wrote(index));
    readers.into_iter().for_each(|reader| notify(world, reader));
    Ok(())
}

fn time_out(world: &mut World, index: usize, reply: Reply<Result<Arc<Records>, WriteError>>) {
    let completion = reply.with(Err(WriteError::InDoubt(SubmitError::Timeout)));
    world.after(index, 3000..6000, move |world| world.give(index, Input::Completed(completion)));
}

fn notify(world: &mut World, index: usize) {
    if world.is_connected(index) && world.cluster.notified.insert(index) {
        world.after(index, REPLICATION_MS, move |world| {
            world.cluster.notified.remove(&index);
            deliver_state(world, index);
        });
    }
}

pub(super) fn call(
    world: &mut World,
    caller: usize,
    call: OutgoingCall,
    reply: Reply<Result<Vec<u8>, CallError>>,
) {
    let reply = Rc::new(Cell::new(Some(reply)));
    let timeout_ms = call.timeout.as_millis() as u64;
    end_call(world, caller, Rc::clone(&reply), timeout_ms..timeout_ms + 1, Err(CallError::Timeout));
    world.after(caller, DELAY_MS, move |world| {
        let to = call.to.0.into();
        if !world.has_route(caller, to) {
            return end_call(world, caller, reply, DELAY_MS, Err(CallError::Unreachable));
        }
        let service =
            Service::ALL.into_iter().find(|it| it.name() == call.service).expect("the service exists");
        let (sender, answer) = oneshot::channel();
        world.nodes[to].open_calls.push(OpenCall { caller, answer, reply });
        let from = world.nodes[caller].host.id();
        world.give(to, Input::Call(service, Call { from, request: call.request, reply: sender }));
    });
}

/// Sends the answers that a node has just given. An answer is lost if the route has gone.
pub(super) fn return_answers(world: &mut World, index: usize) {
    for mut call in std::mem::take(&mut world.nodes[index].open_calls) {
        match call.answer.try_recv() {
            Err(TryRecvError::Empty) => world.nodes[index].open_calls.push(call),
            _ if !world.has_route(index, call.caller) => {}
            answer => {
                end_call(world, call.caller, call.reply, DELAY_MS, answer.map_err(|_| CallError::Dropped))
            }
        }
    }
}

fn end_call(
    world: &mut World,
    caller: usize,
    reply: CallReply,
    delay_ms: Range<u64>,
    result: Result<Vec<u8>, CallError>,
) {
    world.after(caller, delay_ms, move |world| {
        if let Some(reply) = reply.take() {
            world.give(caller, Input::Completed(reply.with(result)));
        }
    });
}

/// The time that a message takes in one direction.
const DELAY_MS: Range<u64> = 5..100;
const LATE_WRITE_MS: Range<u64> = 0..8000;
const REPLICATION_MS: Range<u64> = 5..400;
