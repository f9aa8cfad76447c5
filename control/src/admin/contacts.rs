//! Records this node's contacts in a large cluster, so that partial excerpts include the members that its exports, tunnels,
//! transfers, watches and deadlines need. A voter records the relays and the rendezvous members, which every member needs.
//!
//! The same task requests the full excerpt while a single order needs it.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{
    CONTACTS_MAX, LocalMember, Readers, RecordWrite, Roster, WRITE_OPERATIONS_MAX, WriteError,
};
use dwcp_config::{MemberSelector, is_selector_word};
use dwcp_orchestration::order::Ledger;

use crate::cluster::ClusterHandle;
use crate::mesh::Mesh;
use crate::util::ticks;
use crate::watches::WatchesHandle;

/// Runs until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>, watches: Arc<WatchesHandle>) {
    loop {
        ticks::until_next(TICK).await;
        let Ok(local) = handle.cluster.member() else { continue };
        let mesh = handle.node.mesh();
        let result = if local.is_voter() {
            record_intermediaries(&local, &mesh).await
        } else {
            let is_needed =
                watches.fleet.core.summary().ledgers.values().any(|it| needs_everyone(it, &local.roster()));
            let _guard = is_needed.then(|| local.request_full_excerpt());
            let mut required = required(&mesh, &peers_in_use(&watches).await);
            required.extend(
                own_site(&mesh).filter(|_| watches.transfers.scheduler.scheduler.status().has_sent_deadline),
            );
            record(&local, required).await
        };
        if let Err(error) = result {
            tracing::debug!(component = "fleet", %error, "cannot record this node's contacts");
        }
    }
}

/// Makes this node and the member `name` known to each other. Returns whether they were not yet.
pub(crate) async fn introduce(local: &LocalMember, name: &str) -> Result<bool, WriteError> {
    let records = local.records();
    let recorded = records.contacts(&local.fingerprint());
    if recorded.contains(&name) {
        return Ok(false);
    }
    let contacts: Vec<String> = std::iter::once(name).chain(recorded).map(str::to_owned).collect();
    local.write_records(RecordWrite::of_contacts(local.fingerprint(), &contacts)).await.map(|_| true)
}

/// The name of the member that the dataplane calls `peer`, unless that is a configured peer.
pub(crate) fn member_name<'a>(mesh: &Mesh, peer: &'a str) -> Option<&'a str> {
    let is_configured = mesh.configured_peers().iter().any(|configured| configured.name == peer);
    Some(peer.trim_end_matches("+member")).filter(|name| !is_configured && is_name(name))
}

/// A single order ends only once this node has seen each receiver finish or leave the cluster.
fn needs_everyone(ledger: &Ledger, roster: &Roster) -> bool {
    if ledger.order.selector().is_some() || ledger.state().is_final() {
        return false;
    }
    ledger.order.participants().count() > Readers::ACQUAINTED_MAX
        || ledger.active_receivers().any(|name| roster.by_name(name).is_none())
}

async fn record(local: &LocalMember, mut required: BTreeSet<String>) -> Result<(), WriteError> {
    let (records, roster) = local.records_and_roster();
    required.retain(|selector| {
        !roster.by_name(selector).is_some_and(|it| it.is_voter() || it.replica == local.me)
    });
    let recorded = records.contacts(&local.fingerprint());
    let contacts = with_recent(&required, &recorded);
    if contacts == recorded {
        return Ok(());
    }
    // Without the record, a partial excerpt would drop peers that this node has now.
    let _guard = (!roster.is_partial).then(|| local.request_full_excerpt());
    if roster.is_large() && roster.is_caught_up {
        local.write_records(RecordWrite::of_contacts(local.fingerprint(), &contacts)).await?;
    }
    Ok(())
}

