//! Prints what a user should know about a transfer, but what is not a failure.
use std::collections::BTreeSet;

use dwcp_api::{CauseKind, RemarkKind};
use dwcp_outcome::released::MIXED_VERSIONS;

use super::follow::Ended;
use super::outcome::Printer;
use super::route::Route;
use crate::output::{self, plain};

pub(super) fn print(route: &Route, printer: &Printer, ended: &Ended) {
    let remarks = ended.report.iter().flat_map(|report| &report.remarks);
    let changed: BTreeSet<_> = remarks
        .filter(|remark| remark.kind == RemarkKind::Changed)
        .map(|remark| format!("dwcp: warning: {}: {MIXED_VERSIONS}", remark.path))
        .collect();
    for (note, cause) in ended.transfer.notes.iter().zip(&ended.transfer.note_causes) {
        // Like rsync, a temporary node keeps owners only if it runs as root, and does not mention it otherwise.
        let is_expected = matches!(route, Route::Temporary(_)) && cause.kind == CauseKind::OwnersNotKept;
        // The notes name only the first changed files, and the report names all of them.
        let is_repeated = !changed.is_empty() && cause.kind == CauseKind::MixedVersions;
        if !is_expected && !is_repeated {
            route.context().note(&format!("dwcp: note: {}", plain(note)));
        }
    }
    changed.iter().for_each(|line| output::error(line));
    printer.log(changed.into_iter());
}
