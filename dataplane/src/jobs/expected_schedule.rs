//! Records when the next run of a peer's schedule must have arrived, because a sender that has vanished raises no alert
//! itself. The dataplane writes the record, because a transfer can finish while control is down.
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::disk::{EXPECTED_SCHEDULE_EXTENSION, EXPECTED_SCHEDULES_DIRECTORY, ExpectedSchedule};
use dwcp_abi::wire::ScheduledRun;
use dwcp_sys::fs::{Durability, replace};

use crate::connector::PeerName;

/// The record of the schedule that an incoming job belongs to.
#[derive(Debug)]
pub(super) struct Expectation {
    directory: PathBuf,
    /// The start of the names of this peer's files.
    prefix: String,
    peer: PeerName,
    name: Vec<u8>,
    destination: Vec<u8>,
    success_within: Duration,
}

impl Expectation {
    /// Creates the record if the schedule is new here, so that it becomes overdue even if no run ever succeeds.
    pub(super) fn begin(state: &Path, peer: PeerName, run: ScheduledRun<'_>, destination: &[u8]) -> Self {
        let expectation = Self {
            directory: state.join(EXPECTED_SCHEDULES_DIRECTORY),
            prefix: short_digest(&peer.0),
            peer,
            name: run.name[..run.name.len().min(TEXT_BYTES_MAX)].to_vec(),
            destination: destination[..destination.len().min(TEXT_BYTES_MAX)].to_vec(),
            success_within: Duration::from_secs(run.success_within_s).min(SUCCESS_WITHIN_MAX),
        };
        if !expectation.file().exists() {
            expectation.store(0);
        }
        expectation
    }

    /// Records a complete run.
    pub(super) fn succeed(self) {
        self.store(now_ms());
    }

    /// The data matters more than its record, so a failure is only logged. An old record errs towards an alert.
    fn store(&self, succeeded_ms: u64) {
        if let Err(error) = self.write(succeeded_ms) {
            tracing::warn!(peer = %self.peer, %error, "the run of a peer's schedule cannot be recorded");
        }
    }

    fn write(&self, succeeded_ms: u64) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        if !self.file().exists() {
            let is_of_peer =
                |file: &fs::DirEntry| file.file_name().to_string_lossy().starts_with(&self.prefix);
            if fs::read_dir(&self.directory)?.flatten().filter(is_of_peer).count() >= SCHEDULES_PER_PEER_MAX {
                return Err(io::Error::other(format!(
                    "the peer has {SCHEDULES_PER_PEER_MAX} schedules here"
                )));
            }
        }
        let record = ExpectedSchedule {
            peer: &self.peer.0,
            name: &self.name,
            destination: &self.destination,
            succeeded_ms,
            overdue_ms: now_ms() + self.success_within.as_millis() as u64,
        };
        let mut content = vec![0; SHORT_BYTES_MAX];
        let length = record.encode(&mut content).map_err(io::Error::other)?;
        replace(&self.file(), &content[..length], MODE, Durability::Synced)
    }

    fn file(&self) -> PathBuf {
        self.directory.join(format!(
            "{}{}.{EXPECTED_SCHEDULE_EXTENSION}",
            self.prefix,
            short_digest(&self.name)
        ))
    }
}

fn short_digest(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..16].to_owned()
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// A peer must not fill the state directory. It can have no more schedules than this.
const SCHEDULES_PER_PEER_MAX: usize = 2000;
const TEXT_BYTES_MAX: usize = 256;
/// Above the longest period of a schedule with its deadline.
const SUCCESS_WITHIN_MAX: Duration = Duration::from_secs(800 * 86_400);
/// Control may run as another user. The state directory keeps all others out.
const MODE: u32 = 0o644;
