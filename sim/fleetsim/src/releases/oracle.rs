//! Judges what happens on the sites' disks by the operators' commands. It reads the stored records only to learn when a
//! wave starts or halts, and uses none of the rules that the members apply to them.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_api::{OrderAction, ReleaseAction, ReleaseChange, ReleaseOptions, RepairAction};
use dwcp_orchestration::order::{ORDERS, Order};
use dwcp_orchestration::release::{Candidate, RECORD_PREFIX, Record, Release, TABLE};

use super::{Command, Report};
use crate::fleet::{Build, Event, World};

#[derive(Default)]
pub(super) struct Oracle {
    pub(super) report: Report,
    /// By the node's index.
    pub(super) sites: Vec<Site>,
    pub(super) builds: BTreeMap<Build, Released>,
    /// The stored records by their selectors, and when one last changed.
    pub(super) records: BTreeMap<String, Record>,
    pub(super) recorded_ms: u64,
    last_build: Build,
    /// For each selector whose waves are held, the revision from which that is certain.
    held_waves: BTreeMap<String, u64>,
    /// The running commands that end holds, and when the last one ended.
    unholding: usize,
    unheld_ms: u64,
    /// A rollback may deliver any build to any site, and at any time.
    has_rolled_back: bool,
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
    selectors: BTreeSet<String>,
    tried: BTreeSet<Build>,
    succeeded: BTreeSet<Build>,
    /// The last build that has worked, unless a restore may have taken it away.
    worked: Option<Build>,
    has_failed: bool,
    is_hook_running: bool,
    /// How often its hook was interrupted since it last ended or an operator ran it.
    interruptions: u32,
    /// The last exchange, hook or crash, while it has neither finished nor undone its switch.
    unfinished_ms: Option<u64>,
    is_repair_ordered: bool,
    /// The revision from which its hold is certain.
    held: Option<u64>,
}

/// What is known about the release of one build.
#[derive(Default)]
pub(super) struct Released {
    pub(super) selector: String,
    pub(super) options: ReleaseOptions,
    /// The sites at which its hook has failed, although it had never failed there before.
    pub(super) new_failures: BTreeSet<usize>,
    /// How often an operator has promoted or resumed it.
    pub(super) overruled: usize,
    /// The revision at which its present halt was stored.
    halted: Option<u64>,
    /// The longest time for which a site has run it without interruption.
    longest_run_ms: u64,
}

impl Oracle {
    pub(super) fn new(world: &World) -> Self {
        let site = Site { selectors: ["all", "land=fr"].map(String::from).into(), ..Site::default() };
        Self { sites: vec![site; world.nodes.len()], ..Self::default() }
    }

    pub(super) fn next_build(&mut self) -> Build {
        self.last_build += 1;
        self.last_build
    }

    /// Notes a violation unless `holds`.
    pub(super) fn require(
        &mut self,
        world: &World,
        holds: bool,
        violation: &'static str,
        subject: impl std::fmt::Debug,
    ) {
        if !holds && !self.report.violations.contains_key(violation) {
            world.trace(format_args!("VIOLATION: {violation}: {subject:?}"));
            self.report.violations.insert(violation, format!("at {} ms: {subject:?}", world.now_ms()));
        }
    }

    pub(super) fn count(&mut self, situation: &'static str) {
        *self.report.situations.entry(situation).or_default() += 1;
    }

    pub(super) fn handle_label(&mut self, world: &World, index: usize, land: &str) {
        let site = &mut self.sites[index];
        site.selectors.insert(format!("land={land}"));
        site.is_disturbed = true;
        site.changed_ms = world.now_ms();
    }

    pub(super) fn handle_restore(&mut self, world: &World, index: usize) {
        let site = &mut self.sites[index];
        site.is_disturbed = true;
        site.worked = None;
        site.unfinished_ms = None;
        site.interruptions = 0;
        site.working_since_ms = Some(world.now_ms());
    }

