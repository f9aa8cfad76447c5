//! Follows the roster, so that members become data peers and a leaver's lanes close.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::{ClusterError, LocalMember, Roster};

use crate::cluster::ClusterHandle;
use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::mesh::{Member, Membership, Roles};

/// The facts that the members publish by gossip. Members are identified by name.
#[derive(PartialEq)]
struct Published {
    relays: BTreeSet<String>,
    further_addresses: BTreeMap<String, Vec<String>>,
}

/// Tracks the roster until the process exits.
pub(crate) async fn run(handle: Arc<ClusterHandle>) {
    let mut members = handle.cluster.watch_member();
    loop {
        members.mark_unchanged();
        match handle.cluster.member() {
            Ok(local) => follow(&handle, local).await,
            Err(ClusterError::NotMember) => apply(&handle, Membership::default()).await,
            // The member cannot start, so the stored membership stays in effect.
            Err(_) => {}
        }
        // The app owns the sender, so the channel stays open.
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Returns when the member stops.
async fn follow(handle: &Arc<ClusterHandle>, local: Arc<LocalMember>) {
    let (mut rosters, fingerprint) = (local.watch_roster(), local.fingerprint());
    drop(local);
    let started = Instant::now();
    let mut applied: Option<(Arc<Roster>, Published)> = None;
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        publish_relay(handle);
        publish_addresses(handle);
        let published = Published {
            relays: relays(handle, started),
            further_addresses: further_addresses(handle, started),
        };
        let is_applied =
            applied.as_ref().is_some_and(|last| Arc::ptr_eq(&last.0, &roster) && last.1 == published);
        // After a restart, the roster may be older than the stored membership until the member has caught up.
        if roster.is_caught_up && !is_applied {
            apply(handle, membership(&roster, fingerprint, &published)).await;
            warn_of_unusable_relay(handle, &published.relays);
            applied = Some((roster, published));
        }
        // Facts change without notice, so they are polled.
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, rosters.changed()).await {
            return;
        }
    }
}

fn publish_relay(handle: &ClusterHandle) {
    let config = &handle.node.settings().config;
    if config.fleet.relay.bits_per_s == 0 || !config.enabled {
        handle.gossip.retract(RELAY_TOPIC);
    } else if let Err(error) = handle.gossip.publish(RELAY_TOPIC, &true) {
        tracing::debug!(component = "fleet", %error, "cannot announce this relay");
    }
}

/// The configuration cannot refuse `fleet.relay` on a node that dials out because its join has fallen back to that.
fn warn_of_unusable_relay(handle: &ClusterHandle, relays: &BTreeSet<String>) {
    if handle.node.mesh().local().is_some_and(|local| local.roles.dials_out && relays.contains(&local.name)) {
        tracing::warn!(component = "fleet", "fleet.relay has no effect, because this node only dials out");
    }
}

/// The names of the members that offer to relay.
fn relays(handle: &ClusterHandle, started: Instant) -> BTreeSet<String> {
    let facts = handle.gossip.facts::<bool>(RELAY_TOPIC).into_iter();
    let mut relays: BTreeSet<String> = facts.filter(|fact| fact.value).map(|fact| fact.member).collect();
    // Gossip is not stored, so the stored relays stay in use until the facts have had time to arrive.
    if started.elapsed() < GOSSIP_DELAY {
        let mesh = handle.node.mesh();
        let stored = mesh.membership().members.iter().filter(|member| member.roles.offers_relay);
        relays.extend(stored.map(|member| member.name.clone()));
    }
    relays
}

fn publish_addresses(handle: &ClusterHandle) {
    let addresses = &handle.node.settings().config.fleet.data_addresses.0;
    // Once there is a fact, an empty list replaces it, so that the other members do not keep the stored addresses.
    if (!addresses.is_empty() || handle.gossip.publishes(ADDRESSES_TOPIC))
        && let Err(error) = handle.gossip.publish(ADDRESSES_TOPIC, addresses)
    {
        tracing::debug!(component = "fleet", %error, "cannot publish fleet.data_addresses");
    }
}

/// The further data addresses of each member. Gossip is not stored, and it stops if the link to a member's first
/// address fails. The stored addresses therefore stay in use until the member is known to publish none.
fn further_addresses(handle: &ClusterHandle, started: Instant) -> BTreeMap<String, Vec<String>> {
    let ages = handle.gossip.ages();
    // A member that was never seen also has a low age at first.
    let has_settled = started.elapsed() >= GOSSIP_DELAY + SILENT_AFTER;
    let is_current =
        |member: &Member| has_settled && ages.get(&member.name).is_some_and(|age| *age < SILENT_AFTER);
    let mesh = handle.node.mesh();
    let stored = mesh.membership().members.iter().filter(|member| !is_current(member));
    let mut addresses: BTreeMap<_, _> =
        stored.map(|member| (member.name.clone(), member.further_addresses.clone())).collect();
    addresses.extend(handle.gossip.facts(ADDRESSES_TOPIC).into_iter().map(|fact| (fact.member, fact.value)));
    addresses.retain(|_, addresses| !addresses.is_empty());
    addresses
}

async fn apply(handle: &Arc<ClusterHandle>, membership: Membership) {
    if membership != *handle.node.mesh().membership() {
        let handle = Arc::clone(handle);
        // The task fails only by a panic, which is logged.
        drop(tokio::task::spawn_blocking(move || handle.node.apply_membership(membership)).await);
    }
}

fn membership(roster: &Roster, local: [u8; 32], published: &Published) -> Membership {
    // A node that has been removed shares no lanes with its former cluster.
    if roster.by_fingerprint(&local).is_none() {
        return Membership::default();
    }
    let members = roster.members.iter().map(|member| Member {
        name: member.name.clone(),
        fingerprint: member.fingerprint,
        site: member.site.clone(),
        region: member.region.clone(),
        labels: member.labels.clone(),
        data_address: member.data_address.clone(),
        further_addresses: published.further_addresses.get(&member.name).cloned().unwrap_or_default(),
        roles: Roles::of(member, published.relays.contains(&member.name)),
    });
    Membership { local, members: members.collect() }
}

/// The topic of the fact with which a member offers to relay.
const RELAY_TOPIC: &str = "relay";
const ADDRESSES_TOPIC: &str = "addresses";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const GOSSIP_DELAY: Duration = Duration::from_secs(5);
