//! Keeps a member's private texts out of the records and the gossip, which other sites read. A hook's output may have
//! secrets, and the dataplane's messages may name the site's own files.
//!
//! The member publishes only the kind of each cause, and journals the texts. The order's author asks it for them with a
//! call. Both then show the texts in place of the published ones.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_cluster::CallError;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{End, Ledger, Location, OrderId, Role, last_lines};
use dwcp_outcome::Cause;
use dwcp_outcome::text::clean;

use super::causes::role_of;
use super::progress::{progress, with_unrecorded_ends};
use crate::fleet::Fleet;
use crate::fleet::state::orders::{Details, PublicState};
use crate::ports::{LocalMember, SILENT_AFTER};

/// The name of the service. A request is an order's ID, and the answer is its [`Details`], both in JSON.
pub(crate) const SERVICE: &str = "order details";

/// The end of each published text that stands for a private one.
const WITHHELD: &str = "`dwcp orders show` at that member or at the author has the details";

/// Notes the output of a release's hook that has failed.
pub(super) fn keep_hook_output(fleet: &Fleet, ledger: &Ledger, output: &str) {
    let output = Some(last_lines(output, OUTPUT_BYTES_MAX)).filter(|output| !output.is_empty());
    change(fleet, ledger, |details| details.hook_output = output);
}

/// Returns the form in which the end of this node's part may be published.
pub(crate) fn withhold_end(fleet: &Fleet, ledger: &Ledger, mut end: End) -> End {
    if is_in_pool(fleet, ledger) {
        return end;
    }
    if let Some((error, cause)) = end.error.as_mut().zip(end.report.cause.as_mut())
        && !error.ends_with(WITHHELD)
    {
        let private = std::mem::replace(error, public_text(&cause.kind, cause.errno));
        change(fleet, ledger, |details| (details.error, details.path) = (Some(private), cause.path.take()));
    }
    for (index, note) in end.report.notes.iter_mut().enumerate() {
        // A site that returns from a release continues an end that it has already published.
        if !note.ends_with(WITHHELD) {
            let kind = end.report.note_kinds.get(index).map_or("note", String::as_str);
            let private = std::mem::replace(note, public_text(kind, None));
            change(fleet, ledger, |details| {
                details.notes.resize(index, String::new());
                details.notes.push(private);
            });
        }
    }
    end.sanitized()
}

/// Returns the error to publish for a part whose `failure` is public, and whose `reason` is not.
pub(crate) fn withhold_reason(fleet: &Fleet, ledger: &Ledger, failure: &str, reason: &str) -> String {
    change(fleet, ledger, |details| details.error = Some(format!("{failure}: {reason}")));
    format!("{failure}; {WITHHELD}")
}

/// Returns the text to publish for a release that cannot be checked.
pub(crate) fn withhold_check_error(fleet: &Fleet, ledger: &Ledger, error: String) -> String {
    change(fleet, ledger, |details| details.check_error = Some(error));
    WITHHELD.to_owned()
}

/// Returns the cause to publish for a part that the dataplane cannot continue at present.
pub(crate) fn withhold_obstacle(fleet: &Fleet, ledger: &Ledger, obstacle: Cause) -> Cause {
    if is_in_pool(fleet, ledger) {
        return obstacle;
    }
    change(fleet, ledger, |details| details.obstacle = Some(obstacle.reason));
    Cause::new(obstacle.kind, public_text(obstacle.kind.name(), obstacle.errno))
}

/// A pool has only the cluster's data sets, and every member may have to explain why one is not repaired.
fn is_in_pool(fleet: &Fleet, ledger: &Ledger) -> bool {
    let location = match role_of(ledger, &fleet.orders.book().name) {
        Role::Source => &ledger.order.from,
        Role::Receiver => &ledger.order.into,
    };
    *location == Location::Pool
}

fn public_text(kind: &str, errno: Option<u16>) -> String {
    match errno {
        Some(errno) => format!("{kind}: {}; {WITHHELD}", std::io::Error::from_raw_os_error(errno.into())),
        None => format!("{kind}; {WITHHELD}"),
    }
}

