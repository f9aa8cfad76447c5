//! Draws the job, the disks and the nights of one seed.
use std::fmt;

use dwcp_transfersim::Rng;

use super::caches::{CacheFault, End};
use super::job::{Job, Kind};
use super::machine::{Layout, Slot};
use super::model::Edit;
use super::obstacle::Obstacle;
use crate::differential::crossing::Route;
use crate::differential::crossing::moment::Moment;
use crate::differential::crossing::running::Victim;

pub(super) struct History {
    pub(super) seed: u64,
    pub(super) job: Job,
    pub(super) layout: Layout,
    pub(super) nights: Vec<Night>,
}

#[derive(Debug, Default)]
pub(super) struct Night {
    /// These events precede the run.
    pub(super) events: Vec<Event>,
    pub(super) kill: Option<(Moment, Victim)>,
    /// It keeps one source of a move in place during the run and the rerun.
    pub(super) obstacle: Option<Obstacle>,
    /// Whether the date is that of the previous run, so that the same command runs twice.
    pub(super) repeats_date: bool,
    /// Whether the faults stay until the next night, because no operator reads the result.
    pub(super) is_unattended: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Edit(Edit),
    Unmount(Slot),
    /// A disk with unrelated files is mounted by mistake.
    Swap(Slot),
    /// The other backup disk takes its turn.
    Rotation,
    /// The user copies a source disk to a new one, which permanently takes its place.
    Migration(Slot),
    /// The nodes restart, and the disks get other device numbers.
    Reboot,
    /// The remote shell's host name becomes a peer's name, or the reverse. The operand then means another directory.
    Pairing,
    FullDisk {
        free_bytes: u64,
    },
    Cache(End, CacheFault),
}

impl History {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Rng::new(seed);
        let job = Job::generate(rng);
        let layout = choose_layout(rng, &job);
        let mut history = Self { seed, job, layout, nights: Vec::new() };
        let mut first = Night::default();
        // Before the first run, only fstab can tell a program that a disk is missing.
        if history.layout.has_fstab && rng.chance(400) {
            first.events.push(Event::Unmount(rng.pick(&history.layout.slots)));
        }
        first.kill = rng.chance(80).then(|| choose_kill(rng));
        first.obstacle = history.choose_obstacle(rng);
        history.nights.push(first);
        for _ in 0..rng.between(2, 4) {
            history.nights.push(history.choose_night(rng));
        }
        history.nights.last_mut().unwrap().is_unattended = false;
        for night in &mut history.nights[1..] {
            let fault = rng.pick(&[CacheFault::Deleted, CacheFault::Truncated, CacheFault::Stale]);
            night
                .events
                .extend(rng.chance(500).then(|| Event::Cache(rng.pick(&[End::Near, End::Far]), fault)));
        }
        history
    }

    fn choose_night(&self, rng: &mut Rng) -> Night {
        let edits = (0..rng.between(1, 4)).map(|_| Event::Edit(self.choose_edit(rng)));
        let mut events: Vec<_> = edits.collect();
        for _ in 0..rng.pick(&[0, 0, 1, 1, 1, 2]) {
            events.extend(self.choose_change(rng));
        }
        Night {
            events,
            kill: rng.chance(if self.job.kind == Kind::Move { 300 } else { 100 }).then(|| choose_kill(rng)),
            obstacle: self.choose_obstacle(rng),
            repeats_date: rng.chance(300),
            is_unattended: rng.chance(250),
        }
    }

    fn choose_obstacle(&self, rng: &mut Rng) -> Option<Obstacle> {
        let is_drawn = self.job.kind == Kind::Move && rng.chance(400);
        // Root can read any file.
        is_drawn.then(|| {
            if self.job.is_privileged || rng.chance(500) { Obstacle::Recording } else { Obstacle::Unreadable }
        })
    }

    fn choose_edit(&self, rng: &mut Rng) -> Edit {
        use Edit::{Append, Chmod, Create, Recreate, Remove, Rename, Replace, Rewrite, Supersede};
        match self.job.kind {
            Kind::Collection => rng.pick(&[Append, Append, Append, Append, Create, Remove, Rename, Replace]),
            // Only a move must notice other content under an equal size and mtime, because it removes the source.
            Kind::Move => {
                rng.pick(&[Create, Create, Create, Create, Recreate, Replace, Rewrite, Rename, Chmod])
            }
            Kind::Mirror | Kind::Snapshots | Kind::Backups => rng.pick(&[
                Create, Remove, Rename, Replace, Rewrite, Append, Chmod, Chmod, Supersede, Supersede,
            ]),
        }
    }

    /// Returns `None` if the drawn event does not apply to this job or these disks.
    fn choose_change(&self, rng: &mut Rng) -> Option<Event> {
        let slots = &self.layout.slots;
        let slot = rng.pick(slots);
        let has_destination_disk = slots.contains(&Slot::Destination);
        let is_bound = self.job.is_bound_to_its_disks();
        match rng.below(16) {
            0..4 => Some(Event::Unmount(slot)),
            4..7 => (slot == Slot::Destination || is_bound && slot.is_source()).then_some(Event::Swap(slot)),
            7..9 => {
                (has_destination_disk && !slots.contains(&Slot::InnerDestination)).then_some(Event::Rotation)
            }
            9 => slot.is_source().then_some(Event::Migration(slot)),
            10..12 => Some(Event::Reboot),
            12 => (is_bound && self.job.route != Route::Local).then_some(Event::Pairing),
            _ => {
                let scale = rng.pick(&[1, 20_000, 200_000]);
                has_destination_disk.then(|| Event::FullDisk { free_bytes: rng.below(scale) })
            }
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {:?}\n  {:?}", self.seed, self.job, self.layout)?;
        self.nights.iter().enumerate().try_for_each(|(index, night)| write!(f, "\n  {index}: {night:?}"))
    }
}

fn choose_layout(rng: &mut Rng, job: &Job) -> Layout {
    // An inner disk of the destination needs a directory that is the same every night.
    let has_fixed_target = job.target(0).as_os_str().is_empty();
    let chances = [
        (Slot::Source, 650),
        (Slot::InnerSource, 350),
        (Slot::Destination, 750),
        (Slot::InnerDestination, if has_fixed_target { 120 } else { 0 }),
    ];
    let mut slots: Vec<_> =
        chances.into_iter().filter_map(|(slot, chance)| rng.chance(chance).then_some(slot)).collect();
    if slots.is_empty() {
        slots.push(Slot::Source);
    }
    Layout {
        slots,
        source: rng.pick(&["", "", "files"]),
        destination: rng.pick(&["", "copies"]),
        has_fstab: rng.chance(300),
        exports_parent: rng.chance(500),
    }
}

fn choose_kill(rng: &mut Rng) -> (Moment, Victim) {
    // A night changes few files, so a later moment would seldom come.
    let count = rng.between(1, 5);
    let moment =
        rng.pick(&[Moment::Read(count), Moment::Write(count), Moment::Write(count), Moment::Removal(1)]);
    (moment, Victim::generate(rng))
}
