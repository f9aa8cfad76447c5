//! Defines, undefines, starts and discards the guest's domain.
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use super::{Host, definition, edit, files, overlays, side_files, start_hook, state, virsh};
use crate::Problem;
use crate::decide::State;
use crate::record::{FileKind, GuestFile, Record};

pub(super) fn define_xml(host: &Host, xml: &str) -> Result<(), Problem> {
    host.programs.virsh_with_xml(&["define"], xml)?;
    state::flush_definitions()
}

pub(super) fn define(host: &Host, record: &Record) -> Result<(), Problem> {
    // The guest may be waiting, so the likely case goes first.
    let removed = remove_guard(host, record);
    if removed == Ok(true) {
        return Ok(());
    }
    let domain = host.programs.domain(&host.guest)?;
    if let Some(domain) = domain.as_ref().filter(|domain| domain.is_persistent) {
        // A paused guest must not wait for space on this host's system disk. `adopt` tries again, and reports the failure.
        return if domain.state == State::Off { removed.map(drop) } else { Ok(()) };
    }
    side_files::restore_missing(host, record)?;
    let xml = departed(host).map_or_else(|| overlays::definition(host, record), Ok)?;
    define_xml(host, &xml)?;
    // A guest that was started just before it was undefined has lost its autostart, and may have moved to other files.
    if domain.is_some() { adopt(host, record) } else { Ok(()) }
}

pub(super) fn adopt(host: &Host, record: &Record) -> Result<(), Problem> {
    remove_guard(host, record)?;
    follow_running_disks(host, record)?;
    if record.layout.autostart {
        host.programs.virsh(&["autostart", &record.layout.uuid])?;
    }
    state::flush_definitions()
}

/// Returns whether there was a guard.
fn remove_guard(host: &Host, record: &Record) -> Result<bool, Problem> {
    let xml = host.programs.stored_xml(&record.layout.uuid)?;
    let unguarded = edit::unguarded(&xml)?;
    if unguarded == xml { Ok(false) } else { define_xml(host, &unguarded).map(|()| true) }
}

/// Makes the next start use the files on which the guest runs. A snapshot between reading and writing a definition would
/// otherwise be missing from it, so this repeats until both agree.
pub(super) fn follow_running_disks(host: &Host, record: &Record) -> Result<(), Problem> {
    let (programs, uuid) = (&host.programs, &record.layout.uuid);
    let disks = |xml: &str| Ok(definition::Definition::parse(&files::with_paths(programs, xml)?)?.files);
    for _ in 0..ATTEMPTS {
        let [xml, present] = programs.ask_all(uuid, ["dumpxml --inactive --security-info", "dumpxml"])?;
        let stored = disks(&xml)?;
        let mut moved = disks(&present)?;
        let has_moved =
            |file: &GuestFile| stored.iter().any(|own| own.target == file.target && own.path != file.path);
        moved.retain(|file| file.is_disk() && has_moved(file));
        if moved.is_empty() {
            return Ok(());
        }
        define_xml(host, &edit::rewritten(&xml, &moved, &[])?)?;
    }
    Err(Problem::failure(format!("the disks of '{}' keep changing", host.guest)))
}

/// One `virsh` saves the definition and removes it. Any change up to then is therefore known, even if this process is killed.
pub(super) fn undefine(host: &Host, record: &Record) -> Result<(), Problem> {
    let (path, uuid) = (host.directory.departed(), &record.layout.uuid);
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
    let file = file.map_err(Problem::at("create", &path))?;
    let script = format!(
        "dumpxml {uuid} --inactive --migratable --security-info ; undefine {uuid} {}",
        kept(record).join(" ")
    );
    let output = host.programs.command("virsh")?.args(["--quiet", &script]).stdout(file).output();
    virsh::result_of("virsh", "undefine", output)?;
    state::flush(&path)?;
    state::flush(state::parent(&path))?;
    state::flush_definitions()
}

/// The definition that [`undefine`] has removed.
pub(super) fn departed(host: &Host) -> Option<String> {
    // A power failure may have left a part of the file.
    fs::read_to_string(host.directory.departed()).ok().filter(|xml| definition::parse(xml).is_ok())
}

/// The options by which `virsh undefine` keeps the guest's files.
fn kept(record: &Record) -> Vec<&'static str> {
    let has_tpm = record.layout.files.iter().any(|file| file.kind == FileKind::Tpm);
    if has_tpm { vec!["--keep-nvram", "--keep-tpm"] } else { vec!["--keep-nvram"] }
}

pub(super) fn discard(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    // A copy that has never run has nothing in the saved states and snapshots that other programs have made of it.
    let undefine = ["undefine", uuid, "--managed-save", "--snapshots-metadata", "--checkpoints-metadata"];
    let mut failure = None;
    // libvirt may be ending the domain itself, or be about to define it, so each attempt looks again.
    for _ in 0..ATTEMPTS {
        let Some(domain) = host.programs.domain(&host.guest)?.filter(|domain| domain.uuid == *uuid) else {
            return state::flush_definitions();
        };
        let discarded = match domain.state {
            State::Running => {
                return Err(Problem::refusal(
                    format!(
                        "CONFLICT: '{}' was resumed by hand during its move, so two copies may be running",
                        host.guest
                    ),
                    "destroy the copy that you give up; to keep the destination's, run `dwcp vm start` there",
                ));
            }
            State::Paused => host.programs.virsh(&["destroy", uuid]),
            State::Off => host.programs.virsh(&[&undefine[..], &kept(record)].concat()),
        };
        failure = discarded.err();
        if failure.is_some() {
            std::thread::sleep(Duration::from_millis(500));
        }
    }
    Err(failure.unwrap_or_else(|| {
        Problem::failure(format!("libvirt keeps the incomplete copy of '{}'", host.guest))
    }))
}

pub(super) fn run(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    // The source deletes its overlays next, so the mirrored writes must be durable here.
    if record.is_staged {
        record.layout.disks().try_for_each(|file| state::flush(Path::new(&file.path)))?;
    }
    start_hook::note_confirmed(&host.guest)?;
    // The guest is waiting, so the likely case goes first.
    let Err(problem) = host.programs.virsh(&["resume", uuid]) else { return Ok(()) };
    let state = || Ok(host.programs.domain(&host.guest)?.map(|domain| domain.state));
    match state()? {
        Some(State::Running) => Ok(()),
        Some(State::Off) => {
            host.programs.virsh(&["start", uuid])?;
            // A guest that was saved while it was paused returns paused.
            if state()? == Some(State::Paused) {
                host.programs.virsh(&["resume", uuid])?;
            }
            Ok(())
        }
        Some(State::Paused) | None => Err(problem),
    }
}

const ATTEMPTS: usize = 20;
