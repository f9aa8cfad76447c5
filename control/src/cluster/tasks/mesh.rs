//! Follows the roster, so that members become data peers and a leaver's lanes close.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::{ClusterError, LocalMember, Roster};

use crate::app::App;
use crate::cluster::mesh::{Member, Membership, Roles};

/// Tracks the roster until the process exits.
pub(crate) async fn run(app: Arc<App>) {
    let mut members = app.cluster.watch_member();
    loop {
        members.mark_unchanged();
        match app.cluster.member() {
            Ok(local) => follow(&app, local).await,
            Err(ClusterError::NotMember) => apply(&app, Membership::default()).await,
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
async fn follow(app: &Arc<App>, local: Arc<LocalMember>) {
    let (mut rosters, fingerprint) = (local.watch_roster(), local.fingerprint());
    drop(local);
    let started = Instant::now();
    let mut applied: Option<(Arc<Roster>, BTreeSet<String>)> = None;
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        publish_relay(app);
        let relays = relays(app, started);
        let is_applied =
            applied.as_ref().is_some_and(|last| Arc::ptr_eq(&last.0, &roster) && last.1 == relays);
        // After a restart, the roster may be older than the stored membership until the member has caught up.
        if roster.is_caught_up && !is_applied {
            apply(app, membership(&roster, fingerprint, &relays)).await;
            warn_of_unusable_relay(app, &relays);
            applied = Some((roster, relays));
        }
        // Facts change without notice, so they are polled.
        if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, rosters.changed()).await {
            return;
        }
    }
}

fn publish_relay(app: &App) {
    let config = &app.settings().config;
    if config.fleet.relay.bits_per_s == 0 || !config.enabled {
        app.gossip.retract(RELAY_TOPIC);
    } else if let Err(error) = app.gossip.publish(RELAY_TOPIC, &true) {
        tracing::debug!(component = "fleet", %error, "cannot announce this relay");
    }
}

/// The configuration cannot refuse `fleet.relay` on a node that dials out because its join has fallen back to that.
fn warn_of_unusable_relay(app: &App, relays: &BTreeSet<String>) {
    if app.mesh().local().is_some_and(|local| local.roles.dials_out && relays.contains(&local.name)) {
        tracing::warn!(component = "fleet", "fleet.relay has no effect, because this node only dials out");
    }
}

/// The names of the members that offer to relay.
fn relays(app: &App, started: Instant) -> BTreeSet<String> {
    let facts = app.gossip.facts::<bool>(RELAY_TOPIC).into_iter();
    let mut relays: BTreeSet<String> = facts.filter(|fact| fact.value).map(|fact| fact.member).collect();
    // Gossip is not stored, so the stored relays stay in use until the facts have had time to arrive.
    if started.elapsed() < GOSSIP_DELAY {
        let mesh = app.mesh();
        let stored = mesh.membership().members.iter().filter(|member| member.roles.offers_relay);
        relays.extend(stored.map(|member| member.name.clone()));
    }
    relays
}

async fn apply(app: &Arc<App>, membership: Membership) {
    if membership != *app.mesh().membership() {
        let app = Arc::clone(app);
        // The task fails only by a panic, which is logged.
        drop(tokio::task::spawn_blocking(move || app.apply_membership(membership)).await);
    }
}

fn membership(roster: &Roster, local: [u8; 32], relays: &BTreeSet<String>) -> Membership {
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
        roles: Roles::of(member, relays.contains(&member.name)),
    });
    Membership { local, members: members.collect() }
}

/// The topic of the fact with which a member offers to relay.
const RELAY_TOPIC: &str = "relay";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const GOSSIP_DELAY: Duration = Duration::from_secs(5);
