//! One `dwcp vm sync` or `dwcp vm move`. The caller alternates [`Procedure::poll`] and [`Procedure::handle`].
//!
//! ```text
//! Settling ─check─► Checked ─► Prepared ─freeze─► Frozen ─send─► Sent ─┬─► Committed ────────────────► Settling
//!                                                                      └─► Arriving ─► Leaving ─migrate─► Settling
//! ```
//!
//! Anything but success returns to `Settling`, which decides only by what both hosts report.
use super::{
    Action, Domain, End, Goal, Input, Outcome, Plan, Settings, State, Step, View, admission, recovery, store,
};
use crate::Problem;
use crate::record::{Handover, Record, Role, Standby};

/// The state of one command for one guest.
#[derive(Debug)]
pub struct Procedure {
    settings: Settings,
    phase: Phase,
    /// A view is `None` if the host may have changed since it was taken.
    near: Option<View>,
    far: Option<View>,
    link: Link,
    plan: Plan,
    /// The phase that follows if the present step succeeds.
    pending: Phase,
    /// No migration from the near host is in progress, and its result is durable.
    is_source_quiet: bool,
    /// The far host may have something to undo.
    has_changed_far: bool,
    passes: u32,
    /// The size of the overlays after the previous pass.
    overlay_bytes: u64,
    outcome: Option<Outcome>,
    /// Once it is set, the procedure only brings the hosts to rest.
    problem: Option<Problem>,
    /// A step towards rest has failed, so nothing more is tried.
    is_stuck: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Settling,
    Checked,
    Prepared,
    Frozen,
    Sent,
    Committed,
    Arriving(Handover),
    Leaving,
    Migrated,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Untried,
    Up,
    Down { since_ms: u64 },
    Abandoned,
}

