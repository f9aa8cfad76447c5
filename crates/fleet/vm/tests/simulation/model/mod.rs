//! Two hosts, libvirt's migration between them, and a command that drives the procedure. The promises are checked at every
//! *moment*, which is also where a fault can strike.
mod host;

use dwcp_vm::Problem;
use dwcp_vm::decide::{Action, End, Goal, Input, Outcome, Plan, Procedure, Settings, State, Step, local};
use dwcp_vm::record::{Layout, Role};
use host::{Content, Guest, Host, UUID};

#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) hosts: [Host; 2],
    /// The guest's last write.
    pub(crate) acknowledged: u64,
    /// The faults of the latest command that have not struck.
    pub(crate) faults_left: usize,
    /// The successful logins of the latest command.
    pub(crate) logins: u32,
    /// How often the source's QEMU has died.
    pub(crate) crashes: u32,
    had_standby: [bool; 2],
    /// A host has rebooted, so the guest may be off.
    has_rebooted: bool,
    state: State,
    clock_ms: u64,
    trace: Vec<String>,
}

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
    /// Someone starts the guest while it is shut off and frozen.
    GuestStarts,
    /// The same, and the guest stops again after a write.
    GuestRunsBriefly,
    /// Someone destroys and undefines the paused copy.
    ArrivalVanishes,
    /// The link fails, and the source's QEMU dies if it is migrating.
    CutAndCrash,
}

impl Fault {
    pub(crate) const ALL: [Self; 10] = [
        Self::Cut,
        Self::Kill,
        Self::Interrupt,
        Self::Failure,
        Self::NearReboots,
        Self::FarReboots,
        Self::GuestStarts,
        Self::GuestRunsBriefly,
        Self::ArrivalVanishes,
        Self::CutAndCrash,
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
    Failed(&'static str),
    Dead,
}

struct Run<'a> {
    world: &'a mut World,
    command: Command,
    moment: u64,
    is_connected: bool,
    failing_logins: u32,
    is_interrupted: bool,
    is_migrating: bool,
}

impl World {
    pub(crate) fn new(state: State) -> Self {
        let mut first = Host { domain: Some(Guest { state, is_persistent: true }), ..Host::default() };
        first.write(0);
        let hosts = [first, Host::default()];
        Self {
            hosts,
            acknowledged: 0,
            faults_left: 0,
            logins: 0,
            crashes: 0,
            had_standby: [false; 2],
            has_rebooted: false,
            state,
            clock_ms: 0,
            trace: Vec::new(),
        }
    }

    pub(crate) fn run(&mut self, command: Command) -> Result<Outcome, Problem> {
        self.note(format!("{command:?}"));
        self.logins = 0;
        self.clock_ms += 1000;
        let mut procedure = Procedure::new(Settings {
            guest: "web".to_owned(),
            near_host: command.near.to_string(),
            far_host: (1 - command.near).to_string(),
            goal: command.goal,
            is_dry_run: command.is_dry_run,
            overwrites: command.overwrites,
            patience_ms: 600_000,
            seed: self.clock_ms << 20,
        });
        let mut run = Run {
            world: self,
            command,
            moment: 0,
            is_connected: false,
            failing_logins: 0,
            is_interrupted: false,
            is_migrating: false,
        };
        let result = run.drive(&mut procedure);
        self.faults_left = run.command.faults.len();
        self.note(format!("{result:?}"));
        result
    }

    /// `dwcp vm start`, after the other host has died. The guest continues from whatever this host has.
    pub(crate) fn start_after_disaster(&mut self, index: usize) -> Result<(), Problem> {
        self.note(format!("start on {index}"));
        while let Some(actions) = local::start("web", &self.hosts[index].view(), 7)? {
            for action in &actions {
                (0..2).for_each(|half| self.hosts[index].perform(action, half).unwrap());
            }
        }
        assert_eq!(
            self.hosts[index].domain.map(|domain| domain.state),
            Some(State::Running),
            "{}",
            self.trace()
        );
        self.acknowledged = self.hosts[index].visible_version().unwrap_or_else(|| panic!("{}", self.trace()));
        Ok(())
    }

    pub(crate) fn reboot(&mut self, index: usize) {
        self.has_rebooted = true;
        let persistent = self.hosts[index].domain.filter(|domain| domain.is_persistent);
        self.hosts[index].domain = persistent.map(|domain| Guest { state: State::Off, ..domain });
    }

