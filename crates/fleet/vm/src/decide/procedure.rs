//! One `dwcp vm sync` or `dwcp vm move`. The caller alternates [`Procedure::poll`] and [`Procedure::handle`].
//!
//! ```text
//! Settling ─check─► Checked ─► Prepared ─freeze─► Frozen ─send─► Sent ─recheck─► Rechecked
//!
//! Rechecked ─┬─► Committed ─────────────────────► Settling
//!            └─► Arriving ─► Leaving ─migrate───► Settling
//! ```
//!
//! Anything but success returns to `Settling`, which decides only by what both hosts report.
use super::handover::{self, Verdict};
use super::pass::Pass;
use super::{
    Action, Domain, End, Goal, Input, Outcome, Plan, Settings, State, Step, View, admission, checkpoints,
    overlays, recovery, store,
};
use crate::Problem;
use crate::record::{Handover, Record, Role};

/// The state of one command for one guest.
#[derive(Debug)]
pub struct Procedure {
    settings: Settings,
    phase: Phase,
    /// A view is `None` if the host may have changed since it was taken.
    near: Option<View>,
    far: Option<View>,
    link: Link,
    pass: Pass,
    /// The phase that follows if the present step succeeds.
    pending: Phase,
    /// No migration from the near host is in progress, and its result is durable.
    is_source_quiet: bool,
    /// The near host was leaving when it was last seen.
    is_leaving: bool,
    /// The far host may have something to undo.
    has_changed_far: bool,
    passes: u32,
    /// How often another program has changed the guest during a pass.
    changes: u32,
    /// The problem names the overlays that must stay.
    has_named_overlays: bool,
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
    Rechecked,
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
            pass: Pass::default(),
            pending: Phase::Settling,
            is_source_quiet: false,
            is_leaving: false,
            has_changed_far: false,
            passes: 0,
            changes: 0,
            has_named_overlays: false,
            overlay_bytes: u64::MAX,
            outcome: None,
            problem: None,
            is_stuck: false,
        }
    }

    /// The result of the latest check.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.pass.plan
    }

    /// Whether the near host's guest is still the one that was frozen.
    #[must_use]
    pub fn is_unchanged(&self, near: &View) -> bool {
        self.pass.is_unchanged(self.settings.goal, near)
    }

    /// Whether the guest may be paused until the far host answers.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        self.is_leaving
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
            Input::Viewed(End::Near, view) => {
                self.is_leaving = handover_of(&view).is_some();
                self.near = Some(*view);
            }
            Input::Viewed(End::Far, view) => {
                self.far = Some(*view);
                self.link = Link::Up;
            }
            Input::Checked(plan) => self.pass = Pass::new(*plan),
            Input::Done => {}
            Input::Changed => {
                self.restart();
                self.count_change();
            }
            Input::Failed(problem) => {
                self.restart();
                self.is_stuck = was_settling;
                self.problem = Some(match self.problem.take() {
                    Some(first) if was_settling => first.followed_by(problem),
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

    fn count_change(&mut self) {
        self.changes += 1;
        if self.changes >= CHANGES_MAX {
            let message = format!(
                "other programs have changed '{}' during {CHANGES_MAX} attempts",
                self.settings.guest
            );
            let hint = "run the command again when nothing else works on the guest";
            self.problem.get_or_insert(Problem::failure(message).with_hint(hint));
        }
    }

    /// Gives up a pass whose guest or standby another program has changed. The next pass makes a new plan.
    fn plan_again(&mut self, near: &View) -> (Step, Phase) {
        self.phase = Phase::Settling;
        self.count_change();
        self.settle(near)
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
            Phase::Checked => (Step::Act(End::Far, self.pass.prepare(&self.settings, &far)), Phase::Prepared),
            Phase::Prepared => {
                let actions = self.pass.freeze(&self.settings, &near, self.number(), now_ms);
                (Step::Act(End::Near, actions), Phase::Frozen)
            }
            Phase::Frozen if !self.pass.fits(self.settings.goal, &near) => self.plan_again(&near),
            Phase::Frozen => {
                self.pass.stamps = near.stamps;
                // Anything may happen to the guest while its disks travel.
                self.near = None;
                (Step::Send, Phase::Sent)
            }
            Phase::Sent if !self.is_unchanged(&near) => self.plan_again(&near),
            Phase::Sent => (Step::Recheck, Phase::Rechecked),
            Phase::Rechecked => self.commit(&near, &far),
            Phase::Committed => {
                self.outcome = near
                    .record
                    .as_ref()
                    .and_then(|record| Some(Outcome::Synced { taken_ms: record.taken_ms? }));
                self.phase = Phase::Settling;
                self.settle(&near)
            }
            Phase::Arriving(handover) => match &near.record {
                Some(own) if self.is_unchanged(&near) => {
                    self.is_source_quiet = false;
                    let next = if handover.is_live { Phase::Leaving } else { Phase::Settling };
                    (Step::Act(End::Near, self.pass.leave(&self.settings, own, handover)), next)
                }
                _ => self.plan_again(&near),
            },
            Phase::Leaving => (Step::Migrate, Phase::Migrated),
            Phase::Migrated => {
                // libvirt has reported the far domain, so asking for it would only add an RTT to the downtime.
                let domain = Domain {
                    uuid: self.pass.plan.far.uuid.clone(),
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
        let handover = handover_of(near);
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
        if let Some(kept) = overlays::kept(&self.settings.guest, near)
            && handover.is_none()
            && !std::mem::replace(&mut self.has_named_overlays, true)
        {
            self.problem = Some(match self.problem.take() {
                Some(first) => first.followed_by(kept),
                None => kept,
            });
        }
        if let Some(actions) = recovery::settle(near) {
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
        let noted = recovery::note_standby(near, &far, &self.settings)
            .or_else(|| checkpoints::prune(near, &far, &self.settings.far.host));
        if let Some(actions) = noted
            && !self.settings.is_dry_run
        {
            return act(End::Near, actions);
        }
        if is_over {
            return (self.finish(), Phase::Settling);
        }
        self.begin_pass(near, &far)
    }

    fn hand_over(&mut self, near: &View, far: &View, handover: Handover) -> Step {
        let own = near.record.as_ref().expect("the record is leaving");
        match handover::judge(&self.settings, near, own, far, handover) {
            Verdict::Release { actions, was_rebooted } => {
                self.outcome = Some(Outcome::Moved { was_rebooted });
                Step::Act(End::Far, actions)
            }
            Verdict::FinishFar(actions) => Step::Act(End::Far, actions),
            Verdict::Retire(actions) => {
                self.outcome.get_or_insert(Outcome::Moved { was_rebooted: false });
                self.problem = None;
                Step::Act(End::Near, actions)
            }
            Verdict::TakeBack(actions, problem) => {
                self.problem = Some(problem);
                Step::Act(End::Near, actions)
            }
            Verdict::Refuse(problem) => Step::Finish(Err(problem)),
        }
    }

    fn begin_pass(&mut self, near: &View, far: &View) -> (Step, Phase) {
        let finish = |result| (Step::Finish(result), Phase::Settling);
        if let Err(problem) = admission::check_source(&self.settings.guest, near) {
            let is_there =
                far.domain.is_some() && near.domain.is_none() && admission::is_successor(near, far);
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
                format!("the link to {} has failed in {ATTEMPTS_MAX} attempts", self.settings.far.host);
            return finish(Err(Problem::failure(message).with_hint("run the command again to continue")));
        }
        (Step::Check, Phase::Checked)
    }

    /// A number that no other pass has.
    fn number(&self) -> u64 {
        self.settings.seed.wrapping_add(self.passes.into())
    }

    /// Makes the stage files the far host's version, with one write of its record.
    fn commit(&mut self, near: &View, far: &View) -> (Step, Phase) {
        let own = near.record.as_ref().expect("the freeze has stored a record");
        // Changes complete only the version for which they were read.
        let has_lost_basis = self.pass.plan.basis.is_some() && far.damaged_files().next().is_some();
        if far.domain.is_some() || has_lost_basis {
            return self.plan_again(near);
        }
        let version = self.pass.version(&self.settings, own, far);
        if self.settings.goal == Goal::Sync {
            return (Step::Act(End::Far, vec![store(version), Action::Install]), Phase::Committed);
        }
        // The mirror sends the overlays without deltas. Another pass is cheaper, unless the guest writes as fast as the
        // passes remove it.
        let bytes = near.overlays.iter().map(|overlay| overlay.bytes).sum();
        let before = std::mem::replace(&mut self.overlay_bytes, bytes);
        if bytes > OVERLAY_BYTES_MAX && bytes < before / 2 {
            self.phase = Phase::Settling;
            return self.settle(near);
        }
        let handover = Handover { ticket: self.number(), is_live: self.pass.plan.shape.is_active };
        let mut actions = vec![store(Record { role: Role::Arriving(handover), ..version })];
        if handover.is_live {
            // The mirror writes into the files, so the stage files must stay as the complete version.
            actions.push(Action::InstallCopy);
        } else {
            // The source lets go only of a guest that the destination has defined.
            actions.extend([Action::Install, Action::DefineGuarded]);
        }
        // The installation takes a while.
        self.near = None;
        (Step::Act(End::Far, actions), Phase::Arriving(handover))
    }

    fn finish(&mut self) -> Step {
        let is_waiting = self.is_leaving;
        Step::Finish(match (self.problem.take(), self.outcome) {
            (Some(problem), _) if is_waiting => Err(Problem { is_refusal: false, ..problem }.with_hint(format!(
                "the guest may have left this host, and be waiting on {0}; run the command again, or `dwcp vm start` on {0}",
                self.settings.far.host
            ))),
            (Some(problem), _) if problem.hint.is_none() && !problem.is_refusal && self.passes > 0 && !self.is_stuck => {
                Err(problem.with_hint("the guest stays on this host; run the command again to continue"))
            }
            (Some(problem), _) => Err(problem),
            (None, outcome) => Ok(outcome.expect("a command ends only with a problem or an outcome")),
        })
    }
}

fn handover_of(view: &View) -> Option<Handover> {
    match view.record.as_ref()?.role {
        Role::Leaving(handover) => Some(handover),
        Role::Primary | Role::Arriving(_) | Role::Starting { .. } | Role::Standby => None,
    }
}

const CHANGES_MAX: u32 = 4;
/// Passes in one command, including those that the link has interrupted.
const ATTEMPTS_MAX: u32 = 30;
const OVERLAY_BYTES_MAX: u64 = 64 << 20;