    /// A command permits something from its start, and forbids something only once it has succeeded.
    pub(super) fn handle_command(&mut self, command: &Command) {
        match command {
            Command::Create(build, selector, options) => {
                self.builds.insert(
                    *build,
                    Released { selector: selector.clone(), options: options.clone(), ..Released::default() },
                );
            }
            Command::Change(change) if ends_holds(change) => {
                self.unholding += 1;
                self.held_waves.clear();
                self.sites.iter_mut().for_each(|site| site.held = None);
            }
            Command::Change(change) if change.action == ReleaseAction::Promote => {
                let named =
                    change.release.as_ref().and_then(|name| name.strip_prefix('v')?.parse::<Build>().ok());
                for (_, released) in
                    self.builds.iter_mut().filter(|(build, _)| named.is_none_or(|named| named == **build))
                {
                    released.overruled += 1;
                }
            }
            Command::Order(_, OrderAction::Resume) => {
                self.builds.values_mut().for_each(|it| it.overruled += 1)
            }
            Command::RollBack(_) => self.has_rolled_back = true,
            Command::Repair(request) => {
                let site =
                    &mut self.sites[named_site(request.sites.as_ref()).expect("a repair names its site")];
                site.is_repair_ordered |= request.action == RepairAction::Repair;
                site.interruptions = 0;
            }
            Command::Change(_) | Command::Order(..) => {}
        }
    }

    pub(super) fn handle_result(
        &mut self,
        world: &World,
        command: &Command,
        started_ms: u64,
        summary: Option<&str>,
    ) {
        let Command::Change(change) = command else { return };
        if ends_holds(change) {
            self.unholding -= 1;
            self.unheld_ms = world.now_ms();
        }
        let Some(summary) = summary else { return };
        if let Some(name) =
            change.release.as_ref().filter(|name| name.starts_with('v') && summary.starts_with('v'))
        {
            let is_meant = summary.split(' ').next() == Some(name);
            self.require(
                world,
                is_meant,
                "a command has changed a release that its operator has not seen",
                summary,
            );
        }
        if change.action == ReleaseAction::Hold && self.unholding == 0 && self.unheld_ms < started_ms {
            self.count("holds");
            let revision = world.cluster.revision;
            match named_site(change.sites.as_ref()) {
                Some(index) => self.sites[index].held = Some(revision),
                None => self.held_waves.extend(change.selector.clone().map(|selector| (selector, revision))),
            }
        }
    }

    pub(super) fn handle_event(&mut self, world: &World, event: Event) {
        let now_ms = world.now_ms();
        match event {
            Event::Switching(index, order, build) if !self.sites[index].tried.contains(&build) => {
                self.check_first_switch(world, index, order, build);
            }
            Event::Exchanged(index, build) => {
                self.require(
                    world,
                    !self.sites[index].is_hook_running,
                    "a tree was exchanged under a running hook",
                    event,
                );
                self.note_runs(world);
                let site = &mut self.sites[index];
                site.tried.insert(build);
                site.working_since_ms = None;
                site.unfinished_ms = Some(now_ms);
                site.interruptions = 0;
                site.changed_ms = now_ms;
            }
            Event::EditsSaved(index, build) | Event::EditsDeleted(index, build) => {
                self.check_edits(world, event, index, build)
            }
            Event::HookStarted(index, ..) => {
                self.require(world, !self.sites[index].is_hook_running, "two hooks run at once", event);
                let is_bounded = self.sites[index].interruptions < INTERRUPTIONS_MAX
                    || self.sites[index].is_disturbed
                    || self.has_rolled_back;
                self.require(world, is_bounded, "a hook keeps resetting its machine", event);
                self.sites[index].is_hook_running = true;
            }
            Event::HookEnded(index, _, build, works) => self.note_hook(world, index, build, works),
            Event::Crashed(index) => {
                self.count("crashes");
                let site = &mut self.sites[index];
                if std::mem::take(&mut site.is_hook_running) {
                    site.interruptions += 1;
                    site.has_failed = true;
                }
            }
            Event::Wrote(crate::fleet::HUB) => self.read_records(world),
            Event::Switching(..) | Event::Wrote(_) => {}
        }
    }

