//! Writes changes of the roster to this node's audit log. They decide who can access its exports, but the request that
//! causes one is audited only on the member that received it.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_api::paths;
use dwcp_cluster::{LocalMember, Roster, owner_key_text};
use dwcp_config::Identity;

use crate::auth::api_keys::AuditRecord;
use crate::cluster::ClusterHandle;

/// Follows the roster until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut member = handle.cluster.watch_member();
    loop {
        let local = member.borrow_and_update().clone();
        if let Some(local) = local {
            follow(&handle, &local).await;
        }
        if member.changed().await.is_err() {
            return;
        }
    }
}

/// Returns when the member stops. Changes that it replays after a start are skipped, because they may be old.
async fn follow(handle: &ClusterHandle, local: &LocalMember) {
    let mut rosters = local.watch_roster();
    let mut before = Arc::clone(&rosters.borrow_and_update());
    while rosters.changed().await.is_ok() {
        let after = Arc::clone(&rosters.borrow_and_update());
        if before.is_caught_up && after.is_caught_up {
            changes(&before, &after).iter().for_each(|change| note(handle, change));
        }
        before = after;
    }
}

fn changes(before: &Roster, after: &Roster) -> Vec<String> {
    let mut changes = Vec::new();
    if after.owner_key != before.owner_key
        && let Some(key) = after.owner_key
    {
        changes.push(format!("owner key: {}", owner_key_text(&key)));
    }
    if after.is_restricted && !before.is_restricted {
        changes.push("membership restricted: admissions and removals need the owner key".to_owned());
    }
    // A change between a partial and a full roster says nothing about the members that only one of them has.
    let is_comparable = before.is_partial == after.is_partial;
    let (added, removed) =
        if after.is_partial { ("now known", "no longer known") } else { ("admitted", "removed") };
    let earlier: BTreeMap<_, _> = before.members.iter().map(|member| (&member.fingerprint, member)).collect();
    let later: BTreeSet<_> = after.members.iter().map(|member| &member.fingerprint).collect();
    for member in before.members.iter().filter(|member| is_comparable && !later.contains(&member.fingerprint))
    {
        changes.push(format!("member {removed}: {} ({})", member.name, Identity(member.fingerprint)));
    }
    for member in &after.members {
        let event = match earlier.get(&member.fingerprint) {
            Some(known) if known.signing_key != member.signing_key => "readmitted",
            Some(known) if !known.is_voter() && member.is_voter() => "promoted",
            Some(known) if known.is_voter() && !member.is_voter() => "demoted",
            Some(known) if known.attributes() != member.attributes() => "changed",
            None if is_comparable => added,
            Some(_) | None => continue,
        };
        changes.push(format!(
            "member {event}: {} ({}) {}",
            member.name,
            Identity(member.fingerprint),
            member.attributes()
        ));
    }
    changes
}

/// Records a change of the membership that no request to this node has caused.
pub(super) fn note(handle: &ClusterHandle, detail: &str) {
    tracing::info!(component = "audit", who = WHO, detail, "roster changed");
    let record = AuditRecord {
        number: 0,
        at_ms: handle.node.now().unix_ms,
        who: WHO.into(),
        role: String::new(),
        method: "PATCH".into(),
        path: paths::CLUSTER_ROSTER.into(),
        status: 200,
        request_id: String::new(),
        detail: detail.chars().take(DETAIL_CHARS_MAX).collect(),
    };
    handle.node.audit(record);
}

const WHO: &str = "cluster";
const DETAIL_CHARS_MAX: usize = 500;
