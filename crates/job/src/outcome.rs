//! Interprets the dataplane's events about an attempt.
use dwcp_abi::ipc::{JobFinished, JobState, Outcome};
use dwcp_abi::wire::FailedEntry;
use dwcp_api::TransferState;

use crate::text::{clean, printable};

/// The state of a job whose attempt is in progress.
#[must_use]
pub fn running_state(state: JobState) -> TransferState {
    match state {
        JobState::Connecting => TransferState::Connecting,
        JobState::Running => TransferState::Running,
        JobState::Finishing => TransferState::Finishing,
    }
}

/// The state in which an attempt ends its job. `None` if another attempt could complete the job.
#[must_use]
pub fn final_state(finished: &JobFinished<'_>) -> Option<TransferState> {
    match finished.outcome {
        Outcome::Done => Some(TransferState::Done),
        Outcome::Partial if finished.counts.entries_done > 0 => Some(TransferState::Partial),
        Outcome::Partial | Outcome::Failed => Some(TransferState::Failed),
        Outcome::Cancelled => Some(TransferState::Cancelled),
        Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => None,
    }
}

/// The error of a finished attempt, if it has one.
#[must_use]
pub fn error_text(finished: &JobFinished<'_>) -> Option<String> {
    Some(clean_lines(finished.text)).filter(|text| !text.is_empty() && finished.outcome != Outcome::Done)
}

/// Sanitises an error text with one line per failed entry. Removes duplicate lines and keeps the field separators.
pub(crate) fn clean_lines(text: &[u8]) -> String {
    let one = |line: &str| match FailedEntry::parse(line) {
        // Do not truncate the path, which would then name another file. The ring already bounds the whole text.
        Some(entry) => {
            let (path, why) = (printable(entry.path).collect::<String>(), clean(entry.reason.as_bytes()));
            FailedEntry { path: &path, is_omitted: entry.is_omitted, reason: &why }.to_string()
        }
        None => clean(line.as_bytes()),
    };
    let mut lines: Vec<String> = Vec::new();
    for line in String::from_utf8_lossy(text).split('\n').map(one) {
        if !line.is_empty() && !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.join("\n")
}
