//! One `dwcp vm sync` or `move`: it drives the procedure as the command does, and plays libvirt's migration.
use dwcp_testkit::guests::sequence::Actor;
use dwcp_vm::Problem;
use dwcp_vm::decide::{
    Action, Basis, End, Goal, Input, Outcome, Plan, Procedure, Settings, Stage, State, Step, View,
};
use dwcp_vm::record::{GuestFile, Layout, Login, Role, TrackedDisk};

use super::files::File;
use super::host::{Definition, Process, UUID, overlay_of};
use super::{Flaw, World};

#[derive(Debug, Clone)]
pub(crate) struct Command {
    pub(crate) near: usize,
    pub(crate) goal: Goal,
    pub(crate) overwrites: bool,
    pub(crate) is_dry_run: bool,
    /// Each fault, and the number of its moment.
    pub(crate) faults: Vec<(u64, Fault)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The link fails, and the next two logins too.
    Cut,
    Kill,
    Interrupt,
    /// The present step reports an error.
    Failure,
    NearReboots,
    FarReboots,
    /// Someone destroys and undefines the far host's copy before its release.
    ArrivalVanishes,
    /// The link fails, and the source's QEMU dies if it is migrating.
    CutAndCrash,
    StandbyIsOverwritten,
    StandbyIsDeleted,
    /// The far host cannot store a definition for the rest of the command.
    FarIsFull,
    Outside(End, Actor),
}

impl Fault {
    /// Those that are not [`Self::Outside`].
    pub(crate) const OWN: [Self; 11] = [
        Self::Cut,
        Self::Kill,
        Self::Interrupt,
        Self::Failure,
        Self::NearReboots,
        Self::FarReboots,
        Self::ArrivalVanishes,
        Self::CutAndCrash,
        Self::StandbyIsOverwritten,
        Self::StandbyIsDeleted,
        Self::FarIsFull,
    ];
}

impl Command {
    pub(crate) fn new(near: usize, goal: Goal) -> Self {
        Self { near, goal, overwrites: false, is_dry_run: false, faults: Vec::new() }
    }
}

/// Why a step has ended early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    Lost,
    Changed,
    Failed(&'static str),
    Dead,
}

struct Run<'a> {
    world: &'a mut World,
    command: Command,
    is_connected: bool,
    failing_logins: u32,
    is_interrupted: bool,
    /// The far host is past its last look at the standby's files.
    is_committing: bool,
}

impl World {
    pub(crate) fn run(&mut self, command: Command) -> Result<Outcome, Problem> {
        self.note(|| format!("{command:?}"));
        let near = command.near;
        let is_starting =
            self.hosts[near].record.as_ref().is_some_and(|own| matches!(own.role, Role::Starting { .. }));
        if is_starting && self.flaw == Some(Flaw::KeepsFailedStart) {
            let _outcome = self.hosts[near].start();
        }
        (self.logins, self.moments) = (0, 0);
        self.clock_ms += 1000;
        let mut procedure = Procedure::new(Settings {
            guest: "web".to_owned(),
            near_host: near.to_string(),
            far: Login { host: (1 - near).to_string(), ..Login::default() },
            goal: command.goal,
            is_dry_run: command.is_dry_run,
            overwrites: command.overwrites,
            patience_ms: 600_000,
            seed: self.clock_ms << 20,
        });
        let mut run = Run {
            world: self,
            command,
            is_connected: false,
            failing_logins: 0,
            is_interrupted: false,
            is_committing: false,
        };
        let result = run.drive(&mut procedure);
        self.faults_left = run.command.faults.len();
        // The backup ends with the command, however that ends.
        self.hosts[near].process.iter_mut().for_each(|process| process.backup = None);
        self.hosts[1 - near].is_full = false;
        self.advance();
        self.note(|| format!("{result:?}"));
        result
    }
}

