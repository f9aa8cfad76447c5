//! Boots a standby as a transient domain of another name, without a network, on overlays that are deleted afterwards.
use std::path::Path;

use super::companion::Companion;
use super::definition::Definition;
use super::virsh::{self, Document};
use super::{Host, edit, files, fitness, stage, state, survey};
use crate::Problem;
use crate::decide::State;
use crate::record::{FileKind, GuestFile, Record};

/// A booted copy. It is destroyed with this value, or with this process.
pub struct Drill<'a> {
    host: &'a Host,
    /// Its name in libvirt.
    pub name: String,
    _cleaner: Companion,
}

/// What a booted copy has done so far.
#[derive(Debug, Clone, Copy, Default, serde::Serialize)]
pub struct Signs {
    /// It has neither shut down nor been paused.
    pub is_running: bool,
    /// Its guest agent answers.
    pub has_agent: bool,
    /// The bytes that it has read from its disks.
    pub bytes_read: u64,
    /// The bytes that it has written to them.
    pub bytes_written: u64,
}

impl<'a> Drill<'a> {
    /// Boots the complete standby that `record` describes.
    ///
    /// # Errors
    /// The host lacks the memory, or libvirt cannot start the guest.
    pub fn start(host: &'a Host, record: &Record) -> Result<Self, Problem> {
        let programs = &host.programs;
        // With its own UUID and name, the copy gets its own TPM and UEFI variables.
        let uuid = format!("{:016x}{:016x}", super::random(), super::random());
        let uuid = [&uuid[..8], &uuid[8..12], &uuid[12..16], &uuid[16..20], &uuid[20..]].join("-");
        let name = format!("{PREFIX}{}", &uuid[..8]);
        let xml = edit::isolated(&record.layout.xml.replace(&record.layout.uuid, &uuid), &name)?;
        let copy = Definition::parse(&xml)?;
        let subject = format!("cannot boot the standby of '{}'", host.guest);
        survey::refuse(&subject, Vec::from_iter(fitness::of_memory(copy.memory_bytes)?))?;

        let directory = host.directory.drill();
        let implied = files::implied(&copy);
        let tpm = format!("{}/swtpm/{uuid}", state::LIBVIRT);
        let mut arguments = vec![name.as_str(), &directory, &tpm];
        arguments.extend(implied.iter().map(|file| file.path.as_str()));
        let script = r#"virsh -c qemu:///system destroy "$1"; shift; rm -rf -- "$@""#;
        let cleaner = Companion::afterwards(programs, script, &arguments)?;
        state::create_searchable(Path::new(&directory))?;
        let mut files = Vec::new();
        for file in &record.layout.files {
            let own = format!("{directory}/{}.qcow2", file.target);
            if file.is_disk() {
                stage::create_private(&own)?;
                programs.run(
                    "qemu-img",
                    &["create", "-f", "qcow2", "-F", &file.format, "-b", &file.path, &own],
                )?;
                stage::give(host, &own)?;
                files.push(GuestFile::new(&file.target, &own, FileKind::Image, "qcow2"));
            } else {
                let default = implied.iter().find(|other| other.kind == file.kind).cloned();
                let own = default.unwrap_or_else(|| variables_in(&directory));
                stage::place_side_file(host, &file.path, &own)?;
                files.push(own);
            }
        }
        // libvirt would create the real guest's variables if it has none yet.
        files.push(variables_in(&directory));
        let document = Document::new(&edit::rewritten(&xml, &files, &[])?)?;
        let output =
            programs.command("virsh")?.args(["create", &document.path()]).stdin(cleaner.lifeline()?).output();
        virsh::result_of("virsh", "create", output)?;
        Ok(Self { host, name, _cleaner: cleaner })
    }

    /// Asks libvirt about the copy.
    ///
    /// # Errors
    /// libvirt cannot be reached.
    pub fn signs(&self) -> Result<Signs, Problem> {
        let programs = &self.host.programs;
        // These fail if the copy has stopped, which the last question shows.
        let has_agent = programs.virsh(&["guestinfo", &self.name, "--hostname"]).is_ok();
        let statistics = programs.virsh(&["domstats", &self.name, "--block"]).unwrap_or_default();
        let sum = |suffix| {
            let fields = statistics.lines().filter_map(|line| line.split_once('='));
            fields
                .filter(|(name, _)| name.ends_with(suffix))
                .filter_map(|(_, value)| value.parse::<u64>().ok())
                .sum()
        };
        let is_running = programs.domain(&self.name)?.is_some_and(|domain| domain.state == State::Running);
        Ok(Signs { is_running, has_agent, bytes_read: sum(".rd.bytes"), bytes_written: sum(".wr.bytes") })
    }
}

fn variables_in(directory: &str) -> GuestFile {
    GuestFile::new(
        super::definition::VARIABLES,
        &format!("{directory}/variables.fd"),
        FileKind::Variables,
        "raw",
    )
}

/// The start of a copy's name.
pub(super) const PREFIX: &str = "dwcp-drill-";
