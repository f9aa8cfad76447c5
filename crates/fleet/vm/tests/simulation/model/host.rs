//! One host: libvirt's domain, and what the real host does for each action.
use std::collections::BTreeMap;

use dwcp_vm::decide::{Action, Domain, Overlay, Shape, Stage, State, View};
use dwcp_vm::record::{FileKind, GuestFile, Layer, Layout, Record, Role, Stamp};

use super::files::{File, Files, Writes};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) record: Option<Record>,
    pub(crate) stored: Option<Definition>,
    pub(crate) process: Option<Process>,
    pub(crate) saved: Option<Process>,
    pub(crate) files: Files,
    pub(crate) has_crashed: bool,
    /// libvirt's job keeps other programs from changing the disks.
    pub(crate) is_migrating: bool,
    /// libvirt cannot store a definition.
    pub(crate) is_full: bool,
    /// libvirt cannot start the guest.
    pub(crate) lacks_medium: bool,
    /// The stage of each path, and whether it has only changes.
    pub(crate) stages: BTreeMap<String, (File, bool)>,
    starts: u64,
    merged: Vec<Overlay>,
    departed: Option<Definition>,
}

/// The file of each disk, by its target.
pub(crate) type Tops = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) tops: Tops,
    /// Stands for all other settings.
    pub(crate) text: String,
    pub(crate) is_guarded: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) tops: Tops,
    pub(crate) is_paused: bool,
    /// The content of each exported disk, and its changes since the basis.
    pub(crate) backup: Option<BTreeMap<String, (Writes, Option<Writes>)>>,
}

impl Definition {
    pub(crate) fn of(layout: &Layout) -> Self {
        let tops = layout.files.iter().map(|file| (file.target.clone(), file.path.clone())).collect();
        Self { tops, text: layout.xml.clone(), is_guarded: false }
    }
}

impl Host {
    pub(crate) fn state(&self) -> Option<State> {
        match &self.process {
            Some(process) => Some(if process.is_paused { State::Paused } else { State::Running }),
            None => self.stored.as_ref().map(|_| State::Off),
        }
    }

    /// The files that the guest uses, or else will start on.
    pub(crate) fn tops(&self) -> Option<&Tops> {
        self.process.as_ref().map(|process| &process.tops).or(self.stored.as_ref().map(|stored| &stored.tops))
    }

    pub(crate) fn file(&self, target: &str, top: &str) -> GuestFile {
        let backing =
            self.files.chain(top).into_iter().skip(1).map(|path| Layer { path, format: String::new() });
        GuestFile { backing: backing.collect(), ..GuestFile::new(target, top, FileKind::Image, "") }
    }

    pub(crate) fn shape(&self) -> Option<Shape> {
        let stored = self.stored.clone().unwrap_or_default();
        Some(Shape {
            chains: self
                .tops()?
                .iter()
                .map(|(target, top)| (target.clone(), self.files.chain(top)))
                .collect(),
            definition: stored.text,
            stored: stored.tops,
            is_active: self.process.is_some(),
            has_managed_save: self.saved.is_some(),
            ..Shape::default()
        })
    }

    pub(crate) fn view(&self) -> View {
        let domain = self.state().map(|state| Domain {
            uuid: UUID.to_owned(),
            state,
            is_persistent: self.stored.is_some(),
            has_crashed: self.has_crashed && state == State::Off,
        });
        let Some(record) = &self.record else { return View { domain, ..View::default() } };
        let shape = if is_source(record) { self.shape() } else { None };
        View {
            domain,
            stamps: self.stamps(record),
            overlays: self.overlays(record, shape.as_ref()),
            shape,
            has_backup: self.process.as_ref().is_some_and(|process| process.backup.is_some()),
            has_copies: true,
            was_redefined: self.departed.as_ref().is_some_and(|own| *own != Definition::of(&record.layout)),
            record: Some(record.clone()),
        }
    }

    fn stamps(&self, record: &Record) -> Vec<Stamp> {
        let stamp = |path: &String| {
            let is_staged = record.is_staged && matches!(self.stages.get(path), Some((_, false)));
            let version = if is_staged { Some(0) } else { self.files.all.get(path).map(|file| file.version) };
            Stamp { path: path.clone(), version: version.map(|version| version.to_string()) }
        };
        let mut stamps = Vec::from_iter(record.layout.files.iter().flat_map(GuestFile::chain).map(stamp));
        if is_source(record) && !record.has_overlays {
            stamps.push(Stamp { path: "log".to_owned(), version: Some(self.starts.to_string()) });
        }
        stamps
    }