impl Run<'_> {
    fn drive(&mut self, procedure: &mut Procedure) -> Result<Outcome, Problem> {
        for _ in 0..STEPS_MAX {
            let step = procedure.poll(self.world.clock_ms);
            if let Step::Finish(result) = step {
                return result;
            }
            let input = match self.perform(&step, procedure) {
                Ok(input) => input,
                Err(Stop::Changed) => Input::Changed,
                Err(Stop::Failed(text)) => Input::Failed(Problem::failure(text)),
                Err(Stop::Dead) => return Err(Problem::failure("killed")),
                Err(Stop::Lost) => {
                    self.is_connected = false;
                    Input::Lost(Problem::failure("lost"))
                }
            };
            if self.world.broken.is_some() {
                return Err(Problem::failure("a promise is broken"));
            }
            procedure.handle(self.world.clock_ms, input);
            if self.is_interrupted {
                procedure.cancel(Problem::failure("interrupted"));
            }
        }
        self.world.broken = Some("the command does not end");
        Err(Problem::failure("endless"))
    }

    fn index(&self, end: End) -> usize {
        if end == End::Near { self.command.near } else { 1 - self.command.near }
    }

    fn view(&self, end: End, plan: &Plan) -> View {
        let mut view = self.world.hosts[self.index(end)].view();
        self.world.flaw.into_iter().for_each(|flaw| flaw.blind(&mut view, plan));
        view
    }

    fn perform(&mut self, step: &Step, procedure: &Procedure) -> Result<Input, Stop> {
        let plan = procedure.plan();
        let end = match step {
            Step::Act(end, actions) => {
                actions.iter().try_for_each(|action| self.act(*end, action))?;
                *end
            }
            Step::Connect => {
                self.is_connected = self.failing_logins == 0;
                self.failing_logins = self.failing_logins.saturating_sub(1);
                End::Far
            }
            Step::Check => {
                self.is_committing = false;
                let plan = self.moment(End::Near).and_then(|()| self.plan())?;
                return self.moment(End::Far).map(|()| Input::Checked(Box::new(plan)));
            }
            Step::Send => return self.send(plan).map(|()| Input::Done),
            Step::Recheck => End::Far,
            Step::Migrate => {
                let migrated = self.migrate(procedure);
                self.world.hosts.iter_mut().for_each(|host| host.is_migrating = false);
                return migrated.and_then(|()| self.moment(End::Far)).map(|()| Input::Done);
            }
            Step::Finish(_) => unreachable!(),
        };
        self.moment(end)?;
        self.world.logins += u32::from(*step == Step::Connect);
        self.is_committing |= *step == Step::Recheck;
        Ok(Input::Viewed(end, Box::new(self.view(end, plan))))
    }

    fn act(&mut self, end: End, action: &Action) -> Result<(), Stop> {
        let index = self.index(end);
        for part in 0..self.world.hosts[index].parts(action) {
            self.moment(end)?;
            self.world.note(|| match action {
                Action::Store(record) => format!("  {index}: store {:?}", record.role),
                _ => format!("  {index}: {action:?}").chars().take(60).collect(),
            });
            let host = &mut self.world.hosts[index];
            match (action, self.world.flaw) {
                (Action::DefineGuarded, Some(Flaw::UndefinesFirst)) => Ok(()),
                (Action::Merge(overlay), Some(Flaw::IgnoresManagedSave)) => {
                    host.merge(overlay);
                    Ok(())
                }
                _ => host.perform(action, part),
            }
            .map_err(Stop::Failed)?;
        }
        Ok(())
    }

    /// The source's checks.
    fn plan(&self) -> Result<Plan, Stop> {
        let (near, far) = (&self.world.hosts[self.index(End::Near)], &self.world.hosts[self.index(End::Far)]);
        let shape = near.shape().ok_or(Stop::Failed("the guest has vanished"))?;
        let is_move = self.command.goal == Goal::Move;
        let tops = near.tops().unwrap();
        if shape.has_managed_save || *tops != shape.stored || is_move && near.state() == Some(State::Paused) {
            return Err(Stop::Failed("it is saved, transient or paused"));
        }
        if is_move && tops.values().any(|top| near.files.all.contains_key(&overlay_of(top))) {
            return Err(Stop::Failed("an overlay is left"));
        }
        let files = Vec::from_iter(tops.iter().map(|(target, top)| near.file(target, top)));
        let place = |file: &GuestFile| {
            let mut earlier = far.record.iter().flat_map(|record| &record.layout.files);
            let path = earlier.find(|own| own.target == file.target).map_or(&file.target, |own| &own.path);
            GuestFile::new(&file.target, path, file.kind, "")
        };
        let track = |file: &GuestFile| {
            let backing =
                file.backing.iter().map(|layer| near.files.all.get(&layer.path).map(|layer| layer.version));
            let identity = format!("{:?}", (&shape.chains[&file.target], Vec::from_iter(backing)));
            TrackedDisk { target: file.target.clone(), identity }
        };
        let tracked = if is_move { Vec::new() } else { files.iter().map(track).collect() };
        let layout =
            |files| Layout { uuid: UUID.to_owned(), xml: shape.definition.clone(), autostart: false, files };
        let far_layout = layout(files.iter().map(place).collect());
        let basis =
            near.record.as_ref().and_then(|own| Basis::of(own, &tracked, &far.view(), &far_layout.files));
        Ok(Plan { near: layout(files), far: far_layout, shape, tracked, basis, verbatim: Vec::new() })
    }

    fn send(&mut self, plan: &Plan) -> Result<(), Stop> {
        let (near, far) = (self.index(End::Near), self.index(End::Far));
        for (own, other) in plan.near.files.iter().zip(&plan.far.files) {
            self.moment(End::Far)?;
            let host = &self.world.hosts[near];
            let (content, changes) = if plan.shape.is_active && self.command.goal == Goal::Sync {
                let backup = host.process.as_ref().and_then(|process| process.backup.as_ref());
                backup.ok_or(Stop::Changed)?[&own.target]
            } else {
                let content = host.files.content(&own.path).ok_or(Stop::Changed)?;
                let basis = plan.basis.as_ref().filter(|basis| basis.targets.contains(&own.target));
                (content, basis.and_then(|basis| host.files.all[&own.path].bitmaps.get(&basis.name).copied()))
            };
            if plan.has_basis(&own.target) {
                let form = changes.map_or(Stage::Content, |_| Stage::Changes(Vec::new()));
                self.act(End::Far, &Action::PrepareStage(other.clone(), form))?;
            }
            self.moment(End::Far)?;
            let stage = self.world.hosts[far].stages.get_mut(&other.path).expect("the stage is prepared");
            stage.0 = File { writes: changes.unwrap_or(content), ..File::default() };
        }
        self.moment(End::Far)
    }

    /// libvirt's protocol, version 3. If the source misses the last answer, it resumes, and the paused copy stays.
    fn migrate(&mut self, procedure: &Procedure) -> Result<(), Stop> {
        let (near, far, plan) = (self.index(End::Near), self.index(End::Far), procedure.plan());
        self.moment(End::Far)?;
        self.world.note(|| "  migrate".to_owned());
        let definition =
            Definition { is_guarded: self.world.flaw != Some(Flaw::LacksGuard), ..Definition::of(&plan.far) };
        let source = self.world.hosts[near].process.as_ref().ok_or(Stop::Failed("it does not run"))?;
        if !source.tops.keys().eq(definition.tops.keys()) {
            return Err(Stop::Failed("the definitions have other disks"));
        }
        assert_eq!(self.world.hosts[far].state(), None, "{}", self.world.trace());
        self.world.hosts[far].process =
            Some(Process { tops: definition.tops.clone(), is_paused: true, backup: None });
        self.world.hosts.iter_mut().for_each(|host| host.is_migrating = true);
        let mut phases = || {
            self.moment(End::Far)?;
            if !procedure.is_unchanged(&self.view(End::Near, plan)) {
                return Err(Stop::Changed);
            }
            self.moment(End::Far)?;
            self.world.hosts[near].process.as_mut().ok_or(Stop::Failed("it has stopped"))?.is_paused = true;
            self.moment(End::Far)?;
            let [source, destination] = self.world.hosts.get_disjoint_mut([near, far]).unwrap();
            let (Some(process), Some(_)) = (&source.process, &destination.process) else {
                return Err(Stop::Failed("a process has gone"));
            };
            // The mirror copies only the top of each disk.
            for (top, path) in process.tops.values().zip(definition.tops.values()) {
                destination.files.write(path, source.files.all[top].writes);
            }
            destination.define(definition.clone()).map_err(Stop::Failed)?;
            self.moment(End::Far)?;
            // A guest that someone has started again is not the one that has migrated.
            if self.world.hosts[near].state() == Some(State::Paused) {
                Ok(())
            } else {
                Err(Stop::Failed("it has stopped"))
            }
        };
        let result = phases();
        let source = &mut self.world.hosts[near];
        match result {
            Ok(()) => (source.process, source.stored) = (None, None),
            // After any other failure, libvirt may leave the guest paused.
            Err(Stop::Dead) => source.process.iter_mut().for_each(|process| process.is_paused = false),
            Err(_) => {}
        }
        result
    }

    fn moment(&mut self, end: End) -> Result<(), Stop> {
        self.world.advance();
        let now = self.world.moments;
        self.world.moments += 1;
        while let Some(due) = self.command.faults.iter().position(|(moment, _)| *moment == now) {
            let (_, fault) = self.command.faults.remove(due);
            self.strike(fault)?;
        }
        if end == End::Far && !self.is_connected { Err(Stop::Lost) } else { Ok(()) }
    }

    fn strike(&mut self, fault: Fault) -> Result<(), Stop> {
        let (near, far) = (self.index(End::Near), self.index(End::Far));
        self.world.note(|| format!("  {fault:?}"));
        match fault {
            Fault::Cut => (self.is_connected, self.failing_logins) = (false, 2),
            Fault::CutAndCrash => {
                (self.is_connected, self.failing_logins) = (false, 2);
                let host = &mut self.world.hosts[near];
                if host.is_migrating && host.process.take().is_some() {
                    host.has_crashed = true;
                    self.world.crashes += 1;
                }
            }
            Fault::Kill => return Err(Stop::Dead),
            Fault::Interrupt => (self.is_connected, self.is_interrupted) = (false, true),
            Fault::Failure => return Err(Stop::Failed("an error")),
            Fault::NearReboots => {
                self.world.reboot(near);
                return Err(Stop::Dead);
            }
            Fault::FarReboots => {
                self.world.reboot(far);
                self.is_connected = false;
            }
            Fault::ArrivalVanishes => {
                let host = &mut self.world.hosts[far];
                let is_arriving =
                    host.record.as_ref().is_some_and(|record| matches!(record.role, Role::Arriving(_)));
                if is_arriving && host.stored.take().is_some() {
                    (host.process, host.saved) = (None, None);
                    self.world.may_be_undefined = true;
                }
            }
            // No check can notice a write that comes while the host itself writes the file.
            Fault::StandbyIsOverwritten | Fault::StandbyIsDeleted if self.is_committing => {}
            Fault::StandbyIsOverwritten => self.world.damage_standby(far, false),
            Fault::StandbyIsDeleted => self.world.damage_standby(far, true),
            Fault::FarIsFull => self.world.hosts[far].is_full = true,
            Fault::Outside(end, actor) => self.world.act(self.index(end), actor),
        }
        Ok(())
    }
}

const STEPS_MAX: usize = 300;
