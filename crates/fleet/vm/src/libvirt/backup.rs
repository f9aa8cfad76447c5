//! libvirt's pull-mode backup (libvirt.org/formatbackup.html). QEMU exports all disks as they were at one instant. Before
//! the guest overwrites a block, QEMU copies it to a *scratch file*, and fails the guest's write if it cannot.
use std::fs;
use std::path::Path;

use super::companion::Companion;
use super::definition::{self, Definition, escaped};
use super::export::Server;
use super::scratch::Watch;
use super::virsh::{self, Document};
use super::{Host, checkpoint, side_files, state};
use crate::Problem;
use crate::decide::{Basis, State};
use crate::record::{Checkpoint, Record};

/// The description of a running backup of DWCP's.
pub(super) struct Job {
    xml: String,
}

/// Returns `None` if another program has stopped the guest, or has ended the backup at once.
pub(super) fn begin(
    host: &Host,
    record: &Record,
    basis: Option<&Basis>,
    new: Option<&Checkpoint>,
) -> Result<Option<Watch>, Problem> {
    match start(host, record, basis, new) {
        Err(_) if host.programs.domain(&host.guest)?.is_none_or(|domain| domain.state == State::Off) => {
            Ok(None)
        }
        started => started,
    }
}

fn start(
    host: &Host,
    record: &Record,
    basis: Option<&Basis>,
    new: Option<&Checkpoint>,
) -> Result<Option<Watch>, Problem> {
    let (programs, uuid) = (&host.programs, &record.layout.uuid);
    let basis = basis.map(|basis| checkpoint::intact_part(host, uuid, basis)).transpose()?.flatten();
    let job = Document::new(&description(host, record, basis.as_ref())?)?;
    let old = basis.as_ref().map(|basis| checkpoint::description(&basis.name, &basis.targets)).transpose()?;
    let targets = |new: &Checkpoint| Vec::from_iter(new.disks.iter().map(|disk| disk.target.clone()));
    let created = new.map(|new| checkpoint::description(&new.name, &targets(new))).transpose()?;

    // One `virsh` performs all steps, so that it also undoes them if this process is killed.
    let mut steps = vec![format!(
        "backup-begin {uuid} {} {}",
        job.path(),
        created.iter().map(Document::path).collect::<String>()
    )];
    if Definition::parse(&programs.virsh(&["dumpxml", uuid])?)?.has_agent {
        // A guest whose agent refuses still gets a crash-consistent backup.
        steps.insert(0, format!("domfsfreeze {uuid}"));
        steps.push(format!("domfsthaw {uuid}"));
    }
    if let Some(old) = &old {
        steps.insert(0, checkpoint::redefinition(uuid, old));
    }
    let names = basis.iter().map(|basis| &basis.name).chain(new.map(|new| &new.name));
    steps.extend(names.map(|name| checkpoint::forgetting(uuid, name)));

    // The job outlives its client, and no one would watch its scratch files.
    let abort = r#"virsh -c qemu:///system backup-dumpxml "$1" | grep -qF "$2" && virsh -c qemu:///system domjobabort "$1""#;
    let companion = Companion::afterwards(programs, abort, &[uuid, SOCKET])?;
    let mut is_running = false;
    side_files::copy_around(host, record, || {
        let output = programs.command("virsh")?.arg(steps.join(" ; ")).stdin(companion.lifeline()?).output();
        let output = output.map_err(Problem::at("run", "virsh"))?;
        // The exit status is that of the last step.
        is_running = self::job(host, record).is_some();
        if is_running || output.stderr.trim_ascii().is_empty() {
            return Ok(());
        }
        Err(virsh::failure("virsh", "backup-begin", &output))
    })?;
    let scratches = record.layout.disks().map(|file| host.directory.scratch(file));
    is_running.then(|| Watch::start(scratches, companion)).transpose()
}

/// Ends the job, and removes whatever a killed command or a crashed QEMU has left of it.
pub(super) fn end(host: &Host, record: &Record) -> Result<(), Problem> {
    let (programs, uuid) = (&host.programs, &record.layout.uuid);
    if programs.domain(&host.guest)?.is_some_and(|domain| domain.uuid == *uuid) {
        if job(host, record).is_some() {
            // This fails if the job has just ended, so the result is checked instead.
            let aborted = programs.virsh(&["domjobabort", uuid]);
            if job(host, record).is_some() {
                return Err(aborted
                    .err()
                    .unwrap_or_else(|| Problem::failure("libvirt does not end the backup")));
            }
        }
        checkpoint::forget_all(host, record)?;
    }
    record.layout.disks().try_for_each(|file| state::remove(Path::new(&host.directory.scratch(file))))
}

/// Returns `None` if no backup runs, or another program's.
pub(super) fn job(host: &Host, record: &Record) -> Option<Job> {
    let xml = host.programs.virsh(&["backup-dumpxml", &record.layout.uuid]).ok()?;
    xml.contains(SOCKET).then_some(Job { xml })
}

impl Job {
    /// The export of one disk, and the name of its bitmap if it has one.
    pub(super) fn export(&self, target: &str) -> Result<(Server, Option<String>), Problem> {
        let document = definition::parse(&self.xml)?;
        let socket = document.descendants().find_map(|node| node.attribute("socket")).unwrap_or_default();
        let disk = document.descendants().find(|node| node.attribute("name") == Some(target));
        let bitmap = disk.and_then(|disk| disk.attribute("exportbitmap")).map(str::to_owned);
        Ok((Server { socket: socket.to_owned(), name: target.to_owned(), process: None }, bitmap))
    }
}

fn description(host: &Host, record: &Record, basis: Option<&Basis>) -> Result<String, Problem> {
    let mut disks = String::new();
    for file in record.layout.disks() {
        let (target, scratch) = (&file.target, escaped(&host.directory.scratch(file)));
        let mode = match basis.filter(|basis| basis.targets.contains(target)) {
            Some(Basis { name, .. }) => {
                format!("backupmode='incremental' incremental='{name}' exportbitmap='dwcp-changes-{target}'")
            }
            None => String::new(),
        };
        disks += &format!(
            "<disk name='{target}' backup='yes' type='file' {mode}><scratch file='{scratch}'/></disk>"
        );
    }
    let socket = escaped(&format!("{}/{SOCKET}", private_directory(host, &record.layout.uuid)?));
    Ok(format!(
        "<domainbackup mode='pull'><server transport='unix' socket='{socket}'/><disks>{disks}</disks></domainbackup>"
    ))
}

/// The directory of this QEMU's own sockets. Security drivers let it create others there, and no other user enters it.
fn private_directory(host: &Host, uuid: &str) -> Result<String, Problem> {
    let prefix = format!("domain-{}-", host.programs.virsh(&["domid", uuid])?.trim());
    let parent = format!("{}/qemu", state::LIBVIRT);
    let entries = fs::read_dir(&parent).map_err(Problem::at("read", &parent))?.flatten();
    let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    // A host that has crashed keeps the directories of its earlier guests, whose names libvirt may have shortened.
    let name =
        names.find(|name| name.strip_prefix(&prefix).is_some_and(|short| host.guest.starts_with(short)));
    let stopped = || Problem::failure(format!("'{}' has stopped", host.guest));
    name.map(|name| format!("{parent}/{name}")).ok_or_else(stopped)
}

const SOCKET: &str = "dwcp-backup.sock";
