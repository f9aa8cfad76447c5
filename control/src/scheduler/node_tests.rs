//! Tests of the scheduler's rounds on a node that shares its links with the jobs of peers.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_abi::wire::{Consent, Promise, RateGrant, Urgency};
use dwcp_api::{Counts, DeadlineState};
use dwcp_config::Config;
use dwcp_scheduler::steering::CAP_MIN_BYTES_PER_S;
use dwcp_scheduler::{Deadline, Priority};

use super::links::Links;
use super::tests::{Fixed, at, job};
use super::*;
use crate::jobs::{Outgoing, Outlook};
use crate::peers::usage::{PathUsage, PeerUsage};

/// A node whose links carry 1 MB/s.
#[derive(Default)]
struct Fixture {
    planner: Planner,
    config: Config,
    usage: PathUsage,
    sends: Vec<Outgoing>,
    traffic: Traffic,
    now_s: u64,
    /// The last cap and consent of each job of a peer.
    answers: BTreeMap<u64, (u64, Consent)>,
}

impl Fixture {
    fn round(&mut self, outlooks: Vec<(u64, Outlook)>) -> Decisions {
        let links = Links {
            config: &self.config,
            now: at(self.now_s),
            orders: OrderLoad::default(),
            site: &SiteLoad::default(),
            usage: Arc::new(self.usage.clone()),
            forecast: &|_, _| None,
        };
        let decisions = self.planner.share(&self.sends, &self.traffic, &links, outlooks, &mut Fixed(1.0));
        for (_, lease) in &decisions.incoming_leases {
            self.answers.insert(lease.serial, (lease.share.bytes_per_s, lease.consent));
        }
        self.now_s += 1;
        decisions
    }

    /// Runs for `seconds`, in which the peers' jobs share the downlink within their grants. Returns the bytes of each.
    fn receive(&mut self, seconds: u64) -> Vec<u64> {
        let mut totals = vec![0; self.traffic.peer_jobs.len()];
        for _ in 0..seconds {
            self.round(Vec::new());
            let cap = |job: &PeerJob| self.answers.get(&job.serial).map_or(0, |answer| answer.0);
            let caps: Vec<u64> = self.traffic.peer_jobs.iter().map(cap).collect();
            let uncapped = caps.iter().filter(|cap| **cap == 0).count() as u64;
            let rest = 1_000_000_u64.saturating_sub(caps.iter().sum()) / uncapped.max(1);
            for ((job, cap), total) in self.traffic.peer_jobs.iter_mut().zip(caps).zip(&mut totals) {
                let bytes = if cap == 0 { rest } else { cap };
                job.counts.bytes_wire += bytes;
                *total += bytes;
                if let Some(urgency) = &mut job.urgency {
                    urgency.bytes_left = urgency.bytes_left.saturating_sub(bytes);
                    urgency.due_in_ms = urgency.due_in_ms.saturating_sub(1000);
                }
            }
        }
        totals
    }
}

fn peer_send(serial: u64, megabytes: u64, due_in_s: u64, promise: Promise) -> PeerJob {
    let urgency =
        Urgency { weight: 4, due_in_ms: 1000 * due_in_s, bytes_left: megabytes * 1_000_000, promise };
    PeerJob {
        serial,
        peer_job: 1,
        peer: format!("site{serial}"),
        is_fetch: false,
        counts: Counts::default(),
        urgency: Some(urgency),
    }
}

#[test]
fn a_receiver_serves_the_earliest_deadline_from_its_first_round() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = vec![peer_send(1, 10, 40, Promise::None), peer_send(2, 10, 13, Promise::None)];
    node.round(Vec::new());
    assert_eq!([node.answers[&1].0, node.answers[&2].0], [CAP_MIN_BYTES_PER_S, 0]);
}

#[test]
fn the_senders_behind_an_uplink_share_its_limit() {
    let yaml = "transport: {uplinks: [{interface: wan0, bandwidth_limit: 800kbps}]}";
    let mut node = Fixture { config: dwcp_config::parse(yaml, "f.yaml").unwrap(), ..Fixture::default() };
    for serial in 1..=3 {
        let usage = PeerUsage { bypasses_uplinks: serial == 3, ..PeerUsage::default() };
        node.usage.peers.insert(format!("site{serial}"), usage);
        node.traffic.peer_jobs.push(peer_send(serial, 100, 0, Promise::None));
    }
    assert_eq!(node.receive(10), [500_000, 500_000, 9_000_000]);
}

#[test]
fn a_receiver_deducts_the_bytes_that_have_arrived_since_a_statement() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = vec![peer_send(1, 10, 40, Promise::Wanted)];
    node.round(Vec::new());
    for (received_bytes, bytes_left) in [(3_000_000, 7e6), (11_000_000, 1.0)] {
        node.traffic.peer_jobs[0].counts.bytes_wire = received_bytes;
        let promised = node.round(Vec::new()).promised_incoming;
        assert!((promised[0].bytes_left - bytes_left).abs() < 0.5, "{promised:?}");
    }
}

