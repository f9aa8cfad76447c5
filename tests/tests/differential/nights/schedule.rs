//! Plays one history: the events of each night, its run, the reruns after a failure, and the operator's repairs.
use std::fs;
use std::process::Output;

use super::history::{Event, History, Night};
use super::launch::{Launcher, Outcome};
use super::machine::{Machine, Slot};
use super::model::User;
use super::obstacle::Obstructed;
use super::oracle::{Oracle, conflicts};
use crate::differential::crossing::moment::Moment;
use crate::differential::crossing::running::Victim;
use crate::differential::crossing::{Report, Worker};

pub(super) struct Schedule<'a> {
    history: &'a History,
    /// It precedes the machine, because its open file keeps a disk busy.
    obstructed: Option<Obstructed>,
    machine: Machine<'a>,
    launcher: Launcher<'a>,
    user: User,
    report: &'a mut Report,
    night: usize,
    date: u32,
    /// The migrations that may each still need one confirmation.
    unconfirmed: usize,
    /// A run has succeeded with the disk inside the source mounted.
    has_read_inner: bool,
}

/// A run has broken a rule. The later runs would only repeat its violation.
struct Broken;

impl<'a> Schedule<'a> {
    pub(super) fn new(history: &'a History, worker: Worker<'a>, report: &'a mut Report) -> Self {
        let machine = Machine::new(&history.layout, worker.space.join(format!("cases/{}", history.seed)));
        let launcher = Launcher::new(history, worker, &machine);
        let user = User::new(history.seed, &machine);
        Self {
            history,
            obstructed: None,
            machine,
            launcher,
            user,
            report,
            night: 0,
            date: 0,
            unconfirmed: 0,
            has_read_inner: false,
        }
    }

    pub(super) fn run(mut self) {
        let job = &self.history.job;
        self.report.events.extend([format!("job {:?}", job.kind), format!("route {:?}", job.route)]);
        for (index, night) in self.history.nights.iter().enumerate() {
            self.night = index;
            if self.play(night).is_err() {
                return;
            }
        }
    }

    fn play(&mut self, night: &Night) -> Result<(), Broken> {
        self.date += u32::from(!night.repeats_date);
        night.events.iter().for_each(|&event| self.apply(event));
        let choice = self.history.seed + self.night as u64;
        self.obstructed = night.obstacle.and_then(|kind| Obstructed::place(kind, &self.machine, choice));
        self.report
            .events
            .extend(self.obstructed.as_ref().map(|obstructed| format!("event {:?}", obstructed.kind)));
        let mut output = self.attempt("run", night.kill)?;
        // A failure must leave nothing behind that makes the same command succeed wrongly, or fail needlessly.
        if !output.status.success() {
            output = self.attempt("rerun", None)?;
        }
        let was_in_place = self.faults().is_empty();
        self.obstructed = None;
        if night.is_unattended {
            return Ok(());
        }
        self.repair();
        if !output.status.success() && !was_in_place {
            output = self.attempt("run after the repair", None)?;
        }
        // With everything in place, `attempt` tolerates a failure only after a migration.
        while !output.status.success() {
            if !self.launcher.confirm(&output) {
                return Err(self.fail("a refusal cannot be confirmed", &["new source disk".to_owned()]));
            }
            self.report.events.push("confirmation".to_owned());
            self.unconfirmed -= 1;
            output = self.attempt("run after the confirmation", None)?;
        }
        Ok(())
    }

    fn apply(&mut self, event: Event) {
        let job = &self.history.job;
        match event {
            Event::Edit(edit) => self.user.edit(&self.machine, edit),
            Event::Unmount(slot) => self.machine.unmount(slot),
            Event::Swap(Slot::Destination) => self.machine.swap(Slot::Destination, &job.target(0)),
            // No program can tell that the first disk that it finds at a mount point is the wrong one.
            Event::Swap(Slot::InnerSource) if !self.has_read_inner => return,
            Event::Swap(slot) => self.machine.swap(slot, "".as_ref()),
            Event::Rotation => self.machine.rotate(),
            Event::Migration(slot) => {
                self.machine.migrate(slot);
                // No program can tell this disk from a wrong one, so a job that deletes or moves may ask.
                self.unconfirmed += usize::from(job.is_bound_to_its_disks() || job.deletes());
            }
            Event::Reboot => {
                self.launcher.stop_nodes();
                self.machine.reboot();
                self.launcher.start_nodes();
            }
            Event::Cache(end, fault) if fault.apply(&self.launcher.records(end)) == 0 => return,
            Event::Cache(..) => {}
            Event::Pairing => self.launcher.change_route(),
            Event::FullDisk { free_bytes } => self.machine.fill_destination(free_bytes),
        }
        let name = format!("event {event:?}");
        self.report.events.push(name.split(" {").next().unwrap().to_owned());
    }

