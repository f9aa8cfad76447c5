//! `dwcp snapshots`: lists and restores the snapshots of `--retain`. Both read only the directory of the snapshots, so they
//! work on a machine that has lost all its state.
mod restore;
mod series;

use std::ffi::{OsStr, OsString};

use dwcp_config::LocalClock;
use serde_json::json;

use crate::arguments::Snapshots;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::table::{Align, Table};
pub(super) use restore::{path_in_snapshot, restore};
use series::Snapshot;

pub(super) async fn run(context: &Context, command: Snapshots) -> Result<Code, CliError> {
    match command {
        Snapshots::List { place, rsync } => list(context, &place, rsync.route_words()?).await,
        Snapshots::Restore { place, restore: arguments } => restore(context, &place, *arguments).await,
    }
}

/// `route` has the options of `dwcp sync` with which the host is reached.
pub(super) async fn list(context: &Context, place: &OsStr, route: Vec<OsString>) -> Result<Code, CliError> {
    let snapshots = series::read(context, place, route).await?;
    if context.json {
        let describe = |snapshot: &Snapshot| {
            json!({
                "name": snapshot.name.to_string(),
                "time": dwcp_api::Timestamp::from_unix_ms(snapshot.time_ms()),
                "job": snapshot.group.map(|group| format!("{group:08x}")),
                "partial": snapshot.name.is_partial,
                "kept_by": snapshot.kept_by.as_ref().map(|rules| Vec::from_iter(rules.iter().map(|rule| rule.name()))),
            })
        };
        let snapshots = Vec::from_iter(snapshots.iter().map(describe));
        return output::json(&json!({"schema": "dwcp.snapshots/1", "snapshots": snapshots}))
            .map(|()| Code::Ok);
    }
    if snapshots.is_empty() {
        context.note("no snapshots: a transfer with --retain adds one");
        return Ok(Code::Ok);
    }
    let mut table =
        Table::new(&["SNAPSHOT", "LOCAL TIME", "STATE", "KEPT BY"].map(|title| (title, Align::Left)));
    let has_several_jobs = series::has_several_jobs(&snapshots);
    for snapshot in &snapshots {
        let kept_by = match snapshot.kept_by.as_deref() {
            None => "no record, so never pruned".to_owned(),
            // The export is append-only, a restore was reading it, or only partial runs have followed.
            Some([]) => "held".to_owned(),
            Some(rules) => Vec::from_iter(rules.iter().map(|rule| rule.name())).join(", "),
        };
        let job = snapshot.group.filter(|_| has_several_jobs);
        let kept_by = job.map_or_else(|| kept_by.clone(), |job| format!("{kept_by} (job {job:08x})"));
        let state = if snapshot.name.is_partial { "partial" } else { "complete" };
        table.row([
            snapshot.name.to_string(),
            LocalClock::system(0).show(snapshot.time_ms()),
            state.to_owned(),
            kept_by,
        ]);
    }
    output::result(&table.render()).map(|()| Code::Ok)
}
