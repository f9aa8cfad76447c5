//! Seeded sequences of commands and faults. The oracle judges every step, and at the end of a sequence the suggested commands
//! must bring every site to its release.
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::oracle::Oracle;
use super::site::{Disk, Site};
use super::world::{World, index_of};
use crate::order::ReleasePlan;
use crate::release::{Advice, Event, Found, Trigger};
use crate::rollout::Step;

/// `DWCP_RELEASE_SEEDS` sets the number of sequences, and `DWCP_FIRST_SEED` the first seed.
#[test]
fn sequences_of_commands_and_faults_break_no_invariant() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("DWCP_FIRST_SEED", 0);
    let count = number("DWCP_RELEASE_SEEDS", 10_000);
    let mut seen = BTreeMap::<&str, u64>::new();
    for seed in first..first + count {
        let mut model = Model::new(seed);
        if catch_unwind(AssertUnwindSafe(|| model.run())).is_err() {
            let steps = model.log.join("\n");
            panic!(
                "{steps}\nreplay: DWCP_FIRST_SEED={seed} DWCP_RELEASE_SEEDS=1 cargo test -p dwcp-orchestration sequences_of"
            );
        }
        for (situation, times) in model.oracle.seen {
            *seen.entry(situation).or_default() += times;
        }
    }
    println!("{count} sequences: {seen:?}");
    for situation in
        ["returns", "lifted halts", "halts for silence", "halts for hooks", "passed waves", "advice"]
    {
        assert!(count < 1000 || seen.contains_key(situation), "the sequences have no {situation}");
    }
}

#[derive(Debug, Clone, Copy)]
enum Command {
    Create,
    Promote,
    PromoteFully,
    Resume,
    Abort,
    RollBack,
    RollBackTo,
    Cancel,
    HoldWaves,
    UnholdWaves,
    Hold,
    Unhold,
    Repair,
    RerunHook,
    Remove,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Relabel,
    RemoveSite,
    Reinstall,
    PowerOff,
    PowerOn,
    BreakHook,
    FixHook,
    Edit,
    Snapshot,
    RestoreSite,
    ArchiveOrders,
    RestoreHub,
    Wait,
}