    /// The site acts on the records that it has received, so a later command does not bind it.
    fn check_first_switch(&mut self, world: &World, index: usize, id: u64, build: Build) {
        self.count("switches");
        let event = Event::Switching(index, id, build);
        let node = &world.nodes[index];
        let knows = |revision: Option<u64>| revision.is_some_and(|revision| node.revision >= revision);
        self.require(world, !knows(self.sites[index].held), "a held site has switched", event);
        let records = world.cluster.records();
        let mut orders = records
            .table(ORDERS)
            .filter_map(|it| Some((it.serial, serde_json::from_slice::<Order>(&it.value).ok()?)));
        let Some((first, order)) = orders.find(|(_, order)| build_of(order) == build) else { return };
        if order.options.undone().is_some() || (first != id && self.has_rolled_back) {
            return;
        }
        let released = &self.builds[&build];
        let is_selected = self.sites[index].selectors.contains(&released.selector);
        let is_upgrade = node.trees.current.as_ref().is_some_and(|tree| (1..first).contains(&tree.order));
        let is_timely = !is_upgrade
            || self.sites[index].is_disturbed
            || order.options.release.is_window_open(node.unix_ms());
        let record = self.records.get(&released.selector);
        let is_candidate = record.is_none_or(|it| it.last_order < first || it.candidate_of(first).is_some());
        let is_held = is_candidate && knows(self.held_waves.get(&released.selector).copied());
        let candidate = record.and_then(|record| record.candidate_of(first));
        let is_halted = knows(released.halted) && candidate.is_some_and(|it| !it.silent.contains(&node.name));
        let wave = candidate.map_or(0, |candidate| candidate.wave);
        let is_within_share =
            !is_candidate || self.sites[index].is_disturbed || self.has_place(released, build, wave, index);
        self.require(world, is_selected, "a site has got the build of another group", event);
        self.require(world, is_timely, "a site has switched outside its window", event);
        self.require(world, !is_held, "a site has switched while the waves are held", event);
        self.require(world, !is_halted, "a site has switched during a halt", event);
        self.require(world, is_within_share, "a wave has exceeded its share", event);
    }

    /// Whether a wave has a place for one more site.
    fn has_place(&self, released: &Released, build: Build, wave: u8, index: usize) -> bool {
        let Some(step) = released.options.steps.get(usize::from(wave)) else { return true };
        let canary = named_site(released.options.canaries.as_ref());
        if canary.is_some() && (wave == 0 || canary == Some(index)) {
            return canary == Some(index);
        }
        let group = self.sites[1..].iter().filter(|site| site.selectors.contains(&released.selector));
        let share = group.clone().count() * usize::from(step.percent) / 100;
        // A site that has gone on to another release has given up its place.
        let has_moved_on = |site: &Site| {
            site.is_disturbed
                || self.has_rolled_back
                || site
                    .tried
                    .iter()
                    .any(|other| self.builds.get(other).is_some_and(|it| it.selector != released.selector))
        };
        let taken = group.filter(|site| site.tried.contains(&build) && !has_moved_on(site)).count();
        // If an operator has accepted the failures of a whole wave, the next one needs a site of its own.
        taken < share.max(1) + released.overruled
    }

    fn check_edits(&mut self, world: &World, event: Event, index: usize, build: Build) {
        self.count("undone edits");
        let site = &self.sites[index];
        let is_repair = site.is_repair_ordered || self.builds[&build].options.auto_repair;
        if matches!(event, Event::EditsDeleted(..)) {
            return self.require(world, is_repair, "local data was deleted without a repair", event);
        }
        // A site that has left this tree verifies it when it returns, and so does one whose switch was disturbed.
        let has_reason = site.tried.len() > 1 || site.is_disturbed || site.has_failed || self.has_rolled_back;
        let was_held = self.report.situations.contains_key("holds");
        self.require(
            world,
            is_repair || has_reason || was_held,
            "a site was changed that has run no other release",
            event,
        );
    }

    fn note_hook(&mut self, world: &World, index: usize, build: Build, works: bool) {
        let site = &mut self.sites[index];
        site.is_hook_running = false;
        site.interruptions = 0;
        site.changed_ms = world.now_ms();
        site.working_since_ms = works.then(|| site.working_since_ms.unwrap_or(world.now_ms()));
        let Some(released) = self.builds.get_mut(&build) else {
            site.unfinished_ms = None;
            return;
        };
        if works {
            site.worked = Some(build);
            site.succeeded.insert(build);
            released.new_failures.remove(&index);
        } else if !std::mem::replace(&mut site.has_failed, true) {
            released.new_failures.insert(index);
        }
        if !must_return(site, released, build) {
            site.unfinished_ms = None;
        } else if site.unfinished_ms.is_some() {
            self.count("returns");
        }
    }

