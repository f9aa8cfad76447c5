//! The end of a transfer: its warnings and failures, or its JSON object.
use std::collections::BTreeSet;

use dwcp_api::{CauseKind, RemarkKind, Transfer};
use dwcp_outcome::released::MIXED_VERSIONS;
use dwcp_terminal::exit::{CliError, Code};
use dwcp_terminal::output::{self, plain};

use super::failures::{self, Failure};
use super::printer::Printer;
use super::{Ended, exit_code};

/// The treatment of owners that the receiver could not set.
#[derive(Debug, Clone, Copy)]
pub struct Owners {
    /// The receiver has `--super`, so a lost owner is a failure.
    pub(crate) are_required: bool,
    /// A lost owner gets no note.
    pub(crate) is_loss_expected: bool,
}

impl Owners {
    fn failures(self, transfer: &Transfer) -> Vec<Failure> {
        if self.are_required { failures::lost_owners(transfer).collect() } else { Vec::new() }
    }
}

impl Ended {
    /// The exit code of `dwcp sync` after this transfer.
    pub fn exit_code(&self, owners: Owners) -> Code {
        match exit_code::of(self) {
            // For the nodes, a lost owner is only a note.
            Code::Ok | Code::Vanished if !owners.failures(&self.transfer).is_empty() => Code::SyncPartial,
            code => code,
        }
    }
}

impl Printer {
    /// Prints everything that follows the totals. With `--json`, it returns the failures as an error instead.
    pub fn print_outcome(&self, ended: &Ended, owners: Owners, code: Code) -> Result<(), CliError> {
        let lost_owners = owners.failures(&ended.transfer);
        // The other failures were logged before the totals.
        self.log(lost_owners.iter().map(|failure| failure.as_rsync(code)));
        let failures = [Failure::all_of(&ended.transfer), lost_owners].concat();
        if self.settings.console.verbosity.is_json {
            return print_json(ended, &failures, code);
        }
        self.print_warnings(ended, owners);
        failures.iter().for_each(|failure| failure.print(code));
        Ok(())
    }

    fn print_warnings(&self, ended: &Ended, owners: Owners) {
        let remarks = ended.report.iter().flat_map(|report| &report.remarks);
        let changed: BTreeSet<_> = remarks
            .filter(|remark| remark.kind == RemarkKind::Changed)
            .map(|remark| format!("dwcp: warning: {}: {MIXED_VERSIONS}", remark.path))
            .collect();
        for (note, cause) in ended.transfer.notes.iter().zip(&ended.transfer.note_causes) {
            let is_expected = owners.is_loss_expected && cause.kind == CauseKind::OwnersNotKept;
            // The notes name only the first changed files, and the report names all of them.
            let is_repeated = !changed.is_empty() && cause.kind == CauseKind::MixedVersions;
            if !is_expected && !is_repeated && !self.settings.console.verbosity.is_quiet {
                output::error(&format!("dwcp: note: {}", plain(note)));
            }
        }
        changed.iter().for_each(|line| output::error(line));
        self.log(changed.into_iter());
    }
}

fn print_json(ended: &Ended, failures: &[Failure], code: Code) -> Result<(), CliError> {
    let Ended { transfer, report } = &ended;
    output::json(&serde_json::json!({"schema": "dwcp.sync/1", "transfer": transfer, "report": report}))?;
    if code == Code::Ok {
        return Ok(());
    }
    let message = Vec::from_iter(failures.iter().map(Failure::as_dwcp)).join("; ");
    Err(CliError::new(code, message).with_cause(failures.first().map(|failure| &failure.cause)))
}
