//! What the operators have ordered, and what has happened at each site.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_api::{OrderAction, ReleaseAction, ReleaseOptions, RepairAction};
use dwcp_orchestration::order::{ORDERS, Order};
use dwcp_orchestration::release::{Candidate, Record};

use super::{FirstSwitch, build_of, named_site};
use crate::fleet::{Build, Event, HUB, World};
use crate::releases::Command;

#[derive(Default)]
pub(crate) struct History {
    /// By the node's index.
    pub(super) sites: Vec<Site>,
    pub(super) builds: BTreeMap<Build, Released>,
    /// The stored records by their selectors.
    pub(crate) records: BTreeMap<String, Record>,
    /// When the hub last wrote a record.
    pub(super) recorded_ms: u64,
    /// A rollback may deliver any build to any site, and at any time.
    pub(super) has_rolled_back: bool,
    /// The orders that an operator has tried to cancel.
    pub(super) cancelled: BTreeSet<u64>,
    last_build: Build,
}

/// What is known about one site.
#[derive(Default, Clone)]
pub(super) struct Site {
    /// When its tree, its label, its clock or its connection last changed.
    pub(super) changed_ms: u64,
    /// Since when it has run its current tree with a hook that has succeeded.
    pub(super) working_since_ms: Option<u64>,
    /// It was relabelled or restored, so its orders may run again.
    pub(super) is_disturbed: bool,
    /// Every selector that has matched it.
    pub(super) selectors: BTreeSet<String>,
    pub(super) tried: BTreeSet<Build>,
    pub(super) succeeded: BTreeSet<Build>,
    /// The last build that has worked, unless a restore may have taken it away.
    pub(super) worked: Option<Build>,
    pub(super) has_failed: bool,
    pub(super) is_repair_ordered: bool,
    is_hook_running: bool,
}

/// What is known about the release of one build.
#[derive(Default)]
pub(super) struct Released {
    pub(super) selector: String,
    pub(super) options: ReleaseOptions,
    /// The sites at which its hook has failed, although it had never failed there before, and the order of each failure. A
    /// rollback may deliver the build again, and its failures are not those of the release.
    pub(super) new_failures: BTreeMap<usize, u64>,
    /// How often an operator has promoted or resumed it.
    pub(super) overruled: usize,
}

/// The release that has brought a build to a site.
pub(super) struct Delivery<'a> {
    /// The first order of the build.
    pub(super) id: u64,
    pub(super) order: Order,
    pub(super) released: &'a Released,
    /// The stored candidate, if that is this release.
    pub(super) candidate: Option<&'a Candidate>,
    /// That holds also while the stored record does not include the order yet.
    pub(super) is_candidate: bool,
}

impl History {
    pub(super) fn new(world: &World) -> Self {
        let site = Site { selectors: ["all", "land=fr"].map(String::from).into(), ..Site::default() };
        Self { sites: vec![site; world.nodes.len()], ..Self::default() }
    }

    pub(crate) fn next_build(&mut self) -> Build {
        self.last_build += 1;
        self.last_build
    }

    /// Notes a change of a site's clock or files, which the hub learns only after a while.
    pub(crate) fn handle_change(&mut self, world: &World, index: usize) {
        self.sites[index].changed_ms = world.now_ms();
    }

    pub(crate) fn handle_label(&mut self, world: &World, index: usize, land: &str) {
        self.handle_change(world, index);
        let site = &mut self.sites[index];
        site.selectors.insert(format!("land={land}"));
        site.is_disturbed = true;
    }

    pub(super) fn handle_restore(&mut self, world: &World, index: usize) {
        let site = &mut self.sites[index];
        site.is_disturbed = true;
        site.worked = None;
        site.working_since_ms = Some(world.now_ms());
    }

    pub(super) fn handle_command(&mut self, command: &Command) {
        match command {
            Command::Create(build, selector, options) => {
                let released =
                    Released { selector: selector.clone(), options: options.clone(), ..Released::default() };
                self.builds.insert(*build, released);
            }
            Command::Change(change) if change.action == ReleaseAction::Promote => {
                let named =
                    change.release.as_ref().and_then(|name| name.strip_prefix('v')?.parse::<Build>().ok());
                let promoted =
                    self.builds.iter_mut().filter(|(build, _)| named.is_none_or(|named| named == **build));
                promoted.for_each(|(_, released)| released.overruled += 1);
            }
            Command::Order(_, OrderAction::Resume) => {
                self.builds.values_mut().for_each(|it| it.overruled += 1)
            }
            Command::Order(id, OrderAction::Cancel) => drop(self.cancelled.insert(*id)),
            Command::RollBack(_) => self.has_rolled_back = true,
            Command::Repair(request) => {
                let index = named_site(request.sites.as_ref()).expect("a repair names its site");
                self.sites[index].is_repair_ordered |= request.action == RepairAction::Repair;
            }
            Command::Change(_) | Command::Order(..) => {}
        }
    }

    pub(super) fn handle_event(&mut self, world: &World, event: Event) {
        match event {
            Event::Exchanged(index, build) => {
                let site = &mut self.sites[index];
                site.tried.insert(build);
                site.working_since_ms = None;
                site.changed_ms = world.now_ms();
            }
            Event::HookStarted(index, ..) => self.sites[index].is_hook_running = true,
            Event::HookEnded(..) => self.handle_hook(world, event),
            Event::Crashed(index) => {
                let site = &mut self.sites[index];
                site.has_failed |= std::mem::take(&mut site.is_hook_running);
            }
            Event::Wrote(HUB) => self.recorded_ms = world.now_ms(),
            Event::Switching(..) | Event::EditsSaved(..) | Event::EditsDeleted(..) | Event::Wrote(_) => {}
        }
    }

    pub(super) fn handle_second(&mut self, world: &World) {
        for (index, site) in self.sites.iter_mut().enumerate() {
            // A site reports neither without its connection nor in the middle of its hook.
            if !world.is_connected(index) || !world.is_connected(HUB) || site.is_hook_running {
                site.changed_ms = world.now_ms();
            }
        }
    }

    /// The release of a switch. There is none if a rollback may have caused it.
    pub(super) fn delivery(&self, world: &World, switch: FirstSwitch) -> Option<Delivery<'_>> {
        let records = world.cluster.records();
        let orders = records
            .table(ORDERS)
            .filter_map(|it| Some((it.serial, serde_json::from_slice::<Order>(&it.value).ok()?)));
        let (id, order) =
            orders.filter(|(_, order)| build_of(order) == switch.build).min_by_key(|(id, _)| *id)?;
        if order.undone().is_some() || (id != switch.order && self.has_rolled_back) {
            return None;
        }
        let released = &self.builds[&switch.build];
        let record = self.records.get(&released.selector);
        let candidate = record.and_then(|record| record.candidate_of(id));
        let is_candidate = candidate.is_some() || record.is_none_or(|it| it.last_order < id);
        Some(Delivery { id, order, released, candidate, is_candidate })
    }

    fn handle_hook(&mut self, world: &World, event: Event) {
        let Event::HookEnded(index, order, build, works) = event else { return };
        let site = &mut self.sites[index];
        site.is_hook_running = false;
        site.changed_ms = world.now_ms();
        site.working_since_ms = works.then(|| site.working_since_ms.unwrap_or(world.now_ms()));
        let Some(released) = self.builds.get_mut(&build) else { return };
        if works {
            site.worked = Some(build);
            site.succeeded.insert(build);
            released.new_failures.remove(&index);
        } else if !std::mem::replace(&mut site.has_failed, true) {
            released.new_failures.insert(index, order);
        }
    }
}