    /// Runs once a second. A site that has begun a switch finishes or undoes it alone.
    pub(super) fn check_returns(&mut self, world: &World) {
        self.note_runs(world);
        for (index, node) in world.nodes.iter().enumerate() {
            let site = &mut self.sites[index];
            if !world.is_connected(index) || !world.is_connected(crate::fleet::HUB) || site.is_hook_running {
                site.changed_ms = world.now_ms();
            }
            let Some(unfinished_ms) = site.unfinished_ms else { continue };
            let build = node.trees.build().unwrap_or_default();
            // A hook that was interrupted may count as failed, which ends the switch unless the site must return.
            let may_stay = site.interruptions > 0
                && !self.builds.get(&build).is_some_and(|it| must_return(site, it, build));
            if !node.is_up() || site.is_hook_running || may_stay {
                site.unfinished_ms = (!may_stay).then(|| world.now_ms());
                continue;
            }
            let violation = if node.is_full {
                "a site with a full disk stays in the middle of a switch"
            } else if world.is_connected(index) {
                "a site stays in the middle of a switch"
            } else {
                "a site without the hub stays in the middle of a switch"
            };
            self.require(
                world,
                world.now_ms() - unfinished_ms.max(node.started_ms) < SWITCH_MS_MAX,
                violation,
                index,
            );
        }
    }

    /// Notes for how long each build has run without interruption at any site.
    fn note_runs(&mut self, world: &World) {
        for (node, site) in world.nodes.iter().zip(&self.sites).filter(|(node, _)| node.is_up()) {
            let Some(since_ms) = site.working_since_ms else { continue };
            if let Some(released) = node.trees.build().and_then(|build| self.builds.get_mut(&build)) {
                released.longest_run_ms =
                    released.longest_run_ms.max(1 + world.now_ms() - since_ms.max(node.started_ms));
            }
        }
    }

    fn read_records(&mut self, world: &World) {
        self.note_runs(world);
        self.recorded_ms = world.now_ms();
        for stored in world.cluster.records().with_prefix(TABLE, RECORD_PREFIX) {
            let record = Record::decode(&stored.key, &stored.value).expect("the hub writes valid records");
            let before = self.records.remove(&record.selector);
            if before.as_ref() != Some(&record) {
                let candidate = record
                    .candidate
                    .as_ref()
                    .map(|it| (it.release.id, it.wave, it.pause.is_some(), it.halt_cause()));
                world.trace(format_args!(
                    "{}: stable {:?}, candidate {candidate:?}",
                    record.selector,
                    record.stable.as_ref().map(|it| it.id)
                ));
            }
            if let Some(candidate) = before.and_then(|before| before.candidate) {
                self.check_progress(world, &candidate, &record);
            }
            self.records.insert(record.selector.clone(), record);
        }
    }

    /// Judges what has become of a stored candidate.
    fn check_progress(&mut self, world: &World, before: &Candidate, record: &Record) {
        let Release { id, order, .. } = &before.release;
        let build = build_of(order);
        let after = record.candidate_of(*id);
        let is_halted = after.is_some_and(|candidate| candidate.halt.is_some());
        let released = self.builds.get_mut(&build).expect("an operator has released the build");
        released.halted = is_halted.then(|| released.halted.unwrap_or(world.cluster.revision));
        if released.overruled > 0 || record.active().all(|release| release.id != *id) {
            return;
        }
        let longest_run_ms = released.longest_run_ms;
        let step = before.step().filter(|_| after.is_none_or(|after| after.wave > before.wave));
        if let Some(step) = step.filter(|step| step.soak_s > 0) {
            self.count("passed pauses");
            // The runs are sampled once a second.
            let has_lasted = longest_run_ms + 1000 > step.soak_s * 1000;
            self.require(
                world,
                has_lasted,
                "a wave has passed although no site has run it for its pause",
                id,
            );
        }
        match &before.halt {
            None if is_halted => self.count("halts"),
            Some(halt) if !is_halted => {
                self.count("lifted halts");
                let sites = halt.sites.iter().filter_map(|name| named_site(Some(name)));
                let has_recovered =
                    sites.map(|index| &self.sites[index]).all(|site| site.succeeded.contains(&build));
                self.require(world, has_recovered, "a halt was lifted without a success of its sites", id);
            }
            Some(_) | None => {}
        }
    }
}

fn must_return(site: &Site, released: &Released, build: Build) -> bool {
    released.options.auto_rollback && site.worked.is_some() && !site.succeeded.contains(&build)
}

fn ends_holds(change: &ReleaseChange) -> bool {
    matches!(change.action, ReleaseAction::Unhold | ReleaseAction::Remove)
}

fn named_site(name: Option<&String>) -> Option<usize> {
    name?.strip_prefix('n')?.parse().ok()
}

pub(super) fn build_of(order: &Order) -> Build {
    order.from.path().and_then(|path| path.split('/').nth(1)?.parse().ok()).expect("the source is a build")
}

const INTERRUPTIONS_MAX: u32 = 5;
/// The time that a running site may take for the next step of its switch.
const SWITCH_MS_MAX: u64 = 8000;
