//! The bitmaps of DWCP's checkpoints (libvirt.org/formatcheckpoint.html). libvirt refuses snapshots, block jobs and
//! `virsh undefine` for as long as it knows a checkpoint. Each one is therefore defined only within one call of `virsh`, and
//! its bitmaps stay in the disks.
use super::virsh::{Document, Programs};
use super::{Host, files};
use crate::Problem;
use crate::decide::{Basis, State};
use crate::record::{Checkpoint, GuestFile, Record};

pub(super) fn description(name: &str, targets: &[String]) -> Result<Document, Problem> {
    let disk = |target| format!("<disk name='{target}' checkpoint='bitmap' bitmap='{name}'/>");
    let disks: String = targets.iter().map(disk).collect();
    // A redefinition needs a time, and a new checkpoint ignores it.
    Document::new(&format!(
        "<domaincheckpoint><name>{name}</name><creationTime>1</creationTime><disks>{disks}</disks></domaincheckpoint>"
    ))
}

/// The subcommand of `virsh` that makes libvirt know a checkpoint again.
pub(super) fn redefinition(uuid: &str, description: &Document) -> String {
    format!("checkpoint-create {uuid} {} --redefine", description.path())
}

/// The subcommand that makes libvirt forget a checkpoint, and keeps its bitmaps.
pub(super) fn forgetting(uuid: &str, name: &str) -> String {
    format!("checkpoint-delete {uuid} {name} --metadata")
}

/// Leaves out the disks of a running guest whose bitmap is missing, or was in use when QEMU crashed.
pub(super) fn intact_part(host: &Host, uuid: &str, basis: &Basis) -> Result<Option<Basis>, Problem> {
    let mut targets = Vec::new();
    for target in &basis.targets {
        let description = description(&basis.name, std::slice::from_ref(target))?;
        let steps = format!(
            "{} --redefine-validate ; {}",
            redefinition(uuid, &description),
            forgetting(uuid, &basis.name)
        );
        // The last step succeeds only if the first has.
        if host.programs.virsh(&[&steps]).is_ok() {
            targets.push(target.clone());
        }
    }
    Ok((!targets.is_empty()).then(|| Basis { name: basis.name.clone(), targets }))
}

/// Whether a disk that is not in use has a bitmap that has recorded every write.
pub(super) fn is_intact_in(programs: &Programs, file: &GuestFile, name: &str) -> Result<bool, Problem> {
    let info = programs.image_info(&file.format, &file.path)?;
    let mut bitmaps = info["format-specific"]["data"]["bitmaps"].as_array().into_iter().flatten();
    Ok(bitmaps.any(|bitmap| bitmap["name"] == name && bitmap["flags"] == serde_json::json!(["auto"])))
}

/// Forgets the checkpoints that a killed `virsh` has left defined.
pub(super) fn forget_all(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    let known = host.programs.virsh(&["checkpoint-list", uuid, "--name"])?;
    let mut own = record.checkpoints.iter().filter(|own| known.lines().any(|name| name == own.name));
    own.try_for_each(|own| host.programs.virsh(&[&forgetting(uuid, &own.name)]).map(drop))
}

/// A bitmap may have gone with its disk, or be in a backing file that can no longer be written. One that stays is never used
/// again, so it must not stop later refreshes.
pub(super) fn remove(host: &Host, record: &Record, checkpoint: &Checkpoint) -> Result<(), Problem> {
    let (programs, uuid, name) = (&host.programs, &record.layout.uuid, &checkpoint.name);
    let state =
        || Ok(programs.domain(&host.guest)?.filter(|domain| domain.uuid == *uuid).map(|domain| domain.state));
    let mut before = None;
    // The guest may start or stop meanwhile, and the other way of removing then applies.
    while let Some(now) = state()?
        && before.replace(now) != Some(now)
    {
        for disk in &checkpoint.disks {
            if now == State::Off {
                let disks = files::list(programs, &programs.stored_xml(uuid)?)?.files;
                for file in disks.iter().filter(|file| file.target == disk.target) {
                    drop(programs.run("qemu-img", &["bitmap", "--remove", "-f", "qcow2", &file.path, name]));
                }
            } else {
                let description = description(name, std::slice::from_ref(&disk.target))?;
                let steps = [
                    redefinition(uuid, &description),
                    format!("checkpoint-delete {uuid} {name}"),
                    forgetting(uuid, name),
                ];
                drop(programs.virsh(&[&steps.join(" ; ")]));
            }
        }
    }
    Ok(())
}
