//! libvirt's live migration of the RAM and the overlays, which ends with a paused guest at the destination.
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::virsh::{self, Document, Programs, field};
use super::{Host, PathMap, Sockets, edit, files};
use crate::Problem;
use crate::decide::{Plan, State};
use crate::record::Role;

/// The commands of one migration. The caller runs them, because it must watch the link meanwhile.
pub struct Migration {
    /// Performs the migration. Pass its output to [`result`].
    pub migrate: Command,
    /// Exits when the source pauses or resumes the guest.
    pub wait_for_pause: Command,
    /// Pass its output to [`Progress::parse`].
    pub progress: Command,
    /// Prints the persistent definition, which is the only part that other programs can change during the migration.
    pub definition: Command,
    /// Stops the guest's CPUs. `virsh resume` would wait for the end of the migration, so QEMU's monitor does both.
    pub pause: Command,
    /// Lets the CPUs run again.
    pub resume: Command,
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
    /// The bytes of the disks that the destination has confirmed.
    pub disk_bytes_done: u64,
    /// The bytes of the disks that the destination lacks.
    pub disk_bytes_left: u64,
}

/// Follows the mirror of the overlays until it is ready. That needs an instant at which the destination has confirmed every
/// write, which never comes if the guest writes more often than once per RTT.
#[derive(Debug, Default)]
pub struct Mirror {
    bytes_done: u64,
    /// The smallest backlog so far, and when it was seen.
    least: Option<(u64, Duration)>,
    /// Since when a short pause would have been enough.
    close_since: Option<Duration>,
}

impl Mirror {
    /// Takes the progress at this time of the migration, and returns whether to pause the guest now.
    pub fn needs_pause(&mut self, now: Duration, progress: &Progress) -> bool {
        let Progress { disk_bytes_done: done, disk_bytes_left: left, .. } = *progress;
        // QEMU waits for the mirror's writes before it pauses, so the link must be up.
        if std::mem::replace(&mut self.bytes_done, done) >= done {
            return false;
        }
        if self.least.is_none_or(|(least, _)| left < least) {
            self.least = Some((left, now));
        }
        let bytes_per_s = done as f64 / now.as_secs_f64();
        if left <= BACKLOG_BYTES_SMALL || left as f64 <= bytes_per_s * SHORT_PAUSE.as_secs_f64() {
            self.close_since.get_or_insert(now);
        } else {
            self.close_since = None;
        }
        // If the backlog has stopped shrinking, waiting would only make the pause longer.
        self.close_since.is_some_and(|since| now - since >= SHORT_PAUSE)
            || self.least.is_some_and(|(_, since)| now - since >= STALL)
    }
}

impl Migration {
    /// Builds the commands for a guest whose disks are frozen.
    ///
    /// # Errors
    /// libvirt cannot be asked.
    pub fn new(host: &Host, plan: &Plan, maps: &[PathMap], sockets: &Sockets) -> Result<Self, Problem> {
        let record = host.record()?;
        let uuid = &record.layout.uuid;
        let live = host.programs.virsh(&["dumpxml", uuid, "--migratable", "--security-info"])?;
        let live = edit::without_added_labels(&files::with_paths(&host.programs, &live)?, &plan.near.xml)?;
        let targets = Vec::from_iter(record.layout.disks().map(|file| file.target.as_str()));
        let documents = [
            Document::new(&edit::rewritten(&live, &plan.far.files, maps)?)?,
            // The source may resume its guest after the destination has defined this.
            Document::new(&edit::guarded(&plan.far.xml)?)?,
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
        // The destination has the frozen disks, so only the overlays are mirrored. The mirror runs in the background, because
        // QEMU 7.2 can crash if a synchronous one fails (`mirror_run`).
        migrate.args(["--copy-storage-inc", "--migrate-disks", &targets.join(",")]);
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
        // A rerun must see the guest after these have acted.
        let monitor = |name: &str| {
            let mut command = host.programs.command("virsh")?;
            command.args([
                "qemu-monitor-command",
                uuid,
                "--return-value",
                &format!(r#"{{"execute":"{name}"}}"#),
            ]);
            Ok(command)
        };
        Ok(Self {
            migrate,
            wait_for_pause: unlocked(&["event", "--domain", uuid, "--event", "lifecycle"])?,
            progress: unlocked(&["domjobinfo", uuid, "--rawstats"])?,
            definition: unlocked(&["dumpxml", uuid, "--inactive", "--security-info"])?,
            pause: monitor("stop")?,
            resume: monitor("cont")?,
            documents,
        })
    }
}

/// Interprets the end of one of the commands.
///
/// # Errors
/// libvirt's message.
pub fn result(output: std::io::Result<Output>) -> Result<String, Problem> {
    virsh::result_of("virsh", "migrate", output)
}

impl Progress {
    /// Returns `None` if no data is moving yet.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let number = |name| field(text, name)?.parse().ok();
        Some(Self {
            bytes_done: number("data_processed")?,
            bytes_left: number("data_remaining")?,
            disk_bytes_done: number("disk_processed")?,
            disk_bytes_left: number("disk_remaining")?,
        })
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
            let job = host.programs.virsh(&["domjobinfo", &domain.uuid]);
            // Any other job belongs to another program.
            if job.is_ok_and(|job| field(&job, "Operation") != Some("Outgoing migration")) {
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
const BACKLOG_BYTES_SMALL: u64 = 1 << 20;
const SHORT_PAUSE: Duration = Duration::from_millis(400);
const STALL: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenth of a second at which the guest is paused, from the MiB that are done and left at each.
    fn pause_at(progress: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut mirror = Mirror::default();
        (1..100).find(|tenth| {
            let (done, left) = progress(*tenth);
            let progress =
                Progress { disk_bytes_done: done << 20, disk_bytes_left: left << 20, ..Progress::default() };
            mirror.needs_pause(Duration::from_millis(100 * tenth), &progress)
        })
    }

    #[test]
    fn only_a_mirror_that_works_without_gaining_gets_a_pause() {
        assert_eq!(pause_at(|tenth| (tenth, 1000 - tenth)), None, "a large backlog shrinks");
        assert_eq!(pause_at(|tenth| (tenth.min(2), 1)), None, "the link is down");
        assert_eq!(pause_at(|tenth| (tenth, 1)), Some(5));
        assert_eq!(pause_at(|tenth| (tenth, 50 + tenth)), Some(31));
    }
}