    /// Checks the promises, and lets a running guest write.
    fn advance(&mut self) {
        self.clock_ms += 1000;
        let is_running = self
            .hosts
            .each_ref()
            .map(|host| host.domain.is_some_and(|domain| domain.state == State::Running));
        assert!(is_running != [true; 2], "two copies run\n{}", self.trace());
        for (index, is_running) in is_running.into_iter().enumerate() {
            let host = &self.hosts[index];
            assert!(!host.has_broken_standby(), "the standby is torn\n{}", self.trace());
            let has_version = host.record.as_ref().is_some_and(|record| record.taken_ms.is_some());
            assert!(has_version || !self.had_standby[index], "the standby is gone\n{}", self.trace());
            self.had_standby[index] = has_version;
            if is_running {
                assert_eq!(
                    host.visible_version(),
                    Some(self.acknowledged),
                    "a write is lost\n{}",
                    self.trace()
                );
                self.acknowledged += 1;
                self.hosts[index].write(self.acknowledged);
            }
        }
    }

    pub(crate) fn assert_at_rest(&self, index: usize) {
        let (primary, standby) = (&self.hosts[index], &self.hosts[1 - index]);
        let roles = [primary, standby].map(|host| {
            host.record.as_ref().map(|record| (record.role, record.has_overlays, record.is_staged))
        });
        let is_clean = self
            .hosts
            .iter()
            .flat_map(|host| host.disks)
            .all(|disk| disk.overlay.is_none() && disk.stage == Content::Missing);
        let has_state = primary.domain.is_some_and(|domain| {
            domain.is_persistent
                && (domain.state == self.state || self.has_rebooted && domain.state != State::Paused)
        });
        let is_at_rest = roles == [Some((Role::Primary, false, false)), Some((Role::Standby, false, false))]
            && standby.domain.is_none();
        assert!(
            is_clean && has_state && is_at_rest && primary.visible_version() == Some(self.acknowledged),
            "{}",
            self.trace()
        );
    }

    pub(crate) fn assert_left_at_source(&self) {
        let [near, far] = &self.hosts;
        let is_left =
            near.domain == Some(Guest { state: self.state, is_persistent: true }) && far.domain.is_none();
        assert!(is_left && near.disks.iter().all(|disk| disk.overlay.is_none()), "{}", self.trace());
    }

    pub(crate) fn note(&mut self, line: String) {
        self.trace.push(line);
    }

    pub(crate) fn trace(&self) -> String {
        format!("{}\n{:?}\n{:?}", self.trace.join("\n"), self.hosts[0], self.hosts[1])
    }
}

impl Run<'_> {
    fn drive(&mut self, procedure: &mut Procedure) -> Result<Outcome, Problem> {
        for _ in 0..STEPS_MAX {
            let step = procedure.poll(self.world.clock_ms);
            if let Step::Finish(result) = step {
                return result;
            }
            let input = match self.perform(&step) {
                Ok(input) => input,
                Err(Stop::Failed(text)) => Input::Failed(Problem::failure(text)),
                Err(Stop::Dead) => return Err(Problem::failure("killed")),
                Err(Stop::Lost) => {
                    self.is_connected = false;
                    Input::Lost(Problem::failure("lost"))
                }
            };
            procedure.handle(self.world.clock_ms, input);
            if self.is_interrupted {
                procedure.cancel(Problem::failure("interrupted"));
            }
        }
        panic!("the command does not end\n{}", self.world.trace());
    }

    fn perform(&mut self, step: &Step) -> Result<Input, Stop> {
        let (near, far) = (self.command.near, 1 - self.command.near);
        self.is_migrating = *step == Step::Migrate;
        match step {
            Step::Act(end, actions) => {
                let index = if *end == End::Near { near } else { far };
                for action in actions {
                    let name = if let Action::Store(record) = action {
                        format!("{:?}", record.role)
                    } else {
                        format!("{action:?}")
                    };
                    self.world.note(format!("  {index}: {name}"));
                    for half in 0..2 {
                        self.moment(*end)?;
                        self.world.hosts[index].perform(action, half).map_err(Stop::Failed)?;
                    }
                }
                self.moment(*end)?;
                Ok(Input::Viewed(*end, Box::new(self.world.hosts[index].view())))
            }
            Step::Connect => {
                self.is_connected = self.failing_logins == 0;
                self.failing_logins = self.failing_logins.saturating_sub(1);
                self.moment(End::Far)?;
                self.world.logins += 1;
                Ok(Input::Viewed(End::Far, Box::new(self.world.hosts[far].view())))
            }
            Step::Check => {
                self.moment(End::Far)?;
                let layout = Layout { uuid: UUID.to_owned(), ..Layout::default() };
                Ok(Input::Checked(Box::new(Plan { near: layout.clone(), far: layout })))
            }
            Step::Send => {
                for disk in 0..2 {
                    self.moment(End::Far)?;
                    self.world.hosts[far].disks[disk].stage = Content::Torn;
                    self.moment(End::Far)?;
                    self.world.hosts[far].disks[disk].stage = self.world.hosts[near].disks[disk].file;
                }
                self.moment(End::Far).map(|()| Input::Done)
            }
            Step::Migrate => self.migrate(near, far).map(|()| Input::Done),
            Step::Finish(_) => unreachable!(),
        }
    }

