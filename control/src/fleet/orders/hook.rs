//! Runs the hook of the export that holds an order's destination.
use dwcp_orchestration::order::{End, Ledger, Outcome, Report};

use crate::fleet::Fleet;
use crate::hooks::Hook;

/// The start of the error of a part whose hook has failed.
pub(crate) const IN_PLACE: &str = "the files are in place, but ";

pub(crate) fn hook(fleet: &Fleet, ledger: &Ledger) -> Option<Hook> {
    hook_for(fleet, ledger, if ledger.order.options.undone().is_some() { "revert" } else { "order" })
}

/// Runs the hook after this node has undone an order's switch by itself, and returns whether it has succeeded.
pub(crate) async fn run_revert_hook(fleet: &Fleet, ledger: &Ledger) -> bool {
    let Some(hook) = hook_for(fleet, ledger, "revert") else { return true };
    hook.run_counted(&fleet.node.work).await
}

fn hook_for(fleet: &Fleet, ledger: &Ledger, event: &str) -> Option<Hook> {
    let mesh = fleet.node.mesh();
    let order = &ledger.order;
    let (export, below) = crate::mesh::covering(&mesh, order.into.path()?.as_bytes())?;
    let hook = Hook::of(export, below, &mesh.config.exports)?;
    let hook = hook.with("EVENT", event).with("ID", ledger.id.to_string());
    Some(hook.with("PEER", &ledger.author).with("NAME", order.source_name().unwrap_or_default()))
}

/// Runs the hook if there is one, and returns the end of a part whose tree is in place, with the hook's result.
pub(crate) async fn run_hook(fleet: &Fleet, ledger: &Ledger, arrived: End) -> End {
    let _inhibitor = fleet.node.stop_inhibitors.take(format!("the hook of order {}", ledger.id));
    let failure = match hook(fleet, ledger) {
        Some(hook) => hook.run().await.err(),
        None => None,
    };
    let at_ms = fleet.node.now().unix_ms;
    let mut report = Report { has_hook_failed: failure.is_some(), hook_output: None, ..arrived.report };
    let Some(failure) = failure else {
        return End { outcome: Outcome::Done, at_ms, error: report.describe_omissions(), report, ..arrived }
            .sanitized();
    };
    let is_release = ledger.order.options.atomic.is_some();
    report.hook_output = Some(failure.output).filter(|output| is_release && !output.is_empty());
    let hint = if is_release { "" } else { "; see `dwcp logs` there" };
    let error = Some(format!("{IN_PLACE}the export's hook {}{hint}", failure.error));
    End { outcome: Outcome::Failed, at_ms, error, report, ..arrived }.sanitized()
}
