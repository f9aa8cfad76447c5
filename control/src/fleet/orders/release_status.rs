//! Describes the release of one order, and the state of its waves.
use dwcp_api::{Release, Timestamp};
use dwcp_fleet::order::{Ledger, OrderId};

use super::progress::progress;
use super::standing::is_in_force;
use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::fleet::Fleet;
use crate::util::clean;

pub(crate) fn describe_release(fleet: &Fleet, ledger: &Ledger) -> Release {
    let order = &ledger.order;
    // An end may be known by gossip before it is recorded.
    let digest =
        ledger.digest().or_else(|| ledger.ends.values().find_map(|end| end.report.digest.as_deref()));
    Release {
        order: ledger.id,
        name: order.options.release.name.clone(),
        digest: digest.map(str::to_owned),
        source: format!("{}:{}", order.sources.join(","), order.from.path().unwrap_or_default()),
        created_at: Timestamp::from_unix_ms(order.created_ms),
        restores: order.options.release.restores.as_ref().map(|target| target.order),
        halted: ledger.is_halted() && is_in_force(fleet, ledger.id),
        rolled_back_by: rolled_back_by(fleet, ledger),
    }
}

/// Why the sites of a release do not switch, or how far its waves have come.
pub(crate) fn wave_notice(fleet: &Fleet, ledger: &Ledger) -> Option<String> {
    let id = ledger.id;
    let plan = &ledger.order.options.release;
    let path = ledger.release_path()?;
    let failed = listed(&ledger.failed_hooks().collect::<Vec<_>>());
    if let Some(rollback) = rolled_back_by(fleet, ledger) {
        let cause =
            if failed.is_empty() { String::new() } else { format!("the hook has failed at {failed}, and ") };
        return Some(format!("{cause}order {rollback} has rolled the release back"));
    }
    if !ledger.is_open() {
        return None;
    }
    if ledger.is_halted() {
        let next = match fleet.orders.lock().rollback_errors.get(&id) {
            Some(error) => format!("It cannot be rolled back: {error}"),
            None if plan.auto_rollback => format!("{} rolls it back", ledger.author),
            None => format!(
                "Undo it with `dwcp releases rollback {}`, or go on with `dwcp orders resume {id}`",
                shell_word(&path)
            ),
        };
        return Some(format!("the hook has failed at {failed}, so no further site switches. {next}"));
    }
    if let Some(at_ms) = plan.switch_at_ms.filter(|at_ms| *at_ms > fleet.node.now().unix_ms) {
        return Some(format!("the sites switch at {}", Timestamp::from_unix_ms(at_ms)));
    }
    let step = ledger.current_step().filter(|step| step.percent < 100 && !ledger.state().is_final())?;
    let lost = lost_sites(fleet, ledger);
    if lost.len() > ledger.terms.wave.accepted_losses.into() {
        return Some(format!(
            "the waves wait, because {} became unreachable while switching; `dwcp orders resume {id}` goes on",
            listed(&lost)
        ));
    }
    let canaries = plan.canaries.as_ref().filter(|_| ledger.terms.wave.step == 0);
    let sites = canaries.map_or_else(
        || format!("{} % of the sites", step.percent),
        |it| format!("the canaries {}", clean(it.as_bytes())),
    );
    let soak =
        if step.soak_s == 0 { String::new() } else { format!(", and then a pause of {} s", step.soak_s) };
    Some(format!("wave {} of {}: {sites}{soak}", ledger.terms.wave.step + 1, plan.steps.len()))
}

/// The unfinished sites that became unreachable after they began to switch.
pub(crate) fn lost_sites<'a>(fleet: &Fleet, ledger: &'a Ledger) -> Vec<&'a str> {
    let progress = progress(fleet, ledger.id);
    let is_lost = |name: &&str| {
        progress
            .get(*name)
            .is_some_and(|it| it.is_switching && u128::from(it.age_ms) >= SILENT_AFTER.as_millis())
    };
    ledger.active_receivers().filter(is_lost).collect()
}

/// Any member could name an order as undone, so that counts only once the order has ended.
fn rolled_back_by(fleet: &Fleet, ledger: &Ledger) -> Option<OrderId> {
    let book = fleet.orders.lock();
    let later = book.archive.range(ledger.id..).chain(book.ledgers.range(ledger.id..));
    let undoing = later.filter(|(_, later)| later.order.options.undone() == Some(ledger.id));
    undoing.map(|(id, _)| *id).min().filter(|_| !ledger.is_open())
}

fn listed(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Quotes a path for a command that an operator may paste into a shell.
pub(crate) fn shell_word(text: &str) -> String {
    // Only a null byte cannot be quoted, and an order's path has none.
    shlex::try_quote(text).unwrap_or_default().into_owned()
}

const NAMES_MAX: usize = 3;
