//! A model of one host with two disks. A file's content is the number of the guest's last write before it was complete.
use dwcp_vm::decide::{Action, Domain, State, View};
use dwcp_vm::record::{Record, Role};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) record: Option<Record>,
    pub(crate) domain: Option<Guest>,
    pub(crate) disks: [Disk; 2],
    pub(crate) has_crashed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Guest {
    pub(crate) state: State,
    pub(crate) is_persistent: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    pub(crate) file: Content,
    pub(crate) stage: Content,
    /// The last write that the file and its overlay hold together.
    pub(crate) overlay: Option<u64>,
    /// The domain writes to the overlay.
    pub(crate) uses_overlay: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    #[default]
    Missing,
    Torn,
    Version(u64),
}

impl Host {
    pub(crate) fn view(&self) -> View {
        let domain = self.domain.map(|Guest { state, is_persistent }| Domain {
            uuid: UUID.to_owned(),
            state,
            is_persistent,
            has_crashed: self.has_crashed && state == State::Off,
        });
        let is_written = |disk: &Disk| disk.overlay.is_some_and(|last| disk.file != Content::Version(last));
        View {
            record: self.record.clone(),
            domain,
            overlay_bytes: 0,
            is_overlay_written: self.disks.iter().any(is_written),
        }
    }

    /// Performs the first or the second half of an action. An action on disks takes one disk in each half.
    pub(crate) fn perform(&mut self, action: &Action, half: usize) -> Result<(), &'static str> {
        let is_active = self.domain.is_some_and(|domain| domain.state != State::Off);
        let disk = &mut self.disks[half];
        match action {
            Action::Merge => {
                self.domain.ok_or("no domain to merge")?;
                if std::mem::take(&mut disk.uses_overlay) {
                    disk.file = Content::Version(disk.overlay.expect("the domain has lost its overlay"));
                }
                disk.overlay = None;
            }
            Action::RemoveOverlays => disk.overlay = None,
            Action::PrepareStage if disk.stage == Content::Missing => disk.stage = Content::Torn,
            Action::Install if disk.stage != Content::Missing => {
                assert!(!is_active, "a disk is replaced under a guest");
                disk.file = std::mem::take(&mut disk.stage);
            }
            Action::InstallCopy => disk.file = disk.stage,
            Action::RemoveStage => disk.stage = Content::Missing,
            Action::Discard => {
                assert!(
                    self.domain.is_none_or(|domain| domain.state != State::Running),
                    "a running guest is destroyed"
                );
                let stopped = self.domain.filter(|domain| half == 0 && domain.is_persistent);
                self.domain = stopped.map(|domain| Guest { state: State::Off, ..domain });
            }
            _ if half == 1 => return self.perform_atomic(action),
            _ => {}
        }
        Ok(())
    }

    fn perform_atomic(&mut self, action: &Action) -> Result<(), &'static str> {
        match action {
            Action::Store(record) => self.record = Some(Record::clone(record)),
            Action::Forget => self.record = None,
            Action::Freeze => {
                self.domain.ok_or("no domain to freeze")?;
                for disk in &mut self.disks {
                    let (Content::Version(last), None) = (disk.file, disk.overlay) else {
                        panic!("{disk:?} is frozen")
                    };
                    *disk = Disk { overlay: Some(last), uses_overlay: true, ..*disk };
                }
            }
            Action::Define => {
                self.domain = Some(Guest {
                    state: self.domain.map_or(State::Off, |domain| domain.state),
                    is_persistent: true,
                });
                let has_overlays = self.record.as_ref().is_some_and(|record| record.has_overlays);
                self.disks.iter_mut().for_each(|disk| disk.uses_overlay = has_overlays);
            }
            Action::Undefine => {
                let active = self.domain.filter(|domain| domain.state != State::Off);
                self.domain = active.map(|domain| Guest { is_persistent: false, ..domain });
            }
            Action::Run => {
                self.domain.as_mut().ok_or("no domain to run")?.state = State::Running;
                self.has_crashed = false;
            }
            _ => {}
        }
        Ok(())
    }

    /// The last write that the domain's disks hold, if they are complete and from one instant.
    pub(crate) fn visible_version(&self) -> Option<u64> {
        one_version(self.disks.map(|disk| {
            if disk.uses_overlay {
                disk.overlay.map_or(Content::Missing, Content::Version)
            } else {
                disk.file
            }
        }))
    }

    pub(crate) fn write(&mut self, number: u64) {
        for disk in &mut self.disks {
            if disk.uses_overlay {
                disk.overlay = Some(number);
            } else {
                disk.file = Content::Version(number);
            }
        }
    }

    /// Whether the record promises a standby, and the files do not keep that promise.
    pub(crate) fn has_broken_standby(&self) -> bool {
        let is_standby = |record: &&Record| {
            matches!(record.role, Role::Standby | Role::Arriving(_)) && record.taken_ms.is_some()
        };
        self.record.as_ref().filter(is_standby).is_some_and(|record| {
            let content = |disk: Disk| {
                if record.is_staged && disk.stage != Content::Missing { disk.stage } else { disk.file }
            };
            one_version(self.disks.map(content)).is_none()
        })
    }
}

fn one_version(contents: [Content; 2]) -> Option<u64> {
    match contents {
        [Content::Version(first), Content::Version(second)] if first == second => Some(first),
        _ => None,
    }
}

pub(crate) const UUID: &str = "u";
