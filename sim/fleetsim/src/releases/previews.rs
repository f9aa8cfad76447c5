//! Seeded runs that draw every action in every state of a fleet at rest. The sites that change on the disks must be exactly
//! those of the action's preview.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_api::{
    ReleaseChangeTime, ReleaseDestination, ReleaseEffect, ReleaseOptions, ReleaseSiteChange, ReleaseState,
    ReleaseStep, ReleaseWork,
};
use dwcp_member::fleet::releases;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Command, PATH, Report, any_shop, choose, shops};
use crate::fleet::{Behaviour, Build, Event, HUB, Layout, Tree, World};

/// The actions, as the reports count them.
pub const ACTIONS: [&str; 15] = [
    "promote",
    "abort",
    "hold",
    "unhold",
    "remove",
    "pause",
    "resume",
    "rollback",
    "rollback by name",
    "rollback a site",
    "hold a site",
    "unhold a site",
    "repair",
    "repair a site",
    "rerun-hook a site",
];

/// The states in which each action must be drawn.
pub const STATES: [ReleaseState; 4] =
    [ReleaseState::Stable, ReleaseState::Advancing, ReleaseState::Held, ReleaseState::Halted];

/// Runs one seed. With `is_traced`, it prints what happens.
pub fn run(seed: u64, is_traced: bool) -> Report {
    let mut world = shops(seed, Layout::OneVoter, 2 + (seed % 3) as usize);
    world.is_traced = is_traced;
    if world.random.random_bool(0.5) {
        world.nodes[1..].iter_mut().for_each(|shop| shop.trees.current = Some(Tree::default()));
    }
    let mut run = Run { world, report: Report::default(), last_build: 0 };
    // Chance alone would rarely reach some pairs of an action and a state, so the seeds take turns at starting with each.
    let action = ACTIONS[seed as usize % ACTIONS.len()];
    let state = STATES[seed as usize / ACTIONS.len() % STATES.len()];
    let releases_min = u32::from(action.starts_with("rollback"));
    for _ in 0..run.world.random.random_range(releases_min..3) {
        run.release("land=fr", ReleaseOptions::default());
    }
    run.reach(state);
    run.act(action);
    for _ in 0..ROUNDS {
        run.change_state();
        for _ in 0..ACTIONS_PER_ROUND {
            let action = choose(&mut run.world, &ACTIONS);
            run.act(action);
        }
    }
    run.report
}

struct Run {
    world: World,
    report: Report,
    last_build: Build,
}

impl Run {
    fn send(&mut self, command: Command) -> Result<String, String> {
        self.world.trace(format_args!("{command:?}"));
        let result = self.world.command(HUB, async |fleet| command.send(fleet).await).expect("the hub runs");
        self.world.trace(format_args!("{result:?}"));
        result.map_err(|error| error.to_string())
    }

