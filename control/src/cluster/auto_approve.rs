//! Automatic approval of other members' proposals. A cluster-wide change needs f + 1 approvals, but an operator submits
//! it on only one member. The others approve it if they can verify it themselves. Changes that they cannot verify, such
//! as settings, must be submitted by an operator on several members.
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAbout, ReplicatedCandidate, ReplicatedCommand, ReplicatedProtocol};
use dwcp_config::{Config, Mode};
use dwcp_consensus::{EpochConfig, ProtocolKind, ReplicaId};

use super::{LocalMember, View, join};
use crate::app::App;

/// Reviews open proposals until the process exits.
pub(crate) async fn run(app: Arc<App>) {
    let mut approver = Approver::new(Instant::now());
    loop {
        let Ok(running) = app.cluster.member() else {
            approver = Approver::new(Instant::now());
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let mut wishes = running.proposals.clone();
        let open = wishes.borrow_and_update().clone();
        let view = running.view();
        approver.handle_reached(Instant::now(), &view, running.me, &running.reached());
        for wish in open.iter().filter(|wish| !wish.members.contains(&running.me)) {
            let Ok(command) = ReplicatedCommand::decode(&wish.command) else { continue };
            if approver.approves(&command, &app.settings().config, &view) {
                approve(&running, &command).await;
            }
        }
        // Wake up for a new proposal, or periodically because some conditions depend on time. A stopped replica closes
        // the channel, which is not a change.
        let changed = async {
            if wishes.changed().await.is_err() {
                pending::<()>().await;
            }
        };
        drop(tokio::time::timeout(POLL_INTERVAL, changed).await);
    }
}

async fn approve(running: &LocalMember, command: &ReplicatedCommand<'_>) {
    let what = match command {
        ReplicatedCommand::Admit(_) => "admit a node",
        ReplicatedCommand::Remove(_) => "remove a member",
        ReplicatedCommand::Protocol(_) => "change the protocol",
        ReplicatedCommand::Put(_) | ReplicatedCommand::Delete(_) => "change a cluster-wide setting",
        ReplicatedCommand::Pass(_) | ReplicatedCommand::Named(_) => return,
    };
    match running.submit(command, None).await {
        Ok(_) => tracing::info!(component = "acp", what, "approved another member's proposal"),
        Err(error) => tracing::warn!(component = "acp", what, %error, "cannot submit approval"),
    }
}

/// The observations on which approvals are based.
#[derive(Debug)]
struct Approver {
    now: Instant,
    /// When each unreachable member was first seen to be unreachable.
    unreachable_since: BTreeMap<ReplicaId, Instant>,
    /// When a protocol change was last approved.
    changed: Option<Instant>,
}

impl Approver {
    fn new(now: Instant) -> Self {
        Self { now, unreachable_since: BTreeMap::new(), changed: None }
    }

    fn handle_reached(&mut self, now: Instant, view: &View, me: ReplicaId, reached: &[ReplicaId]) {
        self.now = now;
        let members = view.plan.iter().flat_map(|plan| &plan.members).map(|member| member.replica);
        let before = std::mem::take(&mut self.unreachable_since);
        let unreachable_since = members.filter(|member| *member != me && !reached.contains(member));
        self.unreachable_since =
            unreachable_since.map(|member| (member, before.get(&member).copied().unwrap_or(now))).collect();
    }

    fn approves(&mut self, command: &ReplicatedCommand<'_>, config: &Config, view: &View) -> bool {
        // Datacenter mode assumes crash faults only, as `consensus.adaptive_mode` does.
        if config.mode == Mode::Datacenter {
            return true;
        }
        match command {
            ReplicatedCommand::Admit(candidate) => self.may_admit(candidate, config, view),
            ReplicatedCommand::Remove(replica) => {
                let member = ReplicaId(*replica);
                let is_dispensable = || keeps_fault_tolerance_without(view, member).unwrap_or(false);
                view.suspects.contains(replica)
                    || (self.is_unreachable(member, REMOVABLE_AFTER) && is_dispensable())
            }
            ReplicatedCommand::Protocol(wanted) => self.may_change_to(*wanted, config),
            ReplicatedCommand::Put(_)
            | ReplicatedCommand::Delete(_)
            | ReplicatedCommand::Pass(_)
            | ReplicatedCommand::Named(_) => false,
        }
    }

    fn is_unreachable(&self, member: ReplicaId, duration: Duration) -> bool {
        self.unreachable_since.get(&member).is_some_and(|since| self.now - *since >= duration)
    }

    /// Whether the candidate is a configured peer, or an unreachable member that rejoins after losing its records. The
    /// state machine verified the request's signature before it became a proposal.
    fn may_admit(&self, request: &ReplicatedCandidate<'_>, config: &Config, view: &View) -> bool {
        let Ok(about) = ClusterAbout::decode(request.node.about) else { return false };
        let is_peer = config.peers.iter().any(|peer| peer.identity.0 == about.fingerprint);
        let mut members = view.plan.iter().flat_map(|plan| &plan.members);
        let member = members.find(|member| {
            ClusterAbout::decode(&member.about).is_ok_and(|known| known.fingerprint == about.fingerprint)
        });
        let may_join = member.map_or(is_peer, |member| self.is_unreachable(member.replica, Duration::ZERO));
        may_join && join::is_fresh(request)
    }

    /// Approves only protocols that tolerate Byzantine faults, and limits the rate of changes because each costs an
    /// epoch.
    fn may_change_to(&mut self, wanted: ReplicatedProtocol, config: &Config) -> bool {
        let consensus = &config.consensus;
        let is_tolerant = match ProtocolKind::ALL.into_iter().find(|kind| *kind as u8 == wanted.protocol) {
            Some(ProtocolKind::Pbft | ProtocolKind::Bullshark | ProtocolKind::ProBft) => true,
            Some(ProtocolKind::TPbft) => {
                wanted.seats >= consensus.committee_size
                    && wanted.positions >= u64::from(consensus.epoch_positions)
            }
            Some(ProtocolKind::Raft) | None => false,
        };
        let is_too_soon = self.changed.is_some_and(|changed| self.now - changed < CHANGE_INTERVAL);
        let approves = is_tolerant && !is_too_soon;
        if approves {
            self.changed = Some(self.now);
        }
        approves
    }
}

/// Whether the cluster tolerates as many Byzantine members without `gone`. Otherwise a Byzantine member could wait for
/// another to go down, remove it, and then decide alone.
fn keeps_fault_tolerance_without(view: &View, gone: ReplicaId) -> Option<bool> {
    let plan = view.plan.as_ref()?;
    let rest = plan.members.iter().filter(|member| member.replica != gone).cloned().collect();
    let rest = EpochConfig::new(plan.epoch, plan.protocol, rest, plan.rotation)?;
    Some(rest.voters()?.faulty_max() >= plan.voters()?.faulty_max())
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A member may be removed after being unreachable for this long.
const REMOVABLE_AFTER: Duration = Duration::from_secs(300);
/// A member that misses 256 epochs must rejoin. This interval keeps a Byzantine member from forcing that overnight.
const CHANGE_INTERVAL: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::join::{About, Candidate, shown};
    use dwcp_consensus::{EpochConfig, Member};
    use dwcp_sys::identity::{Fingerprint, Identity};

    fn view(fingerprints: &[Fingerprint]) -> View {
        let member = |(number, fingerprint): (usize, &Fingerprint)| {
            let (name, address) = (format!("node-{number}"), "127.0.0.1:1".into());
            let about = About { name, address, region: String::new() }.encoded(*fingerprint).unwrap();
            Member { replica: ReplicaId(number as u16), keys: Default::default(), about: about.into() }
        };
        let members = fingerprints.iter().enumerate().map(member).collect();
        View { plan: EpochConfig::new(0, ProtocolKind::Pbft, members, None), ..View::default() }
    }

    fn protocol(kind: ProtocolKind, positions: u64, seats: u16) -> ReplicatedCommand<'static> {
        ReplicatedCommand::Protocol(ReplicatedProtocol { protocol: kind as u8, positions, seats })
    }

    #[test]
    fn unverifiable_proposals_are_not_approved() {
        let (config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        let view = view(&[0, 1, 2, 3].map(|byte| Fingerprint([byte; 32])));
        let reached = [1, 2, 3].map(ReplicaId);
        approver.handle_reached(now, &view, ReplicaId(0), &reached);
        for command in [
            ReplicatedCommand::Remove(2),
            protocol(ProtocolKind::Raft, 0, 0),
            // With one seat, its holder would decide alone.
            protocol(ProtocolKind::TPbft, 1000, 1),
            protocol(ProtocolKind::TPbft, 1, 10),
            ReplicatedCommand::Delete(b"config/mode"),
        ] {
            assert!(!approver.approves(&command, &config, &view), "{command:?}");
            let datacenter = Config { mode: Mode::Datacenter, ..Config::default() };
            assert!(approver.approves(&command, &datacenter, &view), "{command:?}");
        }
        assert!(approver.approves(&protocol(ProtocolKind::Bullshark, 0, 0), &config, &view));
        assert!(
            !approver.approves(&protocol(ProtocolKind::Pbft, 0, 0), &config, &view),
            "too soon after the last change"
        );
    }

    #[test]
    fn removal_of_unreachable_or_byzantine_member_is_approved() {
        let (config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        let mut view = view(&[0, 1].map(|byte| Fingerprint([byte; 32])));
        approver.handle_reached(now, &view, ReplicaId(0), &[]);
        assert!(!approver.approves(&ReplicatedCommand::Remove(1), &config, &view), "it may be restarting");
        approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[]);
        assert!(approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
        approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[ReplicaId(1)]);
        assert!(!approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
        view.suspects.insert(1);
        assert!(approver.approves(&ReplicatedCommand::Remove(1), &config, &view));
    }

    #[test]
    fn removal_must_not_lower_fault_tolerance() {
        let (config, now) = (Config::default(), Instant::now());
        for (members, expected) in [(4, false), (5, true), (7, false)] {
            let mut approver = Approver::new(now);
            let fingerprints: Vec<_> = (0..members).map(|byte| Fingerprint([byte; 32])).collect();
            let view = view(&fingerprints);
            approver.handle_reached(now, &view, ReplicaId(0), &[]);
            approver.handle_reached(now + REMOVABLE_AFTER, &view, ReplicaId(0), &[]);
            assert_eq!(
                approver.approves(&ReplicatedCommand::Remove(1), &config, &view),
                expected,
                "{members}"
            );
        }
    }

    #[test]
    fn peers_are_admitted_and_members_that_lost_their_records() {
        let node = Identity::generate().unwrap();
        let about = About { name: "new".into(), address: "127.0.0.1:1".into(), region: String::new() };
        let request = Candidate::new(&node, about.encoded(node.fingerprint()).unwrap()).unwrap();
        let join = request.join([0; 16]);
        let command = ReplicatedCommand::Admit(shown(&join, node.certificate_der()));
        let strangers = view(&[Fingerprint([0; 32]), Fingerprint([1; 32])]);
        let (mut config, now) = (Config::default(), Instant::now());
        let mut approver = Approver::new(now);
        assert!(!approver.approves(&command, &config, &strangers));
        let identity = dwcp_config::Identity(node.fingerprint().0);
        config.peers.push(dwcp_config::Peer { identity, ..Default::default() });
        assert!(approver.approves(&command, &config, &strangers));

        let members = view(&[Fingerprint([0; 32]), node.fingerprint()]);
        approver.handle_reached(now, &members, ReplicaId(0), &[ReplicaId(1)]);
        assert!(!approver.approves(&command, &config, &members), "it is still connected with its old keys");
        approver.handle_reached(now, &members, ReplicaId(0), &[]);
        assert!(approver.approves(&command, &Config::default(), &members));
    }
}