#[test]
fn a_promised_order_holds_back_a_peers_send_and_a_peers_fetch() {
    let mut node = Fixture::default();
    let load = Some(PartLoad { bytes_left: 10e6, moved_bytes: 0 });
    let deadline = Some(Deadline { due_in_s: 13.0, is_promised: true });
    node.traffic.parts = vec![OrderPart {
        key: [1; 16],
        order: 1,
        leaves_site: true,
        priority: Priority::Low,
        deadline,
        sending: load,
        receiving: load,
    }];
    let old_fetch = PeerJob { is_fetch: true, urgency: None, ..peer_send(2, 0, 0, Promise::None) };
    let old_send = PeerJob { urgency: None, ..peer_send(3, 0, 0, Promise::None) };
    node.traffic.peer_jobs = vec![peer_send(1, 100, 0, Promise::None), old_fetch, old_send];
    assert_eq!(node.round(Vec::new()).part_leases, []);
    assert!(node.answers.keys().eq(&[1, 2]), "{:?}", node.answers);
    assert!(node.answers.values().all(|(cap, _)| (1..100_000).contains(cap)), "{:?}", node.answers);
}

#[test]
fn a_receiver_consents_only_to_promises_that_fit_together() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = [(1, 30), (2, 33), (3, 90)]
        .map(|(serial, due_in_s)| peer_send(serial, 20, due_in_s, Promise::Wanted))
        .into();
    let mut consents_after = |seconds| {
        node.receive(seconds);
        node.answers.values().map(|answer| answer.1).collect::<Vec<_>>()
    };
    assert_eq!(consents_after(1), [Consent::Given, Consent::Undecided, Consent::Undecided]);
    assert_eq!(consents_after(8), [Consent::Given, Consent::Refused, Consent::Given]);
}

#[test]
fn a_receiver_does_not_consent_to_a_promise_that_would_displace_an_earlier_deadline() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = vec![peer_send(1, 20, 25, Promise::None), peer_send(2, 20, 33, Promise::Wanted)];
    node.receive(9);
    assert_eq!(node.answers[&2].1, Consent::Refused);
}

#[test]
fn a_receiver_does_not_consent_to_a_promise_that_needs_nearly_all_of_its_downlink() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs =
        vec![peer_send(1, 50, 70, Promise::None), peer_send(2, 41, 100, Promise::Wanted)];
    node.receive(9);
    assert_eq!(node.answers[&2].1, Consent::Refused);
}

#[test]
fn a_promise_keeps_its_consent_in_its_next_attempt() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = vec![peer_send(2, 20, 34, Promise::Wanted)];
    node.receive(1);
    let again = PeerJob { serial: 3, ..peer_send(2, 20, 33, Promise::Wanted) };
    node.traffic.peer_jobs = vec![peer_send(1, 20, 25, Promise::None), again];
    node.receive(9);
    assert_eq!(node.answers[&3].1, Consent::Given);
}

#[test]
fn the_backlog_of_a_job_follows_the_schedule_or_waits_for_the_peer() {
    let mut node = Fixture { sends: vec![job(1, 30.0, 100), job(2, 20.0, 50)], ..Fixture::default() };
    for _ in 0..10 {
        node.sends[1].bytes_sent += 1_000_000;
        node.round(Vec::new());
    }
    let backlogs = node.round(Vec::new()).backlogs;
    assert_eq!([1, 2].map(|id| (backlogs[&id] / 1e6).round()), [50.0, 20.0]);
    node.traffic.grants.insert(2, RateGrant { bytes_per_s: CAP_MIN_BYTES_PER_S, consent: Consent::Given });
    assert!(node.round(Vec::new()).backlogs[&2].is_infinite());
}

#[test]
fn a_peer_that_always_claims_urgency_gets_half_of_the_link_in_the_long_run() {
    let mut node = Fixture::default();
    node.traffic.peer_jobs = vec![peer_send(1, 0, 0, Promise::None), peer_send(2, 1 << 30, 0, Promise::None)];
    let mut share_in = |minutes: u64| {
        let mut bytes = 0;
        for _ in 0..minutes {
            node.traffic.peer_jobs[0].urgency = peer_send(1, 90, 100, Promise::None).urgency;
            bytes += node.receive(60)[0];
        }
        bytes as f64 / (minutes * 60_000_000) as f64
    };
    assert!(share_in(90) > 0.75);
    assert!(share_in(10) < 0.6);
}

#[test]
fn a_sender_obeys_its_grant_and_promises_only_with_consent() {
    let mut node = Fixture { sends: vec![job(1, 10.0, 100)], ..Fixture::default() };
    let feasible =
        Outlook { state: DeadlineState::Feasible, is_size_known: true, earliest_ms: None, reason: None };
    let first = node.round(vec![(1, feasible.clone())]);
    assert_eq!(first.outlooks, []);
    assert_eq!(first.statements[0].urgency.promise, Promise::Wanted);
    for (consent, state) in
        [(Consent::Refused, DeadlineState::AtRisk), (Consent::Given, DeadlineState::Feasible)]
    {
        node.traffic.grants.insert(1, RateGrant { bytes_per_s: 50_000, consent });
        let decisions = node.round(vec![(1, feasible.clone())]);
        assert_eq!(decisions.outlooks[0].1.state, state);
        assert_eq!(decisions.shares[0].1.cap, Some(50_000.0));
    }
}
