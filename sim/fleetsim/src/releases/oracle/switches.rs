//! A site that has begun a switch finishes or undoes it alone, and never changes its tree under a running hook.
use dwcp_orchestration::order::{ORDERS, Order};

use super::history::History;
use super::{Context, named_site};
use crate::fleet::{Build, Event, World};
use crate::releases::Command;

/// By the node's index.
pub(super) struct Switches(Vec<Switch>);

#[derive(Default, Clone)]
struct Switch {
    /// The build that the site has decided to switch to, until it has.
    decided: Option<Build>,
    /// An order has delivered the current tree. A site does not return from a tree that an exchange has brought back.
    is_delivered: bool,
    is_hook_running: bool,
    /// How often the hook was interrupted since it last ended or an operator ran it.
    interruptions: u32,
    /// The time of the last exchange, hook or crash, while the site has neither finished nor undone its switch.
    unfinished_ms: Option<u64>,
}

impl Switches {
    pub(super) fn new(world: &World) -> Self {
        Self(vec![Switch::default(); world.nodes.len()])
    }

    pub(super) fn handle_restore(&mut self, index: usize) {
        self.0[index].unfinished_ms = None;
        self.0[index].interruptions = 0;
    }

    pub(super) fn handle_command(&mut self, command: &Command) {
        if let Command::Repair(request) = command {
            self.0[named_site(request.sites.as_ref()).expect("a repair names its site")].interruptions = 0;
        }
    }

    /// The history includes the event already.
    pub(super) fn handle_event(&mut self, context: &mut Context<'_>, event: Event) {
        let history = context.history;
        match event {
            Event::Switching(index, order, build) => {
                self.0[index].decided = Some(build).filter(|_| !is_plain_rollback(context.world, order));
            }
            // An edit is a new reason to run the hook.
            Event::EditsSaved(index, _) | Event::EditsDeleted(index, _) => self.0[index].interruptions = 0,
            Event::Exchanged(index, build) => {
                let switch = &mut self.0[index];
                switch.is_delivered = switch.decided.take() == Some(build);
                context.require(!switch.is_hook_running, "a tree was exchanged under a running hook", event);
                switch.unfinished_ms = Some(context.world.now_ms());
                switch.interruptions = 0;
            }
            Event::HookStarted(index, ..) => {
                let switch = &mut self.0[index];
                context.require(!switch.is_hook_running, "two hooks run at once", event);
                let has_new_reason = history.sites[index].is_disturbed || history.has_rolled_back;
                let is_bounded = switch.interruptions < INTERRUPTIONS_MAX || has_new_reason;
                context.require(is_bounded, "a hook keeps resetting its machine", event);
                switch.is_hook_running = true;
            }
            Event::HookEnded(index, _, build, _) => {
                let switch = &mut self.0[index];
                switch.is_hook_running = false;
                switch.interruptions = 0;
                if !switch.must_return(history, index, build) {
                    switch.unfinished_ms = None;
                } else if switch.unfinished_ms.is_some() {
                    context.report.count("returns");
                }
            }
            Event::Crashed(index) => {
                context.report.count("crashes");
                let switch = &mut self.0[index];
                switch.interruptions += u32::from(std::mem::take(&mut switch.is_hook_running));
            }
            Event::Wrote(_) => {}
        }
    }

    pub(super) fn check_progress(&mut self, context: &mut Context<'_>) {
        let world = context.world;
        for (index, (node, switch)) in world.nodes.iter().zip(&mut self.0).enumerate() {
            let Some(unfinished_ms) = switch.unfinished_ms else { continue };
            let build = node.trees.build().unwrap_or_default();
            // A hook that was interrupted may count as failed, which ends the switch unless the site must return.
            // So may any restart on a full disk, because the site can neither tell whether the hook had begun nor count it.
            let was_interrupted =
                switch.interruptions > 0 || (node.is_full && node.started_ms >= unfinished_ms);
            let may_stay = was_interrupted && !switch.must_return(context.history, index, build);
            if !node.is_up() || switch.is_hook_running || may_stay {
                switch.unfinished_ms = (!may_stay).then(|| world.now_ms());
                continue;
            }
            let violation = if node.is_full {
                "a site with a full disk stays in the middle of a switch"
            } else if world.is_connected(index) {
                "a site stays in the middle of a switch"
            } else {
                "a site without the hub stays in the middle of a switch"
            };
            context.require(
                world.now_ms() - unfinished_ms.max(node.started_ms) < SWITCH_MS_MAX,
                violation,
                index,
            );
        }
    }
}

impl Switch {
    fn must_return(&self, history: &History, index: usize, build: Build) -> bool {
        let site = &history.sites[index];
        let has_option = history.builds.get(&build).is_some_and(|released| released.options.auto_rollback);
        has_option && self.is_delivered && site.worked.is_some() && !site.succeeded.contains(&build)
    }
}

/// Whether an order is a rollback that lacks `--auto-rollback`, as that to the result of an exchange does.
fn is_plain_rollback(world: &World, id: u64) -> bool {
    let records = world.cluster.records();
    let record = records.table(ORDERS).find(|record| record.serial == id);
    let order = record.and_then(|record| serde_json::from_slice::<Order>(&record.value).ok());
    order.is_some_and(|order| order.undone().is_some() && !order.auto_rollback())
}

const INTERRUPTIONS_MAX: u32 = 5;
/// The time that a running site may take for the next step of its switch.
const SWITCH_MS_MAX: u64 = 8000;