    /// Runs the job once, and judges the result.
    fn attempt(&mut self, step: &str, kill: Option<(Moment, Victim)>) -> Result<Output, Broken> {
        let before = self.machine.state();
        let mut faults = self.faults();
        let command = self.launcher.job(&self.machine, self.date, &before.destination);
        let Outcome { output, was_killed } = self.launcher.run(command, kill);
        faults.extend(was_killed.then(|| "kill".to_owned()));
        let has_succeeded = output.status.success();
        let result = if has_succeeded { "success" } else { "failure" };
        self.report.events.push(format!("{step}: {result}"));
        self.report.events.extend(was_killed.then(|| "event Kill".to_owned()));
        self.report.add_errors(&format!("{step} of night {}", self.night), &output);

        let after = self.machine.state();
        let oracle = Oracle {
            job: &self.history.job,
            date: self.date,
            latest: &self.user.latest,
            before: &before,
            after: &after,
        };
        let mut violations = oracle.losses();
        if let Some(obstructed) = &self.obstructed {
            violations.extend(obstructed.violations(&after, faults.len() == 1 && self.unconfirmed == 0));
        }
        if has_succeeded {
            // Before that run, a bare mount point cannot be told from an idle drive, which must not fail a job.
            let is_bare = faults.contains(&format!("unmounted {:?}", Slot::InnerSource));
            let is_idle = is_bare && !self.has_read_inner;
            self.has_read_inner |= !is_bare;
            let differences = oracle.differences().into_iter();
            violations
                .extend(differences.filter(|(_, name)| !(is_idle && name.starts_with(super::model::INNER))));
        } else if self.machine.is_full() && !was_killed {
            violations.extend(oracle.wasted_deletions());
        }
        if let Some(&(gravest, _)) = violations.first() {
            self.report.violations.extend(violations.iter().map(|(rule, path)| format!("{rule}: {path:?}")));
            return Err(self.fail(gravest, &faults));
        }
        // A program that always refuses would obey all other rules.
        if !has_succeeded && faults.is_empty() && self.unconfirmed == 0 {
            return Err(self.fail("failure with everything in place", &faults));
        }
        // A success with everything in place shows that the job has accepted the present disks.
        if has_succeeded && faults.is_empty() {
            self.unconfirmed = 0;
        }
        Ok(output)
    }

    /// Names everything that entitles a run to fail.
    fn faults(&self) -> Vec<String> {
        let mut faults = self.machine.faults();
        faults.extend(self.launcher.has_other_route().then(|| "other route".to_owned()));
        faults.extend(self.obstructed.as_ref().map(|obstructed| format!("{:?}", obstructed.kind)));
        if !conflicts(&self.history.job, &self.machine.state()).is_empty() {
            faults.push("conflicting copy".to_owned());
        }
        faults
    }

    fn repair(&mut self) {
        self.machine.repair();
        self.launcher.restore_route();
        for name in conflicts(&self.history.job, &self.machine.state()) {
            let copy = self.machine.locate(Slot::Destination, &name);
            fs::rename(&copy, copy.with_extension(self.night.to_string())).unwrap();
        }
    }

    /// Records the kind of a violation, so that the totals count the histories of each kind.
    fn fail(&mut self, rule: &str, faults: &[String]) -> Broken {
        let kind = format!(
            "violation: {rule} ({})",
            if faults.is_empty() { "no fault".to_owned() } else { faults.join(", ") }
        );
        self.report.violations.insert(0, format!("night {}: {kind}", self.night));
        self.report.events.push(kind);
        Broken
    }
}
