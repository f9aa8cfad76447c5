//! One attempt to give the far host a new version: the actions that follow from a [`Plan`], and the check that the guest
//! still fits it.
use super::{Action, Goal, Plan, Settings, View, checkpoints, store};
use crate::record::{Checkpoint, Handover, Record, Role, Stamp};

/// The state of one pass.
#[derive(Debug, Default)]
pub(super) struct Pass {
    pub(super) plan: Plan,
    /// The versions of the files at the freeze.
    pub(super) stamps: Vec<Stamp>,
    /// The checkpoint that the freeze has created.
    checkpoint: Option<String>,
}

/// How the disks keep one version while they are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    /// libvirt exports them, and the guest stays on its own files.
    Backup,
    /// A migration can skip only the data below an overlay.
    Overlays,
    /// The guest is shut off, so its files are read as they are.
    Rest,
}

impl Pass {
    pub(super) fn new(plan: Plan) -> Self {
        Self { plan, ..Self::default() }
    }

    fn method(&self, goal: Goal) -> Method {
        match (self.plan.shape.is_active, goal) {
            (true, Goal::Sync) => Method::Backup,
            (true, Goal::Move) => Method::Overlays,
            (false, _) => Method::Rest,
        }
    }

    /// The far host keeps its present version, and adds stage files.
    pub(super) fn prepare(&self, settings: &Settings, far: &View) -> Vec<Action> {
        let mut record = far.record.clone().unwrap_or_else(|| Record::new(Role::Standby));
        let mut actions = Vec::new();
        if record.role != Role::Standby {
            // `--overwrite` has given this copy up, and its files are now only a basis for deltas.
            actions.extend(far.overlays.iter().cloned().map(Action::RemoveOverlay));
            actions.push(Action::Thaw);
            record = Record { layout: record.layout, staging: record.staging, ..Record::new(Role::Standby) };
        }
        if record.taken_ms.is_none() {
            record.peer.clone_from(&settings.near_host);
        }
        let files = &self.plan.far.files;
        record.staging.retain(|file| !files.contains(file));
        record.staging.extend(files.iter().cloned());
        actions.push(store(record));
        // The changes of the other disks are known only after the freeze.
        let whole = files.iter().filter(|file| !self.plan.has_basis(&file.target));
        actions.extend(whole.map(|file| Action::PrepareStage(file.clone(), self.plan.whole_stage(file))));
        actions
    }

    /// `number` is new for each pass.
    pub(super) fn freeze(
        &mut self,
        settings: &Settings,
        near: &View,
        number: u64,
        now_ms: u64,
    ) -> Vec<Action> {
        let method = self.method(settings.goal);
        // A record with another UUID belongs to a deleted guest of the same name.
        let known = near.record.clone().filter(|record| record.layout.uuid == self.plan.near.uuid);
        let mut record =
            known.unwrap_or_else(|| Record::new(Role::Primary).promoted(settings.seed, Role::Primary));
        let mut actions = Vec::new();
        if settings.goal == Goal::Move {
            // The bitmaps serve only this host, and would have to follow the writes through a merge.
            actions.extend(checkpoints::remove(&record, |_| true).unwrap_or_default());
            record.checkpoints.clear();
        }
        record.layout = self.plan.near.clone();
        record.taken_ms = Some(now_ms);
        record.has_overlays = method == Method::Overlays;
        record.is_frozen = true;
        // The far host can start its standby from its commit on, even if this host never hears of that.
        record.logins.retain(|login| login.host != settings.far.host);
        record.logins.push(settings.far.clone());
        let freeze = match method {
            Method::Backup => {
                let checkpoint = (!self.plan.tracked.is_empty()).then(|| Checkpoint {
                    name: format!("dwcp-{number:016x}"),
                    host: settings.far.host.clone(),
                    disks: self.plan.tracked.clone(),
                });
                self.checkpoint = checkpoint.as_ref().map(|checkpoint| checkpoint.name.clone());
                record.checkpoints.extend(checkpoint.clone());
                Some(Action::BeginBackup { basis: self.plan.basis.clone(), checkpoint })
            }
            Method::Overlays => Some(Action::AddOverlays),
            Method::Rest => None,
        };
        actions.push(store(record));
        actions.extend(freeze);
        actions
    }

    /// Whether the guest that was frozen is the one that the checks have seen.
    pub(super) fn fits(&self, goal: Goal, near: &View) -> bool {
        let Some(shape) = &near.shape else { return false };
        match self.method(goal) {
            Method::Backup => near.has_backup && near.has_copies && *shape == self.plan.shape,
            Method::Overlays => {
                near.has_copies && Some(shape) == self.plan.shape.under(&near.overlays).as_ref()
            }
            Method::Rest => *shape == self.plan.shape,
        }
    }

    /// Whether everything that has been read since the freeze is of that instant, and whether a move would lose nothing.
    pub(super) fn is_unchanged(&self, goal: Goal, near: &View) -> bool {
        match self.method(goal) {
            // Later changes to the guest do not reach the export.
            Method::Backup => near.has_backup,
            Method::Overlays | Method::Rest => self.fits(goal, near) && near.stamps == self.stamps,
        }
    }

    /// The record that makes the stage files the far host's version.
    pub(super) fn version(&self, settings: &Settings, own: &Record, far: &View) -> Record {
        let mut former_files = Vec::new();
        if let Some(old) = &far.record {
            let is_own = |stamp: &&Stamp| old.layout.files.iter().any(|file| file.path == stamp.path);
            former_files.extend(old.former_files.iter().chain(far.stamps.iter().filter(is_own)).cloned());
        }
        let is_replaced = |stamp: &Stamp| self.plan.far.files.iter().any(|file| file.path == stamp.path);
        former_files.retain(|stamp| stamp.version.is_some() && !is_replaced(stamp));
        Record {
            former_files,
            peer: settings.near_host.clone(),
            history: own.history.clone(),
            layout: self.plan.far.clone(),
            taken_ms: own.taken_ms,
            is_staged: true,
            staging: far.record.iter().flat_map(|record| record.staging.clone()).collect(),
            checkpoint: self.checkpoint.clone(),
            ..Record::new(Role::Standby)
        }
    }

    pub(super) fn leave(&self, settings: &Settings, own: &Record, handover: Handover) -> Vec<Action> {
        let leaving = store(Record {
            role: Role::Leaving(handover),
            peer: settings.far.host.clone(),
            stamps: Some(self.stamps.clone()),
            ..own.clone()
        });
        if handover.is_live { vec![leaving] } else { vec![leaving, Action::Undefine] }
    }
}
