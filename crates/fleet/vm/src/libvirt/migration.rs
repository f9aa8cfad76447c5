//! libvirt's live migration of the RAM and the overlays, which ends with a paused guest at the destination.
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::definition::{self, Definition};
use super::virsh::{self, Document, Programs, field};
use super::{Host, PathMap, Sockets, overlays};
use crate::Problem;
use crate::decide::{Plan, State};
use crate::record::Role;

/// The commands of one migration. The caller runs them, because it must watch the link meanwhile.
pub struct Migration {
    /// Performs the migration. Pass its output to [`result`].
    pub migrate: Command,
    /// Exits when the source pauses the guest.
    pub wait_for_pause: Command,
    /// Pass its output to [`Progress::parse`].
    pub progress: Command,
    /// The files that `migrate` reads.
    pub documents: [Document; 2],
}

/// How far a migration has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes of RAM and disks that QEMU has sent, before compression by the tunnel.
    pub bytes_done: u64,
    /// The bytes that it has yet to look at, including empty pages.
    pub bytes_left: u64,
}

impl Migration {
    /// Builds the commands for a guest whose disks are frozen.
    ///
    /// # Errors
    /// The guest's definition has changed since `plan` was made.
    pub fn new(host: &Host, plan: &Plan, maps: &[PathMap], sockets: &Sockets) -> Result<Self, Problem> {
        let record = host.record()?;
        let uuid = &record.layout.uuid;
        host.require_unchanged(&record)?;
        let live = host.programs.virsh(&["dumpxml", uuid, "--migratable", "--security-info"])?;
        let live = definition::without_added_labels(&live, &plan.near.xml)?;
        let targets = Vec::from_iter(overlays::disks(&record).map(|file| file.target.as_str()));
        if Definition::parse(&live)?.files.len() > plan.near.files.len() {
            return Err(
                Problem::failure("a disk was attached during the copy").with_hint("run the command again")
            );
        }
        let documents = [
            Document::new(&definition::rewritten(&live, &plan.far.files, maps)?)?,
            Document::new(&plan.far.xml)?,
        ];
        let [daemon, memory, disks] =
            sockets.paths().map(|path| utf8_percent_encode(&path, IN_PATH).to_string());
        let mut migrate = host.programs.command("virsh")?;
        migrate.args([
            "migrate",
            uuid,
            "--live",
            "--p2p",
            "--persistent",
            "--undefinesource",
            "--auto-converge",
        ]);
        // Without `--suspend`, a lost last answer leaves both copies running (`qemuMigrationSrcPerformPeer2Peer3`).
        migrate.arg("--suspend");
        // The destination has the frozen disks, so only the overlays are mirrored. An asynchronous mirror never becomes
        // ready if the guest writes more often than once per RTT.
        migrate.args([
            "--copy-storage-inc",
            "--copy-storage-synchronous-writes",
            "--migrate-disks",
            &targets.join(","),
        ]);
        migrate.args(["--compressed", "--comp-methods", "xbzrle"]);
        migrate.args(["--desturi", &format!("qemu+unix:///system?socket={daemon}")]);
        migrate.args([
            "--migrateuri",
            &format!("unix://{memory}"),
            "--disks-uri",
            &format!("unix://{disks}"),
        ]);
        migrate.arg("--xml").arg(documents[0].path()).arg("--persistent-xml").arg(documents[1].path());
        // These only observe the job, so a rerun need not wait for them.
        let unlocked = |arguments: &[&str]| {
            let mut command = Programs::default().command("virsh")?;
            command.args(arguments);
            Ok(command)
        };
        Ok(Self {
            migrate,
            wait_for_pause: unlocked(&["event", "--domain", uuid, "--event", "lifecycle"])?,
            progress: unlocked(&["domjobinfo", uuid, "--rawstats"])?,
            documents,
        })
    }
}

/// Interprets the end of [`Migration::migrate`].
///
/// # Errors
/// libvirt's message.
pub fn result(output: std::io::Result<Output>) -> Result<(), Problem> {
    virsh::result_of("virsh", "migrate", output).map(drop)
}

impl Progress {
    /// Returns `None` if no data is moving yet.
    #[must_use]
    pub fn parse(output: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(output);
        let number = |name| field(&text, name)?.parse().ok();
        Some(Self { bytes_done: number("data_processed")?, bytes_left: number("data_remaining")? })
    }
}

/// Pauses the guest, and waits for its writes, so that its migration can end safely. QEMU frees the bitmap of a mirror
/// without waiting for those writes (`mirror_run`), and can crash when one of them ends.
///
/// The link must be up. If a mirror fails during the pause, QEMU keeps its filter, which prevents the merge.
pub fn pause(host: &Host) {
    // This fails if the guest has stopped or left, and then it has no writes.
    if let Ok(record) = host.record() {
        drop(host.programs.virsh(&["suspend", &record.layout.uuid]));
    }
}

/// The tunnels must have closed, unless the migration has already failed.
pub(super) fn abort(host: &Host) -> Result<(), Problem> {
    let started = Instant::now();
    let is_live = matches!(host.record()?.role, Role::Leaving(handover) if handover.is_live);
    while let Some(domain) = host.programs.domain(&host.guest)? {
        if domain.state == State::Off {
            // A migration that succeeds stops the process, and removes the definition after one more RTT.
            if !(is_live && host.programs.is_off_because(&domain.uuid, "migrated")) {
                break;
            }
        } else {
            // These calls fail if the job or the domain has just ended, which the next round notices.
            let job = host.programs.virsh(&["domjobinfo", &domain.uuid]).unwrap_or_default();
            if field(&job, "Job type") == Some("None") {
                break;
            }
            drop(host.programs.virsh(&["domjobabort", &domain.uuid]));
        }
        if started.elapsed() > ABORT_TIMEOUT {
            return Err(Problem::failure("libvirt does not end the migration")
                .with_hint("restart libvirt's daemon, and run the command again"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.');
const ABORT_TIMEOUT: Duration = Duration::from_secs(120);