fn change(fleet: &Fleet, ledger: &Ledger, change: impl FnOnce(&mut Details)) {
    let book = &mut *fleet.orders.book_mut();
    let all = &mut book.own.details;
    let details = all.entry(ledger.id).or_default();
    // A restored cluster may have used the ID twice.
    if details.author != ledger.author {
        *details = Details { author: ledger.author.clone(), ..Details::default() };
    }
    change(details);
    if all.len() > OWN_MAX {
        // A release in force may be much older than the orders that have ended since.
        let others = all.keys().copied().filter(|id| *id != ledger.id);
        let oldest = others.min_by_key(|id| (book.releases.release(*id).is_some(), *id));
        all.retain(|id, _| Some(*id) != oldest);
    }
}

/// The private texts about one participant's part, as far as this node may know them and does.
pub(crate) fn known(fleet: &Fleet, id: OrderId, name: &str) -> Option<Details> {
    let book = fleet.orders.book();
    let details = if name == book.name {
        book.own.details.get(&id)?
    } else {
        &book.inquiries.get(&id)?.get(name)?.details
    };
    Some(details.clone())
}

/// An end with the private texts that this node knows. The result is only for display.
pub(crate) fn restored(fleet: &Fleet, id: OrderId, name: &str, end: &End) -> End {
    let mut end = end.clone();
    let Some(details) = known(fleet, id, name) else { return end };
    let report = &mut end.report;
    if report.has_hook_failed && report.hook_output.is_none() {
        report.hook_output = details.hook_output;
    }
    if details.error.is_some() && end.error.as_deref().is_some_and(is_withheld) {
        end.error = details.error;
        if let Some(cause) = &mut report.cause {
            cause.path = details.path;
        }
    }
    for (note, private) in report.notes.iter_mut().zip(details.notes) {
        if is_withheld(note) && !private.is_empty() {
            *note = private;
        }
    }
    if let Some((difference, error)) = report.difference.as_mut().zip(details.check_error) {
        difference.text = difference.text.replace(WITHHELD, &error);
    }
    // The texts may be another member's.
    end.sanitized()
}

/// As [`restored`], for the reason why a part waits.
pub(super) fn restored_obstacle(fleet: &Fleet, id: OrderId, name: &str, published: &str) -> String {
    let private =
        if is_withheld(published) { known(fleet, id, name).and_then(|it| it.obstacle) } else { None };
    clean(private.as_deref().unwrap_or(published).as_bytes())
}

fn is_withheld(text: &str) -> bool {
    text.ends_with(WITHHELD)
}

/// Answers the member `from`. Any other member than the author learns nothing.
pub(crate) fn answer(fleet: &Fleet, local: &LocalMember, from: ReplicaId, request: &[u8]) -> Vec<u8> {
    let roster = local.roster();
    let book = fleet.orders.book();
    let details = serde_json::from_slice::<OrderId>(request).ok().and_then(|id| book.own.details.get(&id));
    let details = details.filter(|it| roster.by_replica(from).is_some_and(|caller| caller.name == it.author));
    serde_json::to_vec(details.unwrap_or(&Details::default())).unwrap_or_default()
}

/// Asks for the missing details of all orders and releases of this node.
pub async fn ask_all(fleet: &Rc<Fleet>) {
    let (ledgers, catalog) = (fleet.orders.ledgers(), fleet.orders.releases());
    let releases = catalog.groups().iter().flat_map(|group| group.record.releases());
    let mut ids =
        Vec::from_iter(releases.filter(|release| release.failure.is_some()).map(|release| release.id));
    ids.extend(ledgers.keys());
    ids.sort_unstable();
    ids.dedup();
    {
        let inquiries = &mut fleet.orders.book_mut().inquiries;
        let oldest_kept = inquiries.keys().rev().nth(ARCHIVED_MAX).copied().unwrap_or(0);
        inquiries.retain(|id, _| *id > oldest_kept || ids.binary_search(id).is_ok());
    }
    ask(fleet, &ids).await;
}

/// Asks the participants of these orders for the details that this node lacks, if it is the author. A participant that
/// does not answer delays the caller only briefly.
pub async fn ask(fleet: &Rc<Fleet>, ids: &[OrderId]) {
    let Ok(local) = fleet.cluster.member() else { return };
    let mut calls = fleet.runtime.task_set();
    for &id in ids {
        for (name, state) in due_inquiries(fleet, id) {
            calls.spawn(ask_one(Rc::clone(fleet), Rc::clone(&local), id, name, state));
        }
    }
    calls.join_all().await;
}

