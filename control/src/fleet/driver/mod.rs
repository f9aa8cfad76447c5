//! Drives the member's core. It has its own thread, so that its work on a large fleet delays no other request. The
//! outputs are performed on the async runtime.
mod files;
mod host;
mod memo;
mod outputs;
mod replica;

use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use dwcp_cluster::LocalMember;
use dwcp_member::fleet::{Service, reports};
use dwcp_member::ports::Replica;
use dwcp_member::runtime::{Now, Task};
use dwcp_member::{Core, Input};
use ring::rand::{SystemRandom, generate};
use tokio::task::JoinSet;

use super::Fleet;
use super::handle::Message;
use host::NodeHost;
use outputs::Performer;
use replica::RunningReplica;

pub(super) fn start(fleet: &Arc<Fleet>) {
    let Some(inbox) = fleet.core.take_inbox() else { return };
    tokio::spawn(forward_cluster(Arc::clone(fleet)));
    tokio::spawn(forward_parts(Arc::clone(fleet)));
    let performer = Performer::start(Arc::clone(fleet));
    let fleet = Arc::clone(fleet);
    let thread = std::thread::Builder::new().name("fleet".into());
    thread.spawn(move || Driver::new(fleet, performer).run(&inbox)).expect("control can start its threads");
}

struct Driver {
    fleet: Arc<Fleet>,
    performer: Performer,
    /// The replica that the core knows.
    local: Option<Arc<LocalMember>>,
    commands: Vec<Task<()>>,
    core: Core,
}

impl Driver {
    fn new(fleet: Arc<Fleet>, performer: Performer) -> Self {
        let seed = generate(&SystemRandom::new()).expect("getrandom(2) does not fail").expose();
        let core = Core::new(Rc::new(NodeHost(Arc::clone(&fleet))), now(&fleet), seed);
        Self { fleet, performer, local: None, commands: Vec::new(), core }
    }

    fn run(mut self, inbox: &mpsc::Receiver<Message>) {
        let mut orders = self.core.fleet().watch_orders();
        let mut first = None;
        loop {
            let messages: Vec<Message> = first.into_iter().chain(inbox.try_iter()).collect();
            // The state is read after the messages, so it includes each write whose result is among them.
            let now = self.update();
            for message in messages {
                match message {
                    Message::Input(input) => self.core.handle(now, input()),
                    Message::Command(start) => self.commands.push(start(&mut self.core)),
                }
            }
            while let Some(output) = self.core.poll_output() {
                self.performer.perform(output, self.local.as_ref());
            }
            self.commands.retain(|command| !command.is_finished());
            self.fleet.core.publish(reports::summary(self.core.fleet()), orders.mark_seen());
            let timeout = self.core.poll_timeout().map(|at| at.saturating_duration_since(Instant::now()));
            first = inbox.recv_timeout(timeout.unwrap_or(Duration::MAX)).ok();
        }
    }

    /// Gives the core the time and the cluster's state.
    fn update(&mut self) -> Now {
        let now = now(&self.fleet);
        let local = self.fleet.cluster.member().ok();
        if local.as_ref().map(Arc::as_ptr) != self.local.as_ref().map(Arc::as_ptr) {
            let replica = |local| Rc::new(RunningReplica::new(&self.fleet, local)) as Rc<dyn Replica>;
            self.core.handle(now, Input::Replica(local.as_ref().map(replica)));
            self.local = local;
        }
        let state = self.local.as_ref().map(|local| local.records_and_roster());
        self.core
            .handle(now, state.map_or(Input::Timeout, |(records, roster)| Input::State(records, roster)));
        now
    }
}

fn now(fleet: &Fleet) -> Now {
    let crate::util::Now { uptime, unix_ms } = fleet.node.now();
    Now { instant: Instant::now(), monotonic_ns: dwcp_sys::clock::monotonic_ns(), uptime, unix_ms }
}

/// Wakes the driver when the cluster changes, and passes the calls of other members on.
async fn forward_cluster(fleet: Arc<Fleet>) {
    let mut membership = fleet.cluster.watch_member();
    loop {
        let mut tasks = JoinSet::new();
        if let Some(local) = membership.borrow_and_update().clone() {
            for service in Service::ALL {
                tasks.spawn(forward_calls(Arc::clone(&fleet), Arc::clone(&local), service));
            }
            tasks.spawn(forward_state(Arc::clone(&fleet), local));
        }
        fleet.core.give(|| Input::Timeout);
        if membership.changed().await.is_err() {
            return;
        }
    }
}

async fn forward_calls(fleet: Arc<Fleet>, local: Arc<LocalMember>, service: Service) {
    let mut calls = local.serve(service.name());
    while let Some(call) = calls.recv().await {
        fleet.core.give(move || Input::Call(service, call));
    }
}

async fn forward_state(fleet: Arc<Fleet>, local: Arc<LocalMember>) {
    let mut records = local.watch_records();
    let mut roster = local.watch_roster();
    loop {
        tokio::select! {
            Ok(()) = records.changed() => {}
            Ok(()) = roster.changed() => {}
            else => return,
        }
        fleet.core.give(|| Input::Timeout);
    }
}

async fn forward_parts(fleet: Arc<Fleet>) {
    let mut parts = fleet.swarms.watch();
    while parts.changed().await.is_ok() {
        fleet.core.give(|| Input::PartsChanged);
    }
}