impl Procedure {
    /// Starts a command. The caller holds the guest's lock at the near host.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            phase: Phase::Settling,
            near: None,
            far: None,
            link: Link::Untried,
            plan: Plan::default(),
            pending: Phase::Settling,
            is_source_quiet: false,
            has_changed_far: false,
            passes: 0,
            overlay_bytes: u64::MAX,
            outcome: None,
            problem: None,
            is_stuck: false,
        }
    }

    /// The result of the latest check.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Gives up as soon as that is safe. Call it between two steps. If the source's domain has already gone, the move is
    /// completed instead.
    pub fn cancel(&mut self, problem: Problem) {
        if matches!(self.outcome, Some(Outcome::Moved { .. })) {
            return;
        }
        self.problem.get_or_insert(problem);
        if self.phase != Phase::Migrated {
            self.phase = Phase::Settling;
        }
    }

    /// Takes the result of the step that [`Self::poll`] has returned.
    pub fn handle(&mut self, now_ms: u64, input: Input) {
        let was_settling = self.pending == Phase::Settling && self.phase == Phase::Settling;
        self.phase = self.pending;
        match input {
            Input::Viewed(End::Near, view) => self.near = Some(*view),
            Input::Viewed(End::Far, view) => {
                self.far = Some(*view);
                self.link = Link::Up;
            }
            Input::Checked(plan) => self.plan = *plan,
            Input::Done => {}
            Input::Failed(problem) => {
                self.restart();
                self.is_stuck = was_settling;
                self.problem = Some(match self.problem.take() {
                    Some(first) if was_settling => Problem {
                        message: format!("{}; then: {}", first.message, problem.message),
                        ..problem
                    },
                    first => first.unwrap_or(problem),
                });
            }
            Input::Lost(problem) => {
                self.restart();
                self.handle_lost(now_ms, problem);
            }
        }
    }

    fn restart(&mut self) {
        self.phase = Phase::Settling;
        self.near = None;
        self.far = None;
        self.is_source_quiet = false;
    }

    fn handle_lost(&mut self, now_ms: u64, problem: Problem) {
        self.link = match self.link {
            Link::Up => Link::Down { since_ms: now_ms },
            Link::Down { since_ms } if now_ms.saturating_sub(since_ms) < self.settings.patience_ms => {
                self.link
            }
            // A first login that fails is more likely a mistake than an outage.
            Link::Untried | Link::Down { .. } | Link::Abandoned => {
                self.problem.get_or_insert(problem);
                Link::Abandoned
            }
        };
    }

    /// The next step.
    pub fn poll(&mut self, now_ms: u64) -> Step {
        let (step, next) = self.decide(now_ms);
        self.pending = next;
        let Step::Act(end, actions) = &step else { return step };
        if self.settings.is_dry_run && !actions.is_empty() {
            return Step::Finish(Err(self.problem.take().unwrap_or_else(|| {
                Problem::refusal(
                    format!("an earlier command for '{}' has not finished", self.settings.guest),
                    "run it again without --dry-run",
                )
            })));
        }
        self.has_changed_far |= *end == End::Far && !actions.is_empty();
        step
    }

    fn decide(&mut self, now_ms: u64) -> (Step, Phase) {
        if self.is_stuck {
            return (self.finish(), Phase::Settling);
        }
        let Some(near) = self.near.clone() else { return (Step::Act(End::Near, Vec::new()), self.phase) };
        let far = self.far.clone().unwrap_or_default();
        match self.phase {
            Phase::Settling => self.settle(&near),
            Phase::Checked => (Step::Act(End::Far, self.prepare(&far)), Phase::Prepared),
            Phase::Prepared => (Step::Act(End::Near, self.freeze(&near, now_ms)), Phase::Frozen),
            Phase::Frozen => {
                // The overlays grow, and the guest may start or stop.
                self.near = None;
                (Step::Send, Phase::Sent)
            }
            Phase::Sent => self.commit(&near),
            Phase::Committed => {
                self.outcome = near
                    .record
                    .as_ref()
                    .and_then(|record| Some(Outcome::Synced { taken_ms: record.taken_ms? }));
                self.phase = Phase::Settling;
                self.settle(&near)
            }
            Phase::Arriving(handover) => self.leave(&near, handover),
            Phase::Leaving => (Step::Migrate, Phase::Migrated),
            Phase::Migrated => {
                // libvirt has reported the far domain, so asking for it would only add an RTT to the downtime.
                let domain = Domain {
                    uuid: self.plan.far.uuid.clone(),
                    state: State::Paused,
                    is_persistent: true,
                    has_crashed: false,
                };
                self.far = Some(View { domain: Some(domain), ..far });
                self.is_source_quiet = true;
                (Step::Act(End::Near, vec![Action::Flush]), Phase::Settling)
            }
        }
    }

    /// Brings the near host to rest, then the far host, and then begins a pass or ends the command.
    fn settle(&mut self, near: &View) -> (Step, Phase) {
        let act = |end, actions| (Step::Act(end, actions), Phase::Settling);
        let handover = near.record.as_ref().and_then(|record| match record.role {
            Role::Leaving(handover) => Some(handover),
            _ => None,
        });
        if handover.is_some() && !std::mem::replace(&mut self.is_source_quiet, true) {
            return act(End::Near, vec![Action::AbortMigration, Action::Flush]);
        }
        let has_crashed = near.domain.as_ref().is_some_and(|domain| domain.has_crashed);
        if has_crashed && handover.is_some_and(|handover| handover.is_live) && !self.settings.is_dry_run {
            // The guest is booted next. Another attempt would report a success, and hide that the RAM is lost.
            let message = format!(
                "QEMU has crashed during the move, so '{}' was booted here, with all its writes",
                self.settings.guest
            );
            self.problem =
                Some(Problem::failure(message).with_hint("QEMU's log has the cause; run the command again"));
        }
        // A standby that was defined by hand must keep its disks.
        let is_foreign =
            near.domain.is_some() && near.record.as_ref().is_some_and(|record| record.role == Role::Standby);
        if let Some(actions) = recovery::settle(near).filter(|_| !is_foreign) {
            return act(End::Near, actions);
        }
        let is_over = self.problem.is_some() || self.outcome.is_some();
        let may_have_moved = self.settings.goal == Goal::Move
            && near.record.as_ref().is_some_and(|record| record.role == Role::Standby);
        if handover.is_none()
            && !is_over
            && !may_have_moved
            && let Err(problem) = admission::check_source(&self.settings.guest, near)
        {
            self.problem = Some(problem);
            return self.settle(near);
        }
        match self.link {
            Link::Up => {}
            Link::Abandoned => return (self.finish(), Phase::Settling),
            // A paused guest waits at the far host, so the command insists.
            _ if handover.is_some() || !is_over => return (Step::Connect, Phase::Settling),
            // One more login tries to leave nothing behind.
            _ if std::mem::take(&mut self.has_changed_far) => return (Step::Connect, Phase::Settling),
            _ => return (self.finish(), Phase::Settling),
        }
        let Some(far) = self.far.clone() else { return act(End::Far, Vec::new()) };
        if let Some(handover) = handover {
            return (self.hand_over(near, &far, handover), Phase::Settling);
        }
        if let Some(actions) = recovery::settle_far(near, &far) {
            return act(End::Far, actions);
        }
        let noted = recovery::note_standby(near, &far, &self.settings.far_host);
        if let Some(actions) = noted.filter(|_| !self.settings.is_dry_run) {
            return act(End::Near, actions);
        }
        if is_over {
            return (self.finish(), Phase::Settling);
        }
        self.begin_pass(near, &far)
    }

    /// Decides who gets a guest whose domain has gone from the near host. No other code releases the far host.
    fn hand_over(&mut self, near: &View, far: &View, handover: Handover) -> Step {
        let (Some(own), other) = (&near.record, far.record.as_ref()) else {
            unreachable!("the record is leaving")
        };
        let Settings { guest, far_host, .. } = &self.settings;
        if let Some(actions) = recovery::retire(near, far) {
            if other.is_some_and(|other| matches!(other.role, Role::Starting { .. })) {
                return Step::Act(End::Far, recovery::settle(far).unwrap_or_default());
            }
            self.outcome.get_or_insert(Outcome::Moved { was_rebooted: false });
            self.problem = None;
            return Step::Act(End::Near, actions);
        }
        // Only an arrival with this ticket proves that the far host has never run the guest.
        let Some(other) =
            other.filter(|other| other.role == Role::Arriving(handover) && near.domain.is_none())
        else {
            return Step::Finish(Err(Problem::refusal(
                format!("'{guest}' was moving to {}, and {far_host} has no record of that move", own.peer),
                format!(
                    "run `dwcp vm move` to {} again; if the guest runs nowhere, use `dwcp vm start` here",
                    own.peer
                ),
            )));
        };
        let arrived = far.domain.as_ref().filter(|domain| domain.is_persistent);
        let is_complete = if handover.is_live { arrived.is_some() } else { !near.is_overlay_written };
        if !is_complete {
            // The near host's disks and overlays have every write.
            let cause = if handover.is_live {
                "has vanished there, so it was booted here"
            } else {
                "was started during the move, so it stays here"
            };
            self.problem = Some(
                Problem::failure(format!("'{guest}' did not reach {far_host}: it {cause}"))
                    .with_hint("run the command again"),
            );
            return Step::Act(
                End::Near,
                vec![store(Record { role: Role::Starting { runs: handover.is_live }, ..own.clone() })],
            );
        }
        self.outcome =
            Some(Outcome::Moved { was_rebooted: arrived.is_some_and(|domain| domain.state == State::Off) });
        let mut released = other.promoted(handover.ticket, Role::Starting { runs: handover.is_live });
        released.standbys =
            Vec::from_iter(own.taken_ms.map(|taken_ms| Standby { host: other.peer.clone(), taken_ms }));
        Step::Act(
            End::Far,
            [store(released)].into_iter().chain(handover.is_live.then_some(Action::Run)).collect(),
        )
    }

    fn begin_pass(&mut self, near: &View, far: &View) -> (Step, Phase) {
        let finish = |result| (Step::Finish(result), Phase::Settling);
        if let Err(problem) = admission::check_source(&self.settings.guest, near) {
            let is_there = far.domain.is_some() && near.domain.is_none() && admission::is_conflict(near, far);
            return finish(if is_there { Ok(Outcome::AlreadyMoved) } else { Err(problem) });
        }
        if let Err(problem) = admission::check_destination(&self.settings, near, far) {
            return finish(Err(problem));
        }
        if self.settings.is_dry_run {
            self.outcome = Some(Outcome::Checked);
            return (Step::Check, Phase::Settling);
        }
        self.passes += 1;
        if self.passes > ATTEMPTS_MAX {
            let message =
                format!("the link to {} has failed in {ATTEMPTS_MAX} attempts", self.settings.far_host);
            return finish(Err(Problem::failure(message).with_hint("run the command again to continue")));
        }
        (Step::Check, Phase::Checked)
    }

    /// The far host keeps its present version, and adds stage files.
    fn prepare(&self, far: &View) -> Vec<Action> {
        let mut record = far.record.clone().unwrap_or_else(|| Record::new(Role::Standby));
        let mut actions = Vec::new();
        if record.role != Role::Standby {
            // `--overwrite` has given this copy up, and its files are now only a basis for deltas.
            actions.push(Action::RemoveOverlays);
            record = Record { layout: record.layout, staging: record.staging, ..Record::new(Role::Standby) };
        }
        if record.taken_ms.is_none() {
            record.peer.clone_from(&self.settings.near_host);
        }
        record.staging.retain(|file| !self.plan.far.files.contains(file));
        record.staging.extend(self.plan.far.files.iter().cloned());
        actions.extend([store(record), Action::PrepareStage]);
        actions
    }

    fn freeze(&self, near: &View, now_ms: u64) -> Vec<Action> {
        // A record with another UUID belongs to a deleted guest of the same name.
        let known = near.record.clone().filter(|record| record.layout.uuid == self.plan.near.uuid);
        let record =
            known.unwrap_or_else(|| Record::new(Role::Primary).promoted(self.settings.seed, Role::Primary));
        let frozen =
            Record { layout: self.plan.near.clone(), taken_ms: Some(now_ms), has_overlays: true, ..record };
        vec![store(frozen), Action::Freeze]
    }

    /// Makes the stage files the far host's version, with one write of its record.
    fn commit(&mut self, near: &View) -> (Step, Phase) {
        let (Some(own), Some(domain)) = (&near.record, &near.domain) else {
            self.problem =
                Some(Problem::failure(format!("'{}' was undefined during the copy", self.settings.guest)));
            return self.settle(near);
        };
        let staging =
            self.far.iter().flat_map(|far| &far.record).flat_map(|record| record.staging.clone()).collect();
        let version = Record {
            peer: self.settings.near_host.clone(),
            history: own.history.clone(),
            layout: self.plan.far.clone(),
            taken_ms: own.taken_ms,
            is_staged: true,
            staging,
            ..Record::new(Role::Standby)
        };
        if self.settings.goal == Goal::Sync {
            return (Step::Act(End::Far, vec![store(version)]), Phase::Committed);
        }
        // The mirror sends the overlays without deltas while it slows the guest's writes. Another pass is cheaper, unless
        // the guest writes as fast as the passes remove it.
        let before = std::mem::replace(&mut self.overlay_bytes, near.overlay_bytes);
        if near.overlay_bytes > OVERLAY_BYTES_MAX && near.overlay_bytes < before / 2 {
            return self.settle(near);
        }
        let ticket = self.settings.seed.wrapping_add(self.passes.into());
        let handover = Handover { ticket, is_live: domain.state != State::Off };
        let arriving = store(Record { role: Role::Arriving(handover), ..version });
        // The mirror writes into the files, so the stage files must stay as the complete version.
        let install = if handover.is_live { Action::InstallCopy } else { Action::Install };
        (Step::Act(End::Far, vec![arriving, install]), Phase::Arriving(handover))
    }

    fn leave(&mut self, near: &View, handover: Handover) -> (Step, Phase) {
        let peer = self.settings.far_host.clone();
        let leaving =
            near.record.clone().map(|record| store(Record { role: Role::Leaving(handover), peer, ..record }));
        let mut actions = Vec::from_iter(leaving);
        self.is_source_quiet = false;
        actions.extend((!handover.is_live).then_some(Action::Undefine));
        (Step::Act(End::Near, actions), if handover.is_live { Phase::Leaving } else { Phase::Settling })
    }

    fn finish(&mut self) -> Step {
        let is_waiting = self
            .near
            .as_ref()
            .and_then(|near| near.record.as_ref())
            .is_some_and(|record| matches!(record.role, Role::Leaving(_)));
        Step::Finish(match (self.problem.take(), self.outcome) {
            (Some(problem), _) if is_waiting => Err(Problem { is_refusal: false, ..problem }.with_hint(format!(
                "the guest has left this host, and may be paused on {0}; run the command again, or `dwcp vm start` on {0}",
                self.settings.far_host
            ))),
            (Some(problem), _) if problem.hint.is_none() && !problem.is_refusal && self.passes > 0 && !self.is_stuck => {
                Err(problem.with_hint("the guest stays on this host; run the command again to continue"))
            }
            (Some(problem), _) => Err(problem),
            (None, outcome) => Ok(outcome.expect("a command ends only with a problem or an outcome")),
        })
    }
}

/// Passes in one command, including those that the link has interrupted.
const ATTEMPTS_MAX: u32 = 30;
const OVERLAY_BYTES_MAX: u64 = 64 << 20;