/// The reachable participants whose details this node lacks.
fn due_inquiries(fleet: &Fleet, id: OrderId) -> BTreeMap<String, PublicState> {
    let mut due = withholding(fleet, id);
    let book = fleet.orders.book();
    due.retain(|name, state| {
        let inquiry = book.inquiries.get(&id).and_then(|all| all.get(name));
        *name != book.name
            && inquiry.is_none_or(|it| {
                it.answered.as_ref() != Some(state) && it.retry_at <= Some(fleet.now().instant)
            })
    });
    if !due.is_empty() {
        let ages = fleet.gossip.ages();
        due.retain(|name, _| ages.get(name).is_none_or(|age| *age < SILENT_AFTER));
    }
    due
}

/// The participants that have details about an order of this node.
fn withholding(fleet: &Fleet, id: OrderId) -> BTreeMap<String, PublicState> {
    let own_name = fleet.orders.book().name.clone();
    let mut found = BTreeMap::<String, PublicState>::new();
    let catalog = fleet.orders.releases();
    // A site that moves on to another release may record no end, and a failure stays listed after its order is gone.
    if let Some((_, release)) = catalog.release(id).filter(|(group, _)| group.author == own_name) {
        let sites = release.failure.iter().flat_map(|failure| &failure.sites);
        found.extend(sites.map(|site| (site.clone(), PublicState::default())));
    }
    let Some(recorded) = fleet.orders.ledger(id).filter(|ledger| ledger.author == own_name) else {
        return found;
    };
    let current = (!recorded.state().is_final()).then(|| with_unrecorded_ends(fleet, &recorded));
    for (name, end) in &current.as_ref().unwrap_or(&recorded).ends {
        let report = &end.report;
        let mut texts =
            end.error.iter().chain(&report.notes).chain(report.difference.iter().map(|it| &it.text));
        let has_output = report.has_hook_failed && recorded.order.is_atomic();
        if has_output || texts.any(|text| is_withheld(text)) {
            found.entry(name.clone()).or_default().end = Some(end.clone());
        }
    }
    if current.is_some() {
        for (name, progress) in progress(fleet, id) {
            if progress.route_error.as_deref().is_some_and(is_withheld) {
                found.entry(name).or_default().obstacle = progress.route_error;
            }
        }
    }
    found
}

async fn ask_one(fleet: Rc<Fleet>, local: Rc<LocalMember>, id: OrderId, name: String, state: PublicState) {
    let Some(replica) = local.roster().by_name(&name).map(|member| member.replica) else { return };
    let answer = local.call_idempotent(replica, SERVICE, id.to_string().into_bytes(), TIMEOUT).await;
    // An answer that is too long or malformed is worth no quick retry, like one of a member without the service.
    let details = answer.and_then(|bytes| {
        let details =
            if bytes.len() <= ANSWER_BYTES_MAX { serde_json::from_slice(&bytes).ok() } else { None };
        details.ok_or(CallError::NoService)
    });
    let mut book = fleet.orders.book_mut();
    let inquiry = book.inquiries.entry(id).or_default().entry(name).or_default();
    match details {
        Ok(details) => (inquiry.details, inquiry.answered, inquiry.retry_at) = (details, Some(state), None),
        // The member is still starting, or runs 0.6.0 and has published its texts.
        Err(CallError::NoService) => {
            inquiry.retry_at = Some(fleet.now().instant + UNSUPPORTED_DELAY);
        }
        Err(_) => inquiry.retry_at = Some(fleet.now().instant + RETRY_DELAY),
    }
}

const OUTPUT_BYTES_MAX: usize = 300;
/// The number of orders whose details a participant keeps.
const OWN_MAX: usize = 64;
/// The number of ended orders whose details an author remembers. It asks again for an older one.
const ARCHIVED_MAX: usize = 16;
const ANSWER_BYTES_MAX: usize = 32 * 1024;
const TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(3);
const UNSUPPORTED_DELAY: Duration = Duration::from_secs(30);
