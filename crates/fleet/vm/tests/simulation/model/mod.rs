//! Two hosts and their guest. The promises are checked at every *moment*, which is also where a fault or another program can
//! strike.
mod actors;
mod files;
mod flaws;
mod host;
mod run;

use std::collections::BTreeMap;

use dwcp_vm::Problem;
use dwcp_vm::decide::{Action, State, View, local};
use dwcp_vm::record::Role;
use files::{File, Writes};
pub(crate) use flaws::Flaw;
use host::{Definition, Host, OVERLAY};
pub(crate) use run::{Command, Fault};

#[derive(Debug, Clone, Default)]
pub(crate) struct World {
    pub(crate) hosts: [Host; 2],
    /// The faults of the latest command that have not struck.
    pub(crate) faults_left: usize,
    /// The moments of the latest command.
    pub(crate) moments: u64,
    /// The successful logins of the latest command.
    pub(crate) logins: u32,
    /// How often the source's QEMU has died.
    pub(crate) crashes: u32,
    /// The first promise that was broken.
    pub(crate) broken: Option<&'static str>,
    /// A standby has been started while its guest still exists, so no promise holds.
    pub(crate) is_split: bool,
    pub(crate) flaw: Option<Flaw>,
    /// The events are recorded only if this is set, because that is slow.
    pub(crate) trace: Option<Vec<String>>,
    /// The writes of each disk that the guest has seen succeed.
    acknowledged: BTreeMap<String, Writes>,
    writes: usize,
    /// The host, the target and the top file of each disk that has been detached.
    detached: Vec<(usize, String, String)>,
    /// Someone has undefined the only domain.
    may_be_undefined: bool,
    had_standby: [bool; 2],
    names: u64,
    clock_ms: u64,
}

impl World {
    /// The first host has a guest with two disks.
    pub(crate) fn new(state: State, has_chain: bool) -> Self {
        let mut world = Self { trace: Some(Vec::new()), ..Self::default() };
        let host = &mut world.hosts[0];
        let mut definition = Definition::default();
        for target in ["a", "b"] {
            host.files.put(target, File { writes: Writes::of(0), ..File::default() });
            world.acknowledged.insert(target.to_owned(), Writes::of(0));
            definition.tops.insert(target.to_owned(), target.to_owned());
        }
        if has_chain {
            host.files.put("base", File { writes: Writes::of(0), ..File::default() });
            host.files.add_overlay("b", "base");
        }
        host.stored = Some(definition);
        if state == State::Running {
            host.start().unwrap();
        }
        world
    }

    /// `dwcp vm start`, after the other host has died. The guest continues from whatever this host has.
    pub(crate) fn start_after_disaster(&mut self, index: usize) -> Result<(), Problem> {
        self.note(|| format!("start on {index}"));
        let (host, flaw) = (&mut self.hosts[index], self.flaw);
        let mut has_failed = false;
        let mut act = |actions: &[Action]| {
            if has_failed && flaw == Some(Flaw::KeepsFailedStart) {
                return Ok(host.view());
            }
            for action in actions {
                let performed = (0..host.parts(action)).try_for_each(|part| host.perform(action, part));
                if let Err(message) = performed {
                    has_failed = true;
                    return Err(Problem::failure(message));
                }
            }
            Ok(host.view())
        };
        local::start("web", 7, &mut act)?;
        let host = &self.hosts[index];
        assert_eq!(host.state(), Some(State::Running), "{}", self.trace());
        for (target, top) in host.tops().unwrap() {
            self.acknowledged.insert(target.clone(), host.files.content(top).unwrap());
        }
        Ok(())
    }

    pub(crate) fn reboot(&mut self, index: usize) {
        self.hosts[index].process = None;
    }

    /// The last write that the guest has seen succeed.
    pub(crate) fn last_write(&self) -> usize {
        self.acknowledged.values().map(|writes| writes.last()).max().unwrap_or(0)
    }

    /// The host that is responsible for the guest.
    pub(crate) fn owner(&self) -> usize {
        let rank = |host: &Host| match host.record.as_ref().map(|record| record.role) {
            Some(Role::Leaving(_)) => 2,
            None | Some(Role::Primary) => usize::from(host.state().is_some()),
            Some(_) => 0,
        };
        usize::from(rank(&self.hosts[1]) > rank(&self.hosts[0]))
    }

    /// Checks the promises, and lets a running guest write.
    pub(crate) fn advance(&mut self) {
        self.clock_ms += 1000;
        if self.broken.is_none() && !self.is_split {
            self.broken = self.broken_promise();
        }
        for (index, host) in self.hosts.iter_mut().enumerate() {
            self.had_standby[index] = host.record.as_ref().is_some_and(|record| record.taken_ms.is_some());
            let Some(process) = host.process.as_ref().filter(|process| !process.is_paused) else { continue };
            self.writes = (self.writes + 1).min(Writes::MAX - 1);
            for (target, top) in &process.tops {
                host.files.write(top, Writes::of(self.writes));
                self.acknowledged.get_mut(target).unwrap().add(Writes::of(self.writes));
            }
        }
    }