    /// libvirt's protocol, version 3. If the source misses the last answer, it resumes, and the paused copy stays.
    fn migrate(&mut self, near: usize, far: usize) -> Result<(), Stop> {
        self.moment(End::Far)?;
        self.world.hosts[near]
            .domain
            .filter(|domain| domain.state == State::Running)
            .ok_or(Stop::Failed("it does not run"))?;
        assert_eq!(self.world.hosts[far].domain, None);
        let has_same_base = self.world.hosts[far].disks.map(|disk| disk.file)
            == self.world.hosts[near].disks.map(|disk| disk.file);
        assert!(has_same_base, "the mirror has another base\n{}", self.world.trace());
        self.world.hosts[far].domain = Some(Guest { state: State::Paused, is_persistent: false });
        self.world.hosts[far]
            .disks
            .iter_mut()
            .for_each(|disk| (disk.file, disk.uses_overlay) = (Content::Torn, false));
        let set_state = |world: &mut World, state| {
            world.hosts[near]
                .domain
                .iter_mut()
                .filter(|domain| domain.state != State::Off)
                .for_each(|domain| domain.state = state)
        };
        let mut phases = || {
            self.moment(End::Far)?;
            set_state(self.world, State::Paused);
            self.moment(End::Far)?;
            self.world.hosts[far].write(self.world.acknowledged);
            self.world.hosts[far].domain = Some(Guest { state: State::Paused, is_persistent: true });
            self.moment(End::Far)
        };
        if let Err(stop) = phases() {
            // The command pauses the guest before it ends a migration, and libvirt may leave it paused after a failure.
            set_state(self.world, if stop == Stop::Dead { State::Running } else { State::Paused });
            return Err(stop);
        }
        self.world.hosts[near].domain = None;
        self.moment(End::Far)
    }

    fn moment(&mut self, end: End) -> Result<(), Stop> {
        self.world.advance();
        let due = self.command.faults.iter().position(|(moment, _)| *moment == self.moment);
        self.moment += 1;
        if let Some(due) = due {
            let (_, fault) = self.command.faults.remove(due);
            self.world.note(format!("  {fault:?}"));
            self.strike(fault)?;
        }
        if end == End::Far && !self.is_connected { Err(Stop::Lost) } else { Ok(()) }
    }

    fn strike(&mut self, fault: Fault) -> Result<(), Stop> {
        let (near, far) = (self.command.near, 1 - self.command.near);
        match fault {
            Fault::Cut => (self.is_connected, self.failing_logins) = (false, 2),
            Fault::CutAndCrash => {
                (self.is_connected, self.failing_logins) = (false, 2);
                let host = &mut self.world.hosts[near];
                if let Some(domain) =
                    host.domain.as_mut().filter(|domain| self.is_migrating && domain.state != State::Off)
                {
                    domain.state = State::Off;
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
            Fault::GuestStarts | Fault::GuestRunsBriefly => {
                let host = &mut self.world.hosts[near];
                let is_primary = host
                    .record
                    .as_ref()
                    .is_none_or(|record| matches!(record.role, Role::Primary | Role::Leaving(_)));
                if is_primary && host.domain.is_some_and(|domain| domain.state == State::Off) {
                    host.domain = Some(Guest { state: State::Running, is_persistent: true });
                    self.world.has_rebooted = true;
                    self.world.advance();
                    if fault == Fault::GuestRunsBriefly {
                        self.world.reboot(near);
                    }
                }
            }
            Fault::ArrivalVanishes => {
                let host = &mut self.world.hosts[far];
                if host.record.as_ref().is_some_and(|record| matches!(record.role, Role::Arriving(_))) {
                    host.domain.take_if(|domain| domain.is_persistent);
                }
            }
        }
        Ok(())
    }
}

const STEPS_MAX: usize = 200;
