//! Adds causes to the responses of a daemon up to 0.4.0, so that the other modules never read a message.
use dwcp_api::{Cause, DetailedReport, Transfer, TransferFailure};
use dwcp_outcome::released;

pub(super) fn complete_transfer(transfer: &mut Transfer) {
    if transfer.cause.is_none() {
        transfer.cause = transfer.error.as_deref().map(|error| Cause::from(&released::transfer_error(error)));
    }
    if transfer.failure_causes.len() != transfer.failures.len() {
        transfer.failure_causes = transfer.failures.iter().map(of_entry).collect();
    }
    if transfer.note_causes.len() != transfer.notes.len() {
        transfer.note_causes = transfer.notes.iter().map(|note| Cause::from(&released::note(note))).collect();
    }
}

pub(super) fn complete_report(report: &mut DetailedReport) {
    if report.failure_causes.len() != report.failures.len() {
        report.failure_causes = report.failures.iter().map(|failure| of_entry(&failure.entry)).collect();
    }
}

fn of_entry(entry: &TransferFailure) -> Cause {
    let mut cause = Cause::from(&released::failure(&entry.error));
    if entry.left_out {
        cause.kind = released::omission_kind(&entry.error);
    }
    cause.path = entry.path.clone().or(cause.path);
    cause
}
