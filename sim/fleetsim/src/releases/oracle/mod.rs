//! Judges what happens on the sites' disks by the operators' commands. It reads the stored records only to learn when a
//! wave starts or halts, and uses none of the rules that the members apply to them.
//!
//! [`History`] has the facts. Each other module checks one kind of invariant, and keeps what only that check needs.
mod history;
mod holds;
mod listing;
mod scope;
mod switches;
mod waves;

use dwcp_orchestration::order::Order;
use dwcp_orchestration::release::{RECORD_PREFIX, Record, TABLE};
use history::History;
use holds::Holds;
use switches::Switches;
use waves::Waves;

use super::{Command, Report};
use crate::fleet::{Build, Event, HUB, World};

pub(super) struct Oracle {
    pub(super) report: Report,
    pub(super) history: History,
    holds: Holds,
    switches: Switches,
    waves: Waves,
}

/// What each check reads, and the report to which it writes.
struct Context<'a> {
    world: &'a World,
    history: &'a History,
    report: &'a mut Report,
}

/// A site's decision to switch to a build that it has never had.
#[derive(Debug, Clone, Copy)]
struct FirstSwitch {
    site: usize,
    order: u64,
    build: Build,
}

impl Oracle {
    pub(super) fn new(world: &World) -> Self {
        Self {
            report: Report::default(),
            history: History::new(world),
            holds: Holds::default(),
            switches: Switches::new(world),
            waves: Waves::default(),
        }
    }

    pub(super) fn handle_restore(&mut self, world: &World, index: usize) {
        self.history.handle_restore(world, index);
        self.switches.handle_restore(index);
    }

    /// A command permits something from its start, and forbids something only once it has succeeded.
    pub(super) fn handle_command(&mut self, command: &Command) {
        self.history.handle_command(command);
        self.holds.handle_command(command);
        self.switches.handle_command(command);
    }

    /// `summary` is `None` if the command has failed.
    pub(super) fn handle_result(
        &mut self,
        world: &World,
        command: &Command,
        started_ms: u64,
        summary: Option<&str>,
    ) {
        let Command::Change(change) = command else { return };
        let context = &mut Context { world, history: &self.history, report: &mut self.report };
        self.holds.handle_end(world, change);
        if let Some(summary) = summary {
            scope::check_summary(context, change, summary);
            self.holds.handle_success(context, change, started_ms);
        }
    }

    pub(super) fn handle_event(&mut self, world: &World, event: Event) {
        // An exchange ends a run, and a write may pass a wave because of one.
        if matches!(event, Event::Exchanged(..) | Event::Wrote(HUB)) {
            self.waves.sample_runs(world, &self.history);
        }
        self.history.handle_event(world, event);
        let context = &mut Context { world, history: &self.history, report: &mut self.report };
        self.switches.handle_event(context, event);
        match event {
            Event::Switching(site, order, build) if !self.history.sites[site].tried.contains(&build) => {
                self.check_first_switch(world, FirstSwitch { site, order, build });
            }
            Event::EditsSaved(..) | Event::EditsDeleted(..) => scope::check_edits(context, event),
            Event::Wrote(HUB) => self.read_records(world),
            _ => {}
        }
    }

    pub(super) fn handle_second(&mut self, world: &World) {
        self.waves.sample_runs(world, &self.history);
        self.history.handle_second(world);
        let context = &mut Context { world, history: &self.history, report: &mut self.report };
        self.switches.check_progress(context);
        if world.now_ms().is_multiple_of(LISTING_INTERVAL_MS) {
            listing::check(context);
        }
    }

    fn check_first_switch(&mut self, world: &World, switch: FirstSwitch) {
        let context = &mut Context { world, history: &self.history, report: &mut self.report };
        context.report.count("switches");
        self.holds.check_site(context, switch);
        let Some(delivery) = self.history.delivery(world, switch) else { return };
        scope::check_first_switch(context, switch, &delivery);
        self.holds.check_waves(context, switch, &delivery);
        self.waves.check_first_switch(context, switch, &delivery);
    }

    fn read_records(&mut self, world: &World) {
        for stored in world.cluster.records().with_prefix(TABLE, RECORD_PREFIX) {
            let record = Record::decode(&stored.key, &stored.value).expect("the hub writes valid records");
            let before = self.history.records.get(&record.selector);
            if before != Some(&record) {
                trace_record(world, &record);
            }
            if let Some(candidate) = before.and_then(|before| before.candidate.as_ref()) {
                let context = &mut Context { world, history: &self.history, report: &mut self.report };
                self.waves.check_progress(context, candidate, &record);
            }
            self.history.records.insert(record.selector.clone(), record);
        }
    }
}

impl Context<'_> {
    fn require(&mut self, holds: bool, violation: &'static str, subject: impl std::fmt::Debug) {
        self.report.require(self.world, holds, violation, subject);
    }

    /// A site acts on the records that it has received, so a later revision does not bind it.
    fn is_known(&self, site: usize, revision: Option<&u64>) -> bool {
        revision.is_some_and(|revision| self.world.nodes[site].revision >= *revision)
    }
}

fn trace_record(world: &World, record: &Record) {
    let stable = record.stable.as_ref().map(|it| it.id);
    let candidate =
        record.candidate.as_ref().map(|it| (it.release.id, it.wave, it.pause.is_some(), it.halt_cause()));
    world.trace(format_args!("{}: stable {stable:?}, candidate {candidate:?}", record.selector));
}

fn named_site(name: Option<&String>) -> Option<usize> {
    name?.strip_prefix('n')?.parse().ok()
}

fn build_of(order: &Order) -> Build {
    order.from.path().and_then(|path| path.split('/').nth(1)?.parse().ok()).expect("the source is a build")
}

const LISTING_INTERVAL_MS: u64 = 5000;