/// The required selectors and the latest other names, the newest first. The next transfer to one of those needs no voter.
fn with_recent(required: &BTreeSet<String>, recorded: &[&str]) -> Vec<String> {
    if required.len() + RECENT_MAX >= CONTACTS_MAX {
        return std::iter::once(ALL.to_owned()).chain(required.iter().cloned()).take(CONTACTS_MAX).collect();
    }
    let recent: Vec<_> =
        recorded.iter().filter(|it| is_name(it) && !required.contains(**it)).take(RECENT_MAX).collect();
    let kept = recorded.iter().filter(|it| required.contains(**it) || recent.contains(it));
    let new = required.iter().map(String::as_str).filter(|selector| !recorded.contains(selector));
    new.chain(kept.copied()).map(str::to_owned).collect()
}

/// The selector of the members that must hear of this node's deadlines. A site with the node's own name has, as a rule,
/// no others.
fn own_site(mesh: &Mesh) -> Option<String> {
    let local = mesh.local().filter(|local| mesh.config.fleet.share_uplink && local.site != local.name)?;
    Some(format!("site={}", local.site))
}

fn required(mesh: &Mesh, peers: &[String]) -> BTreeSet<String> {
    let config = &mesh.config;
    let mut required: BTreeSet<String> =
        peers.iter().filter_map(|peer| member_name(mesh, peer)).map(str::to_owned).collect();
    // A configured peer may take its address and its route from the roster.
    required.extend(
        mesh.configured_peers().iter().filter_map(|peer| Some(mesh.member(&peer.identity.0)?.name.clone())),
    );
    let of_exports = config.exports.iter().filter_map(|export| export.members.clone());
    for selector in of_exports.chain(config.tunnels.allow.iter().filter_map(|allow| allow.members().ok())) {
        match selector {
            MemberSelector::Names(names) => {
                required.extend(names.iter().map(|name| name.trim_end_matches("+member").to_owned()))
            }
            MemberSelector::All | MemberSelector::Terms(_) => drop(required.insert(selector.to_string())),
        }
    }
    // Placement compares all pools, and a confined export must recognise the receivers that it refuses.
    if config.fleet.relay.bits_per_s > 0
        || config.exports.iter().any(|it| it.pool.is_some() || it.within.is_some())
    {
        required.insert(ALL.to_owned());
    }
    required
}

async fn peers_in_use(handle: &WatchesHandle) -> Vec<String> {
    let mut peers = handle.watches.peers().await;
    let settings = handle.node.settings();
    let state = handle.node.lock();
    peers.extend(state.jobs.active_peers().into_iter().map(str::to_owned));
    peers.extend(state.tunnels.all(&settings.config).map(|(tunnel, _)| tunnel.peer.clone()));
    peers
}

/// Also deletes the contacts of former members.
async fn record_intermediaries(local: &LocalMember, mesh: &Mesh) -> Result<(), WriteError> {
    let (records, roster) = local.records_and_roster();
    let roles = if roster.is_large() { mesh.membership().roles() } else { Vec::new() };
    let needs_rendezvous = roles.iter().any(|member| member.dials_out);
    let intermediaries = roles.iter().filter(|it| it.is_relay || it.is_rendezvous && needs_rendezvous);
    let members = intermediaries.filter_map(|it| roster.by_fingerprint(&it.fingerprint));
    let names: Vec<String> = members.filter(|it| !it.is_voter()).map(|it| it.name.clone()).collect();
    let mut write = RecordWrite::of_contacts(local.fingerprint(), &names);
    let orphans = records.orphaned_contacts(&roster);
    if roster.is_caught_up && (names != records.contacts(&local.fingerprint()) || !orphans.is_empty()) {
        write.deletes.extend(orphans.into_iter().take(WRITE_OPERATIONS_MAX - 1));
        local.write_records(write).await?;
    }
    Ok(())
}

fn is_name(selector: &str) -> bool {
    selector != ALL && is_selector_word(selector)
}

const ALL: &str = "all";
const RECENT_MAX: usize = 8;
const TICK: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_names_stay_after_their_use_but_other_selectors_do_not() {
        let required = ["role=office".into(), "old".into()].into();
        let contacts =
            with_recent(&required, &Vec::from_iter("all a b c d role=shop e f g h i old".split(' ')));
        assert_eq!(contacts.join(" "), "role=office a b c d e f g h old");
        assert_eq!(with_recent(&required, &Vec::from_iter(contacts.iter().map(String::as_str))), contacts);
    }
}
