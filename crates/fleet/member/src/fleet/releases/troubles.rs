//! Tells which releases are halted or will be held, and which sites need an operator. As with orders, a site reports on itself, and the
//! author on all sites.
use dwcp_orchestration::release::{Condition, HaltCause};
use dwcp_outcome::CauseKind;

use super::view::outlasting_hold;
use super::words::{command, label, listed};
use crate::fleet::Fleet;
use crate::ports::{Trouble, Work};

pub(crate) fn add_blocked(fleet: &Fleet, blocked: &mut Vec<Trouble>) {
    let own_name = fleet.orders.book().name.clone();
    let catalog = fleet.orders.releases();
    let now_ms = fleet.now().unix_ms;
    for group in catalog.groups() {
        let path = &group.record.path;
        let is_author = group.author == own_name;
        let mut halting_sites = Vec::new();
        if is_author
            && let Some(candidate) = &group.record.candidate
            && let Some(halt) = &candidate.halt
        {
            let (kind, reason) = match halt.cause {
                HaltCause::HookFailed => (CauseKind::HookFailed, "the hook has failed at"),
                HaltCause::Unreachable => (CauseKind::Unreachable, "contact was lost with"),
            };
            let name = label(&candidate.release);
            let message = format!("release {name} at {path} is halted: {reason} {}", listed(&halt.sites));
            blocked.push(Work::Release.trouble(kind, message));
            halting_sites.extend(halt.sites.iter().map(String::as_str));
        }
        if is_author && outlasting_hold(&catalog, group).is_some() {
            let unhold = command(&catalog, group, "unhold");
            let message =
                format!("an operator holds the waves of the next release at {path}, until `{unhold}`");
            blocked.push(Work::Release.trouble(CauseKind::Paused, message));
        }
        let reported = group.sites.iter().filter(|site| is_author || **site == own_name);
        for site in reported.filter(|site| !halting_sites.contains(&site.as_str())) {
            let Some(verdict) = catalog.verdict(group, site, now_ms) else { continue };
            let Some((kind, reason)) = obstacle(verdict.condition) else { continue };
            let name = label(verdict.offer.release);
            blocked.push(Work::Release.trouble(kind, format!("release {name} at {site}:{path}: {reason}")));
        }
    }
}

fn obstacle(condition: Condition) -> Option<(CauseKind, &'static str)> {
    match condition {
        // The order reports an unfinished part, and a hold is intended.
        Condition::Current | Condition::Unfinished | Condition::Returning | Condition::Held => None,
        Condition::HookFailed => Some((CauseKind::HookFailed, "the hook has failed")),
        Condition::Edited | Condition::OtherRelease | Condition::OtherContent => {
            Some((CauseKind::ReleaseDiffers, "the files differ from it"))
        }
        Condition::Failed => Some((CauseKind::ReleaseDiffers, "the site could not get it")),
        Condition::Withdrawn => Some((CauseKind::Cancelled, "the site has withdrawn from the order")),
        Condition::Undelivered => Some((CauseKind::SourceEnded, "no order delivers or checks it any more")),
    }
}