    /// Lets time pass until no site has done anything for `quiet_s`. Returns the sites that have.
    fn settle(&mut self, quiet_s: u64) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        let mut quiet_for_s = 0;
        while quiet_for_s < quiet_s {
            self.world.run(1);
            let events = std::mem::take(&mut self.world.events);
            for event in &events {
                if let Event::Exchanged(site, _)
                | Event::HookStarted(site, ..)
                | Event::EditsSaved(site, _)
                | Event::EditsDeleted(site, _) = event
                {
                    changed.insert(self.world.nodes[*site].name.clone());
                }
            }
            quiet_for_s = if events.is_empty() { quiet_for_s + 1 } else { 0 };
        }
        changed
    }

    fn release(&mut self, selector: &str, options: ReleaseOptions) {
        self.last_build += 1;
        // A selector may match no site.
        let _is_accepted = self.send(Command::Create(self.last_build, selector.to_owned(), options));
        self.settle(QUIET_S);
    }

    /// Adds a release that comes to rest in this state.
    fn reach(&mut self, state: ReleaseState) {
        let mut options = ReleaseOptions::default();
        if state != ReleaseState::Stable {
            options.steps = [1, 100].map(|percent| ReleaseStep { percent, soak_s: HOUR_S }).into();
        }
        if state == ReleaseState::Halted {
            self.world.behaviours.insert(self.last_build + 1, Behaviour::Fails);
        }
        self.release("land=fr", options);
        self.world.behaviours.clear();
        if state == ReleaseState::Held {
            let hold = Command::parse(&format!("dwcp releases hold {PATH}")).expect("the command is valid");
            self.send(hold).expect("a candidate can be held");
        }
        self.settle(CHECK_S);
    }

    /// Adds a fault and a release. Hooks fail only here, because a preview assumes that they succeed.
    fn change_state(&mut self) {
        let world = &mut self.world;
        let shop = any_shop(world);
        match world.random.random_range(0..8) {
            0 | 1 => world.nodes[shop].trees.current.iter_mut().for_each(|tree| tree.is_edited = true),
            2 => world.crash(shop),
            3 => world
                .cluster
                .change_members(|members| drop(members[shop].labels.insert("land".into(), "de".into()))),
            _ => (1..world.nodes.len()).for_each(|shop| world.start(shop)),
        }
        self.settle(CHECK_S);
        let world = &mut self.world;
        let mut options = ReleaseOptions::default();
        let percents = choose(world, &[&[][..], &[1, 100], &[1, 100], &[34, 67, 100]]);
        options.steps = percents
            .iter()
            .map(|&percent| ReleaseStep { percent, soak_s: choose(world, &[0, HOUR_S, HOUR_S]) })
            .collect();
        if !percents.is_empty() {
            options.canaries = world.random.random_bool(0.4).then(|| format!("n{}", any_shop(world)));
            options.auto_rollback = world.random.random_bool(0.2);
            options.max_failures = Some(choose(world, &[0, 0, 0, 1]));
        }
        options.switch_at = world.random.random_bool(0.1).then(|| "1h".to_owned());
        if world.random.random_bool(0.4) {
            let site = any_shop(world);
            let behaviour = choose(world, &[Behaviour::Fails, Behaviour::FailsAt(site)]);
            world.behaviours.insert(self.last_build + 1, behaviour);
        }
        let selector = choose(world, &["land=fr", "land=fr", "land=fr", "land=fr", "land=fr", "all", "n1"]);
        self.release(selector, options);
        self.world.behaviours.clear();
    }

    fn list(&self) -> Vec<ReleaseDestination> {
        releases::list(self.world.fleet(HUB).expect("the hub runs")).destinations
    }

    fn act(&mut self, action: &'static str) {
        let listed = self.list();
        let Some(seen) = listed.choose(&mut self.world.random) else { return };
        let Some(command) = self.command(action, seen) else { return };
        self.report.count(situation(action, seen.state).leak());
        let asked = command.clone();
        let preview =
            self.world.command(HUB, async |fleet| asked.preview(fleet).await).expect("the hub runs");
        self.world.trace(format_args!("{preview:?}"));
        let Ok(effect) = preview else {
            let is_refused = self.send(command).is_err() && self.settle(QUIET_S).is_empty();
            return self.report.require(&self.world, is_refused, "only the preview is refused", action);
        };
        let result = self.send(command.confirmed(&effect));
        self.report.require(&self.world, result.is_ok(), "a confirmed action is refused", (action, &result));
        let changed = self.settle(CHECK_S);
        self.judge(action, &effect, &changed);
    }

    fn command(&mut self, action: &str, seen: &ReleaseDestination) -> Option<Command> {
        let to = seen.selector.as_ref().map(|to| format!(" --to {to}")).unwrap_or_default();
        let site = any_shop(&mut self.world);
        let earlier = seen.history.choose(&mut self.world.random).map(|release| release.order);
        Command::parse(&match action {
            "rollback by name" => format!("dwcp releases rollback {PATH} {}{to}", earlier?),
            "rollback a site" => format!("dwcp releases rollback {PATH} {} --to n{site}", earlier?),
            "repair" => format!("dwcp releases repair {PATH}"),
            _ => match action.strip_suffix(" a site") {
                Some(verb) => format!("dwcp releases {verb} {PATH} --sites n{site}"),
                None => format!("dwcp releases {action} {PATH}{to}"),
            },
        })
    }

    fn judge(&mut self, action: &'static str, effect: &ReleaseEffect, changed: &BTreeSet<String>) {
        let is_immediate =
            |it: &&ReleaseSiteChange| matches!(it.when, ReleaseChangeTime::Now | ReleaseChangeTime::Anyway);
        let immediate = effect.changes.iter().filter(is_immediate);
        let named: BTreeMap<&String, &ReleaseSiteChange> =
            immediate.flat_map(|change| change.sites.iter().map(move |site| (site, change))).collect();
        let subject = (action, effect.lines(), changed);
        let listed = self.list();
        let Self { world, report, .. } = self;
        report.require(
            world,
            changed.iter().all(|site| named.contains_key(site)),
            "an unnamed site has changed",
            &subject,
        );
        for (site, change) in named {
            // The preview says that a site may have had no tree before its first release.
            let Some(to) = &change.to else { continue };
            report.require(world, changed.contains(site), "a named site has not changed", &subject);
            let node = world.nodes.iter().find(|node| node.name == *site).expect("the site is a member");
            let runs = node.trees.build().map(|build| format!("v{build}"));
            // The result of a revert is named by its digest.
            report.require(
                world,
                runs.as_ref() == Some(to) || !to.starts_with('v'),
                "a site has another tree than named",
                &subject,
            );
            report.count(if change.work == ReleaseWork::Switch { "named switches" } else { "named repairs" });
        }
        let held: BTreeSet<&String> = listed.iter().flat_map(|it| &it.held_sites).collect();
        let are_waves_held = listed.iter().any(|it| {
            it.next_held_at.is_some() || it.candidate.as_ref().is_some_and(|it| it.held_at.is_some())
        });
        let is_shown = effect.held_sites.iter().all(|site| {
            held.contains(site)
                || listed.iter().flat_map(|it| &it.sites).any(|row| row.name == *site && row.held)
        });
        let are_holds_named = held.iter().all(|site| effect.held_sites.contains(site))
            && (effect.waves_held || !are_waves_held);
        report.require(world, is_shown && are_holds_named, "other holds remain than named", &subject);
    }
}

/// The name under which a report counts an action in a state.
pub fn situation(action: &str, state: ReleaseState) -> String {
    format!("{action} while {state:?}")
}

const ROUNDS: usize = 2;
const ACTIONS_PER_ROUND: usize = 3;
const HOUR_S: u64 = 3600;
const QUIET_S: u64 = 6;
/// Each site checks its tree within this time, and its author notices its absence.
const CHECK_S: u64 = 22;