    fn broken_promise(&self) -> Option<&'static str> {
        let states = self.hosts.each_ref().map(Host::state);
        if states == [Some(State::Running); 2] {
            return Some("two copies run");
        }
        if states == [None; 2] && !self.may_be_undefined {
            return Some("no host has the guest");
        }
        let is_whole = |host: &Host, target: &String, top: &str| {
            host.files.content(top) == Some(self.acknowledged[target])
        };
        for (index, host) in self.hosts.iter().enumerate() {
            // Anyone may start the guest at any time, so a definition without a guard must be as good as a process.
            let process = host.process.iter().chain(&host.saved).filter(|process| !process.is_paused);
            let stored = host.stored.iter().filter(|stored| !stored.is_guarded);
            let mut disks =
                process.map(|process| &process.tops).chain(stored.map(|stored| &stored.tops)).flatten();
            if !disks.all(|(target, top)| is_whole(host, target, top)) {
                return Some("a write is lost");
            }
            if self.had_standby[index] && host.record.as_ref().is_none_or(|record| record.taken_ms.is_none())
            {
                return Some("the standby is gone");
            }
            if self.has_torn_standby(host) {
                return Some("the standby is torn");
            }
        }
        // A detached disk's writes are in the file that libvirt named, or have been merged into another one.
        let survives = |(index, target, top): &(usize, String, String)| {
            let host = &self.hosts[*index];
            let mut files = host.files.all.keys().filter(|path| path[..1] == top[..1]);
            files.any(|path| is_whole(host, target, path))
        };
        (!self.detached.iter().all(survives)).then_some("a detached disk has lost a write")
    }

    /// Whether a host offers a standby whose disks are not those of one instant.
    fn has_torn_standby(&self, host: &Host) -> bool {
        let Some(record) = host.record.as_ref().filter(|record| record.taken_ms.is_some()) else {
            return false;
        };
        if !matches!(record.role, Role::Standby | Role::Arriving(_)) {
            return false;
        }
        let stage = |path| if record.is_staged { host.stages.get(path) } else { None };
        let content = |path| match stage(path) {
            Some((stage, _)) if stage.is_torn => None,
            Some((stage, false)) => Some(stage.writes),
            Some((changes, true)) => host.files.content(path).map(|mut old| {
                old.add(changes.writes);
                old
            }),
            None => host.files.content(path),
        };
        let disks =
            Vec::from_iter(record.layout.files.iter().map(|file| (&file.target, content(&file.path))));
        let instant = disks.iter().filter_map(|(_, writes)| Some(writes.as_ref()?.last())).max().unwrap_or(0);
        let is_whole =
            disks.iter().all(|(target, writes)| *writes == Some(self.acknowledged[*target].until(instant)));
        !is_whole && host.view().damaged_files().next().is_none()
    }

    /// Does what the messages about kept overlays ask of the operator.
    pub(crate) fn remove_unused_overlays(&mut self) {
        self.detached.clear();
        for host in &mut self.hosts {
            let Some(shape) = host.shape() else { continue };
            let is_used = |path: &String| shape.chains.values().any(|chain| chain.contains(path));
            host.files.all.retain(|path, _| !path.ends_with(OVERLAY) || is_used(path));
        }
    }

    /// Checks that this host has the guest, that the other has a standby, and that no work is left.
    pub(crate) fn assert_at_rest(&self, index: usize) {
        let is_at_rest = |host: &Host, role| {
            let View { record, overlays, has_backup, .. } = host.view();
            let is_done = record.is_some_and(|record| {
                record.role == role && !record.has_overlays && !record.is_staged && !record.is_frozen
            });
            is_done && overlays.is_empty() && !has_backup && host.stages.is_empty()
        };
        let (primary, standby) = (&self.hosts[index], &self.hosts[1 - index]);
        let can_start = primary.stored.as_ref().is_some_and(|stored| !stored.is_guarded);
        assert!(
            is_at_rest(primary, Role::Primary) && can_start && primary.state() != Some(State::Paused),
            "{}",
            self.trace()
        );
        assert!(is_at_rest(standby, Role::Standby) && standby.state().is_none(), "{}", self.trace());
        assert_eq!(standby.view().damaged_files().next(), None, "{}", self.trace());
        assert_eq!(self.broken.or(self.broken_promise()), None, "{}", self.trace());
    }

    pub(crate) fn note(&mut self, line: impl FnOnce() -> String) {
        if let (Some(trace), None) = (&mut self.trace, self.broken) {
            trace.push(line());
        }
    }

    pub(crate) fn trace(&self) -> String {
        let events = self.trace.as_deref().unwrap_or_default().join("\n");
        format!("{events}\n{:?}\n{:?}\n{:?}", self.hosts[0], self.hosts[1], self.acknowledged)
    }
}
