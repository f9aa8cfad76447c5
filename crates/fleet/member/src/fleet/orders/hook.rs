//! Runs the hook of the export that holds an order's destination.
use dwcp_orchestration::order::{End, Ledger, Outcome, Report};
use dwcp_outcome::CauseKind;

use crate::fleet::Fleet;
use crate::ports::{HookFailure, HookRun, Output, Work};

/// The start of the error of a part whose hook has failed.
pub(crate) const IN_PLACE: &str = "the files are in place, but ";

pub(crate) fn hook(fleet: &Fleet, ledger: &Ledger) -> Option<HookRun> {
    hook_for(fleet, ledger, if ledger.order.undone().is_some() { "revert" } else { "order" })
}

/// Runs the hook after this node has undone an order's switch by itself, and returns whether it has succeeded.
pub(crate) async fn run_revert_hook(fleet: &Fleet, ledger: &Ledger) -> bool {
    let Some(hook) = hook_for(fleet, ledger, "revert") else { return true };
    let export = hook.export.name.clone();
    let Err(failure) = run(fleet, hook).await else { return true };
    let message = format!("the hook of the export {export} {}", failure.error);
    fleet.outbox.fail(Work::Hook.trouble(CauseKind::HookFailed, message));
    false
}

fn hook_for(fleet: &Fleet, ledger: &Ledger, event: &str) -> Option<HookRun> {
    let mesh = fleet.host.mesh();
    let order = &ledger.order;
    let (export, below) = crate::mesh::covering(&mesh, order.into.path()?.as_bytes())?;
    let variables = [
        ("EVENT", event.to_owned()),
        ("ID", ledger.id.to_string()),
        ("PEER", ledger.author.clone()),
        ("NAME", order.source_name().unwrap_or_default().to_owned()),
    ];
    let has_hook = !export.hook.as_os_str().is_empty();
    has_hook.then(|| HookRun { export: export.clone(), below: below.to_vec(), variables: variables.into() })
}

/// Runs the hook if there is one, and returns the end of a part whose tree is in place, with the hook's result.
pub(crate) async fn run_hook(fleet: &Fleet, ledger: &Ledger, arrived: End) -> End {
    let _inhibitor = fleet.outbox.inhibit_stop(format!("the hook of order {}", ledger.id));
    let failure = match hook(fleet, ledger) {
        Some(hook) => run(fleet, hook).await.err(),
        None => None,
    };
    if let Some(path) = ledger.release_path() {
        fleet.orders.book_mut().loaded_at.insert(path, fleet.now().instant);
    }
    let at_ms = fleet.now().unix_ms;
    let report = Report { has_hook_failed: failure.is_some(), hook_output: None, ..arrived.report };
    let Some(failure) = failure else {
        return End { outcome: Outcome::Done, at_ms, error: report.describe_omissions(), report, ..arrived }
            .sanitized();
    };
    let is_release = ledger.order.is_atomic();
    if is_release {
        super::details::keep_hook_output(fleet, ledger, &failure.output);
    }
    let hint = if is_release { "" } else { "; see `dwcp logs` there" };
    let error = Some(format!("{IN_PLACE}the export's hook {}{hint}", failure.error));
    End { outcome: Outcome::Failed, at_ms, error, report, ..arrived }.sanitized()
}

async fn run(fleet: &Fleet, hook: HookRun) -> Result<(), HookFailure> {
    fleet.outbox.request(|reply| Output::Hook(Box::new(hook), reply)).await
}
