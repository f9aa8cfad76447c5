//! Prints what a user should know about a transfer, but what is not a failure.
use std::collections::BTreeSet;

use dwcp_api::RemarkKind;

use super::follow::Ended;
use super::outcome::Printer;
use super::route::Route;
use crate::output::{self, plain};

pub(super) fn print(route: &Route, printer: &Printer, ended: &Ended) {
    let remarks = ended.report.iter().flat_map(|report| &report.remarks);
    let changed: BTreeSet<_> = remarks
        .filter(|remark| remark.kind == RemarkKind::Changed)
        .map(|remark| format!("dwcp: warning: {}: {CHANGED}", remark.path))
        .collect();
    for note in &ended.transfer.notes {
        // Like rsync, a temporary node keeps owners only if it runs as root, and does not mention it otherwise.
        let is_expected = matches!(route, Route::Temporary(_)) && note.starts_with("owners are not kept");
        // The notes name only the first changed files, and the report names all of them.
        let is_repeated = !changed.is_empty() && note.ends_with(CHANGED);
        if !is_expected && !is_repeated {
            route.context().note(&format!("dwcp: note: {}", plain(note)));
        }
    }
    changed.iter().for_each(|line| output::error(line));
    printer.log(changed.into_iter());
}

const CHANGED: &str = "changed while it was read, so its copy may mix versions; the next run sends it again";