struct Model {
    random: StdRng,
    world: World,
    oracle: Oracle,
    snapshots: [Disk; SITES],
    /// The sites that were told to repair, and have not finished.
    repairing: BTreeSet<usize>,
    log: Vec<String>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut world = World::new(SITES);
        world.sites[SITES - 1].label = "land=de";
        Self {
            random: StdRng::seed_from_u64(seed),
            world,
            oracle: Oracle::default(),
            snapshots: Default::default(),
            repairing: BTreeSet::new(),
            log: Vec::new(),
        }
    }

    fn run(&mut self) {
        // Most commands concern one group, so that they meet each other.
        let main = self.choose(&["land=fr", "all"]);
        self.create(main);
        for _ in 0..STEPS {
            for _ in 0..self.random.random_range(0..3) {
                self.run_members(0.7);
            }
            let index = self.random.random_range(0..SITES);
            let selector = if self.random.random_bool(0.75) { main } else { self.choose(&SELECTORS) };
            if self.random.random_bool(0.5) {
                let command =
                    if self.random.random_bool(0.3) { Command::Create } else { self.choose(&COMMANDS) };
                self.log.push(format!("{command:?} {selector} {index}"));
                self.command(command, selector, index);
            } else {
                let fault = self.choose(&FAULTS);
                self.log.push(format!("{fault:?} {index}"));
                self.fault(fault, index);
            }
            self.oracle.check_listing(&self.world);
        }
        self.follow_advice();
    }

    fn command(&mut self, command: Command, selector: &'static str, index: usize) {
        // An author that accepts a command is running, and lags by a moment at most.
        for other in SELECTORS.into_iter().filter(|other| *other != selector) {
            self.run_author(other);
        }
        let sites = BTreeSet::from([self.world.sites[index].name.clone()]);
        let Some(group) = self.world.group(selector) else { return self.create(selector) };
        let desired = group.record.desired().map(|release| release.id);
        let event = match command {
            Command::Create => return self.create(selector),
            Command::Abort => return self.world.abort(selector).unwrap_or_default(),
            Command::RollBack | Command::RollBackTo => {
                let catalog = &self.world.catalog;
                let named =
                    || catalog.history(group).into_iter().filter(|it| Some(it.id) != desired).nth(index);
                if let Some(target) =
                    if matches!(command, Command::RollBack) { catalog.previous(group) } else { named() }
                {
                    self.note_widening(selector, target.order.bytes);
                    self.world.roll_back(selector, &target);
                }
                return;
            }
            Command::Cancel => {
                let recorded = desired.filter(|id| self.world.orders.contains_key(id));
                return recorded.into_iter().for_each(|id| self.world.cancel(id));
            }
            Command::Repair => {
                self.run_site(index, Trigger::Repair);
                return;
            }
            Command::RerunHook => {
                self.rerun_hook(index);
                return;
            }
            Command::Promote => Event::Promote,
            Command::PromoteFully => Event::PromoteFully,
            Command::Resume => Event::Resume,
            Command::HoldWaves => Event::HoldWaves,
            Command::UnholdWaves => Event::UnholdWaves,
            Command::Hold => Event::Hold(&sites),
            Command::Unhold => Event::Unhold(&sites),
            Command::Remove => Event::Remove,
        };
        if self.world.apply(selector, event).is_ok()
            && matches!(event, Event::Promote | Event::PromoteFully | Event::Resume)
        {
            self.oracle.overruled.extend(desired);
        }
    }

    /// `all` may return to the build of one land if every site has been in that land.
    fn note_widening(&mut self, selector: &str, tree: u64) {
        if selector == "all" {
            self.oracle.audiences.insert(tree, "all");
        }
    }

    fn create(&mut self, selector: &'static str) {
        let tree = self.oracle.audiences.len() as u64 + 1;
        let percents = self.choose(&[&[][..], &[100], &[1, 100], &[1, 100], &[25, 60, 100]]);
        let steps =
            percents.iter().map(|&percent| Step { percent, soak_s: self.choose(&[0, 0, 2, 600]) }).collect();
        let mut order = self.world.order(selector, tree, ReleasePlan { steps, ..ReleasePlan::default() });
        let plan = &mut order.options.release;
        let Some(canary) = order.receivers.first() else { return };
        plan.canaries = (percents.len() > 1 && self.random.random_bool(0.4)).then(|| canary.clone());
        plan.auto_rollback = !percents.is_empty() && self.random.random_bool(0.4);
        plan.auto_repair = self.random.random_bool(0.1);
        plan.max_failures = self.choose(&[0, 0, 0, 1]);
        if self.random.random_bool(0.1) {
            plan.switch_at_ms = Some(self.world.now_ms + 2000);
            plan.window_ms = Some(13 * HOUR_MS);
        }
        let rejection = self.choose(&[0.0, 0.0, 0.3, 1.0]);
        for site in &mut self.world.sites {
            site.rejects.extend(self.random.random_bool(rejection).then_some(tree));
        }
        self.log.push(format!("  tree {tree} for {selector}: {plan:?}"));
        self.oracle.audiences.insert(tree, selector);
        self.world.submit(order);
    }

    fn fault(&mut self, fault: Fault, index: usize) {
        if matches!(fault, Fault::RemoveSite | Fault::Reinstall | Fault::RestoreHub) {
            // These take long enough for the author to record what the sites have reported.
            for selector in SELECTORS {
                self.run_author(selector);
            }
        }
        let label = self.choose(&["land=fr", "land=de", "land=none"]);
        let site = &mut self.world.sites[index];
        match fault {
            Fault::Relabel => {
                self.log.push(format!("  {label}"));
                site.label = label;
            }
            Fault::RemoveSite => site.is_member = false,
            Fault::Reinstall => {
                site.is_member = false;
                self.world.read();
                self.world.sites[index] = Site::new(index);
                self.snapshots[index] = Disk::default();
                self.oracle.worked.remove(&index);
            }
            Fault::PowerOff => site.is_up = false,
            Fault::PowerOn => site.is_up = true,
            Fault::BreakHook => site.is_broken = true,
            Fault::FixHook => fix_hook(site),
            Fault::Edit => {
                site.disk.is_edited = site.disk.tree > 0;
                self.oracle.unchecked.insert(index);
            }
            Fault::Snapshot => self.snapshots[index] = site.disk.clone(),
            Fault::RestoreSite => {
                site.disk = self.snapshots[index].clone();
                self.oracle.unchecked.insert(index);
                self.oracle.worked.remove(&index);
            }
            Fault::ArchiveOrders => return self.world.archive_orders(),
            Fault::RestoreHub => return self.world.restore_hub(),
            Fault::Wait => self.world.now_ms += self.choose(&[HOUR_MS, 14 * HOUR_MS]),
        }
        if matches!(fault, Fault::Relabel | Fault::RemoveSite | Fault::Reinstall) {
            self.world.read();
        }
    }

    /// Lets each member act with this probability. Returns whether any has written a record.
    fn run_members(&mut self, probability: f64) -> bool {
        self.world.now_ms += 1000;
        let mut has_written = false;
        for selector in SELECTORS {
            has_written |= self.random.random_bool(probability) && self.run_author(selector);
        }
        for index in 0..SITES {
            if self.random.random_bool(probability) {
                self.world.sites[index].looks_up = self.world.sites[index].is_up;
                has_written |= self.run_site(index, Trigger::Retry);
            }
        }
        if has_written {
            self.oracle.check_listing(&self.world);
        }
        has_written
    }

    fn run_author(&mut self, selector: &str) -> bool {
        let before = self.world.records.get(selector).and_then(|record| record.candidate.clone());
        let has_written = self.world.run_author(selector);
        if let Some(before) = before.filter(|_| has_written) {
            let after = &self.world.group(selector).unwrap().record;
            let state = after.candidate.as_ref().map(|it| (it.wave, it.pause.is_some(), it.halt_cause()));
            self.log.push(format!("  order {}: {state:?}", before.release.id));
            self.oracle.check_progress(&self.world, &before, after);
        }
        has_written
    }

    fn run_site(&mut self, index: usize, trigger: Trigger) -> bool {
        let before = self.world.sites[index].disk.clone();
        let switches = self.world.sites[index].switches.len();
        let was_serving = self.world.sites[index].is_serving;
        if !self.world.run_site(index, trigger) {
            return false;
        }
        let site = &self.world.sites[index];
        self.log.push(format!("  site {index}: {:?} {:?}", site.switches.get(switches), site.disk));
        self.repairing.extend((trigger == Trigger::Repair).then_some(index));
        if let Some(&switch) = site.switches.get(switches) {
            // An exchange saves local data with the old tree, but a part that runs in place deletes it.
            let may_delete = self.repairing.remove(&index)
                || self.world.orders[&switch.order].order.options.release.auto_repair;
            assert!(may_delete || !switch.has_deleted, "site {index} has deleted local data unasked");
            self.oracle.check_switch(&self.world, index, &before, switch);
            if !site.disk.is_edited {
                self.oracle.unchecked.remove(&index);
            }
        } else if site.is_serving != was_serving
            || (trigger == Trigger::Repair && site.trees.is_working && site.confirms(site.disk.order))
        {
            self.oracle.note_hook(index, site.disk.order, site.disk.tree, !site.is_serving);
        }
        self.world.read();
        true
    }

    /// Returns whether the site has accepted the request.
    fn rerun_hook(&mut self, index: usize) -> bool {
        self.run_site(index, Trigger::Check);
        let site = &self.world.sites[index];
        let order =
            self.world.verdicts().iter().find(|it| it.site == site.name).and_then(|it| it.checked_order);
        let is_in_place = |id: &u64| {
            site.is_up
                && self.world.orders[id].has_arrived_at(&site.name)
                && matches!(site.found(*id), Found::Intact | Found::Edited(_))
        };
        let Some(id) = order.filter(is_in_place) else { return false };
        let difference = self.world.orders[&id].ends[&site.name].report.difference.clone();
        let tree = site.disk.tree;
        let mut end = self.world.sites[index].run_hook(id, self.world.now_ms);
        end.report.difference = difference;
        self.oracle.note_hook(index, id, tree, end.report.has_hook_failed);
        self.world.set_end(index, id, Some(end));
        self.world.read();
        true
    }

    /// Ends the faults, and then runs only the commands that the listing suggests.
    fn follow_advice(&mut self) {
        for site in &mut self.world.sites {
            site.set_up(true);
            fix_hook(site);
        }
        for round in 0..ADVICE_ROUNDS_MAX {
            self.log.push("Advice".into());
            assert!((0..30).any(|_| !self.run_members(1.0)), "the records keep changing");
            let mut is_finished = true;
            for index in 0..SITES {
                is_finished &= self.advise_site(index);
            }
            for selector in SELECTORS {
                is_finished &= self.advise_group(selector, round);
            }
            if is_finished {
                self.oracle.unchecked.clear();
                return self.oracle.check_listing(&self.world);
            }
            self.world.now_ms += 12 * HOUR_MS;
        }
        let states = Vec::from_iter(
            self.world.verdicts().iter().map(|it| (it.site, it.condition, it.offer.release.id, it.advice)),
        );
        panic!("the advice does not help: {states:?}");
    }

    /// Returns whether the site needs nothing.
    fn advise_site(&mut self, index: usize) -> bool {
        let verdicts = self.world.verdicts();
        let Some(verdict) = verdicts.iter().find(|it| index_of(it.site) == index) else { return true };
        let selector = verdict.offer.group.record.selector.clone();
        let sites = BTreeSet::from([verdict.site.to_owned()]);
        if verdict.offer.group.record.desired().is_none() {
            self.world.apply(&selector, Event::Remove).unwrap();
            return false;
        }
        let Some(advice) = verdict.advice else { return !verdict.differs() };
        self.log.push(format!("{advice:?} {index} {:?}", verdict.condition));
        let has_effect = match advice {
            Advice::RerunHook => self.rerun_hook(index),
            Advice::Repair => self.run_site(index, Trigger::Repair),
            Advice::Unhold => {
                SELECTORS.map(|it| self.world.apply(it, Event::Unhold(&sites))).contains(&Ok(()))
            }
            Advice::Redeliver => self.world.roll_back(&selector, &verdict.offer.release.clone()),
            Advice::Retry => false,
        };
        assert!(has_effect, "{advice:?} does nothing at site {index}");
        self.oracle.count("advice");
        false
    }

    /// Returns whether the group's sites wait for no candidate.
    fn advise_group(&mut self, selector: &'static str, round: usize) -> bool {
        let followed = self
            .world
            .group(selector)
            .filter(|it| !self.world.catalog.verdicts(it, self.world.now_ms).is_empty());
        let Some(candidate) = followed.and_then(|group| group.record.candidate.as_ref()) else { return true };
        let id = candidate.release.id;
        // The waves get the chance to finish by themselves.
        let result = match candidate.halt {
            _ if round < 2 => Ok(()),
            Some(_) if self.random.random_bool(0.5) => self.world.abort(selector),
            None if candidate.held_at_ms.is_some() => self.world.apply(selector, Event::UnholdWaves),
            None if candidate.step().is_none_or(|step| step.percent == 100) => Ok(()),
            _ => {
                self.oracle.overruled.insert(id);
                self.world.apply(selector, Event::Promote)
            }
        };
        result.expect("a suggested command is accepted");
        false
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.random.random_range(0..items.len())]
    }
}

fn fix_hook(site: &mut Site) {
    site.is_broken = false;
    site.rejects.clear();
}

const SITES: usize = 4;
const STEPS: usize = 14;
const ADVICE_ROUNDS_MAX: usize = 16;
const HOUR_MS: u64 = 3_600_000;
const SELECTORS: [&str; 3] = ["land=fr", "land=de", "all"];
const COMMANDS: [Command; 14] = {
    use Command::*;
    [
        Promote,
        PromoteFully,
        Resume,
        Abort,
        RollBack,
        RollBackTo,
        Cancel,
        HoldWaves,
        UnholdWaves,
        Hold,
        Unhold,
        Repair,
        RerunHook,
        Remove,
    ]
};
const FAULTS: [Fault; 16] = {
    use Fault::*;
    [
        Relabel,
        Relabel,
        RemoveSite,
        Reinstall,
        PowerOff,
        PowerOff,
        PowerOn,
        BreakHook,
        FixHook,
        Edit,
        Snapshot,
        RestoreSite,
        ArchiveOrders,
        RestoreHub,
        Wait,
        Wait,
    ]
};