    fn overlays(&self, record: &Record, shape: Option<&Shape>) -> Vec<Overlay> {
        let new = |file, path| Overlay { file, path, bytes: 0, is_merged: false, is_needed: false };
        let mut all = Vec::new();
        for (target, chain) in shape.iter().flat_map(|shape| &shape.chains) {
            if chain[0].ends_with(OVERLAY) && chain.len() > 1 {
                all.push(new(self.file(target, &chain[1]), chain[0].clone()));
            }
        }
        all.extend(self.merged.iter().cloned());
        if record.has_overlays {
            all.extend(record.layout.files.iter().map(|file| new(file.clone(), overlay_of(&file.path))));
        }
        let mut overlays: Vec<Overlay> = Vec::new();
        for overlay in all {
            let Some(file) = self.files.all.get(&overlay.path) else { continue };
            // The model keeps the merged version in the field for the size.
            let is_merged =
                self.merged.iter().any(|own| own.path == overlay.path && own.bytes == file.version);
            if overlays.iter().all(|listed| listed.path != overlay.path) {
                overlays.push(Overlay { is_merged, bytes: 0, ..overlay });
            }
        }
        overlays
    }

    /// `virsh start`.
    pub(crate) fn start(&mut self) -> Result<(), &'static str> {
        let stored = self.stored.as_ref().ok_or("it is not defined")?;
        if self.process.is_some() || self.lacks_medium || stored.is_guarded && self.saved.is_none() {
            return Err("it cannot start");
        }
        let booted = Process { tops: stored.tops.clone(), is_paused: false, backup: None };
        self.process = Some(self.saved.take().unwrap_or(booted));
        self.has_crashed = false;
        self.starts += 1;
        Ok(())
    }

    /// Moves a disk to another file. As in libvirt, the definition follows only if it has named the same file.
    pub(crate) fn switch(&mut self, from: &str, to: &str) {
        let live = self.process.iter_mut().flat_map(|process| process.tops.values_mut());
        let stored = self.stored.iter_mut().flat_map(|stored| stored.tops.values_mut());
        live.chain(stored).filter(|top| *top == from).for_each(|top| to.clone_into(top));
    }

    /// The steps of an action, between which anything may happen.
    pub(crate) fn parts(&self, action: &Action) -> usize {
        match action {
            Action::Install => self.layout().files.len() + 1,
            Action::InstallCopy => self.layout().files.len(),
            Action::Discard => 2,
            _ => 1,
        }
    }

    pub(crate) fn perform(&mut self, action: &Action, part: usize) -> Result<(), &'static str> {
        match action {
            Action::Store(record) => self.record = Some(Record::clone(record)),
            Action::Forget => self.record = None,
            Action::BeginBackup { basis, checkpoint } => {
                let layout = self.layout().clone();
                let process = self.process.as_mut().ok_or("it has stopped")?;
                let mut backup = BTreeMap::new();
                for GuestFile { target, .. } in &layout.files {
                    let top = process.tops.get(target).ok_or("no such disk")?;
                    let content = self.files.content(top).expect("a running guest has its files");
                    let bitmaps = &mut self.files.all.get_mut(top).unwrap().bitmaps;
                    let basis = basis.as_ref().filter(|basis| basis.targets.contains(target));
                    backup.insert(
                        target.clone(),
                        (content, basis.and_then(|basis| bitmaps.get(&basis.name).copied())),
                    );
                    bitmaps.extend(checkpoint.iter().map(|new| (new.name.clone(), Writes::default())));
                }
                process.backup = Some(backup);
            }
            Action::AddOverlays => self.add_overlays()?,
            Action::Thaw => {
                self.process.iter_mut().for_each(|process| process.backup = None);
                self.departed = None;
            }
            Action::RemoveCheckpoint(checkpoint) => {
                self.files
                    .all
                    .values_mut()
                    .for_each(|file| file.bitmaps.retain(|name, _| *name != checkpoint.name));
            }
            Action::Merge(_) if self.saved.is_some() => {}
            Action::Merge(overlay) => self.merge(overlay),
            Action::RemoveOverlay(overlay) => {
                let stored = self.stored.iter_mut().flat_map(|stored| stored.tops.values_mut());
                stored.filter(|top| **top == overlay.path).for_each(|top| top.clone_from(&overlay.file.path));
                self.files.all.remove(&overlay.path);
                self.merged.retain(|own| own.path != overlay.path);
            }
            Action::PrepareStage(file, form) => {
                let torn = File { is_torn: true, ..File::default() };
                self.stages.insert(file.path.clone(), (torn, matches!(form, Stage::Changes(_))));
            }
            Action::Install => self.install(part),
            Action::InstallCopy => {
                let path = self.layout().files[part].path.clone();
                self.files.put(&path, self.stages[&path].0.clone());
            }
            Action::Seal => self.seal(),
            Action::RemoveStage => self.stages.clear(),
            Action::DefineGuarded => {
                self.define(Definition { is_guarded: true, ..Definition::of(self.layout()) })?
            }
            Action::Define | Action::Adopt => self.define_for_start(action)?,
            Action::Undefine if self.saved.is_some() => return Err("it has a managed save"),
            Action::Undefine => self.departed = Some(self.stored.take().ok_or("it is not defined")?),
            Action::Discard if self.state() == Some(State::Running) => return Err("CONFLICT"),
            Action::Discard if part == 0 => self.process = None,
            Action::Discard => (self.stored, self.saved, self.process) = (None, None, None),
            Action::Run => {
                if self.process.is_none() {
                    self.start()?;
                }
                self.process.iter_mut().for_each(|process| process.is_paused = false);
            }
            Action::Rewind | Action::RequireUnused | Action::AbortMigration | Action::Flush => {}
        }
        Ok(())
    }

    fn layout(&self) -> &Layout {
        &self.record.as_ref().expect("an action needs a record").layout
    }

    fn add_overlays(&mut self) -> Result<(), &'static str> {
        let (tops, files) = (self.tops().ok_or("no domain")?.clone(), self.layout().files.clone());
        if self.saved.is_some()
            || files.iter().any(|file| self.files.all.contains_key(&overlay_of(&file.path)))
        {
            return Err("it cannot get a snapshot");
        }
        for (target, top) in tops {
            // libvirt covers a disk that has just been attached too.
            let planned = files.iter().find(|file| file.target == target);
            let overlay = overlay_of(planned.map_or(&top, |file| &file.path));
            self.files.add_overlay(&overlay, &top);
            self.switch(&top, &overlay);
        }
        Ok(())
    }

    pub(crate) fn merge(&mut self, overlay: &Overlay) {
        if self.tops().and_then(|tops| tops.get(&overlay.file.target)) != Some(&overlay.path) {
            return;
        }
        self.files.commit(&overlay.path, &overlay.file.path);
        self.switch(&overlay.path, &overlay.file.path);
        self.merged.retain(|own| own.path != overlay.path);
        self.merged.push(Overlay { bytes: self.files.all[&overlay.path].version, ..overlay.clone() });
    }

    fn install(&mut self, part: usize) {
        let Some(GuestFile { path, .. }) = self.layout().files.get(part).cloned() else {
            self.stages.clear();
            self.record
                .iter_mut()
                .for_each(|record| (record.is_staged, record.staging) = (false, Vec::new()));
            return self.seal();
        };
        assert!(self.process.is_none(), "a disk is replaced under a guest");
        match self.stages.remove(&path) {
            Some((changes, true)) => self.files.write(&path, changes.writes),
            Some((whole, false)) => self.files.put(&path, whole),
            None => {}
        }
    }

    fn seal(&mut self) {
        let stamps = self.record.as_ref().map(|record| self.stamps(record));
        self.record.iter_mut().for_each(|record| record.stamps.clone_from(&stamps));
    }

    pub(crate) fn define(&mut self, definition: Definition) -> Result<(), &'static str> {
        if self.is_full {
            return Err("no space for the definition");
        }
        self.stored = Some(definition);
        Ok(())
    }

    fn define_for_start(&mut self, action: &Action) -> Result<(), &'static str> {
        let mut recorded = Definition::of(self.layout());
        if self.record.as_ref().is_some_and(|record| record.has_overlays) {
            recorded.tops.values_mut().for_each(|top| *top = overlay_of(top));
        }
        let mut definition = self.stored.clone().or(self.departed.clone()).unwrap_or(recorded);
        definition.is_guarded = false;
        for (target, top) in self.process.iter().flat_map(|process| &process.tops) {
            definition.tops.entry(target.clone()).and_modify(|own| own.clone_from(top));
        }
        let may_fail = *action == Action::Define && self.stored.is_some() && self.process.is_some();
        if self.stored.as_ref() == Some(&definition) || may_fail && self.is_full {
            return Ok(());
        }
        self.define(definition)
    }
}

fn is_source(record: &Record) -> bool {
    matches!(record.role, Role::Primary | Role::Leaving(_))
}

pub(crate) fn overlay_of(path: &str) -> String {
    format!("{path}{OVERLAY}")
}

pub(crate) const UUID: &str = "u";
pub(crate) const OVERLAY: &str = ".overlay";
