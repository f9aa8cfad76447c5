//! The path table's dials, backoff, failover and reports.
use std::collections::BTreeMap;
use std::net::IpAddr;

use dwcp_abi::ipc::{PathFault, PathState};
use dwcp_abi::wire::PathLabel;
use dwcp_engine::paths::{
    Arrival, Ending, FailedDials, LaneCounters, LaneDecision, LaneWatch, PathOutput, PathTable, PeerPlan,
    Requester, Route, RouteFault, Ticket, Uplink, Usage,
};
use dwcp_engine::{PathId, PeerId, Time};

const MS: Time = 1_000_000;
const PEER: PeerId = PeerId(0);
const LABEL: Option<PathLabel> = Some(PathLabel { number: 0, is_standby: false, limit_bytes_per_s: 0 });

/// A table with one peer, whose paths are numbered from 1.
struct Node {
    table: PathTable,
    now: Time,
    outputs: Vec<PathOutput>,
}

fn direct(host: u8) -> Route {
    Route::Direct { address: format!("10.0.0.{host}:9000"), uplink: None }
}

fn standby(host: u8) -> Route {
    Route::Direct { address: format!("10.0.0.{host}:9000"), uplink: Some(lte()) }
}

fn lte() -> Uplink {
    Uplink {
        name: "lte".into(),
        interface: Some("wwan0".into()),
        source: None,
        is_standby: true,
        limit_bytes_per_s: 0,
    }
}

fn plan(routes: &[Route]) -> PeerPlan {
    PeerPlan { identity: Some([1; 32]), routes: routes.to_vec(), lanes_max: 256, ..PeerPlan::default() }
}

const fn path(number: u32) -> PathId {
    PathId { peer: PEER, number }
}

impl Node {
    fn new(routes: &[Route]) -> Self {
        let mut node = Self { table: PathTable::default(), now: 1000 * MS, outputs: Vec::new() };
        node.configure(routes);
        node
    }

    fn configure(&mut self, routes: &[Route]) {
        self.table.configure(self.now, BTreeMap::from([(PEER, plan(routes))]));
    }

    /// The new dials, as the number of the path and the number of lanes.
    fn dials(&mut self) -> Vec<(u32, u16)> {
        self.outputs = std::iter::from_fn(|| self.table.poll_output()).collect();
        let dial = |output: &PathOutput| {
            if let PathOutput::Dial { path, lanes, .. } = output { Some((path.number, *lanes)) } else { None }
        };
        self.outputs.iter().filter_map(dial).collect()
    }

    fn want(&mut self, usage: Usage, lanes: u16) -> Vec<(u32, u16)> {
        let requester = if usage == Usage::Jobs { Requester::Engine(0) } else { Requester::Owner };
        self.table.want(self.now, PEER, usage, requester, lanes);
        self.dials()
    }

    fn wait(&mut self, ms: u64) -> Vec<(u32, u16)> {
        self.now += ms * MS;
        self.table.handle_time(self.now);
        self.dials()
    }

    fn succeed(&mut self, number: u32, usage: Usage) -> Ticket {
        self.table.handle_dialled(self.now, path(number), usage, IpAddr::from([10, 0, 0, 1]), LABEL).unwrap()
    }

    fn fail(&mut self, number: u32, lanes: u16) -> Vec<(u32, u16)> {
        let failed = FailedDials {
            path: path(number),
            usage: Usage::Jobs,
            lanes,
            fault: PathFault::Unreachable,
            text: number.to_string(),
        };
        self.table.handle_failed(self.now, failed);
        self.dials()
    }

    fn accept(&mut self, number: u32, host: u8) -> Option<Ticket> {
        self.accept_on(None, number, host)
    }

    fn accept_on(&mut self, uplink: Option<Uplink>, number: u32, host: u8) -> Option<Ticket> {
        let arrival = Arrival {
            label: Some(PathLabel { number, ..PathLabel::default() }),
            instance: 1,
            remote: [10, 0, 0, host].into(),
            uplink,
            follows_routing_table: true,
        };
        self.table.handle_accepted(self.now, PEER, Usage::Jobs, &arrival)
    }

    /// Lets time pass, during which the data of `dead` is not acknowledged and `pinged` exchange small packets.
    fn starve(&mut self, dead: &[Ticket], pinged: &[Ticket], ms: u64) -> Vec<(u32, u16)> {
        let mut watches = [LaneWatch::default(), LaneWatch::default()];
        let mut dials = Vec::new();
        for step in 1..=ms / 100 {
            let waiting = watches[0]
                .observe(self.now, LaneCounters { unacked_bytes: 50_000, ..LaneCounters::default() });
            let answered = watches[1].observe(
                self.now,
                LaneCounters { acked_bytes: 60 * step, received_bytes: 60 * step, ..LaneCounters::default() },
            );
            dead.iter().for_each(|&lane| self.table.handle_observation(self.now, lane, &waiting));
            pinged.iter().for_each(|&lane| self.table.handle_observation(self.now, lane, &answered));
            dials.extend(self.wait(100));
        }
        dials
    }

    /// Lets time pass, during which `lane` delivers data all the time.
    fn stream(&mut self, lane: Ticket, ms: u64) {
        let mut watch = LaneWatch::default();
        for step in 1..=ms / 100 {
            let counters = LaneCounters { acked_bytes: 50_000 * step, ..LaneCounters::default() };
            self.table.handle_observation(self.now, lane, &watch.observe(self.now, counters));
            assert_eq!(self.wait(100), []);
        }
    }

    fn decisions<const N: usize>(&self, lanes: [Ticket; N]) -> [LaneDecision; N] {
        lanes.map(|lane| self.table.decision(self.now, lane))
    }

    fn state(&self, number: usize) -> (PathState, PathFault) {
        let summary = &self.table.summaries(self.now, PEER)[number - 1];
        (summary.state, summary.fault)
    }
}

#[test]
fn missing_lanes_are_dialled_once_and_failures_back_off() {
    let mut node = Node::new(&[direct(1)]);
    assert_eq!(node.want(Usage::Jobs, 4), [(1, 4)]);
    assert_eq!(node.want(Usage::Jobs, 6), [(1, 2)]);
    (0..6).for_each(|_| assert_eq!(node.fail(1, 1), []));
    for delay_ms in [250, 500, 1000, 2000, 4000, 8000, 8000] {
        assert_eq!(node.wait(delay_ms - 1), []);
        assert_eq!(node.wait(1), [(1, 1)], "{delay_ms} ms");
        node.fail(1, 1);
    }
    node.wait(8000);
    let lane = node.succeed(1, Usage::Jobs);
    assert_eq!(node.dials(), [(1, 5)]);
    node.table.handle_lane_down(node.now, lane, Ending::Lost);
    assert_eq!(node.wait(100), [(1, 1)]);
}

#[test]
fn a_peer_at_its_lane_limit_is_retried_with_backoff() {
    let mut node = Node::new(&[direct(1)]);
    node.want(Usage::Jobs, 2);
    node.succeed(1, Usage::Jobs);
    for delay_ms in [250, 500, 1000] {
        let lane = node.succeed(1, Usage::Jobs);
        node.table.handle_lane_down(node.now, lane, Ending::Refused);
        assert_eq!(node.wait(delay_ms - 1), []);
        assert_eq!(node.wait(1), [(1, 1)]);
    }
}

#[test]
fn a_new_address_waits_for_nothing_and_keeps_accepted_lanes() {
    let mut node = Node::new(&[direct(1)]);
    node.want(Usage::Jobs, 16);
    let lanes = [node.succeed(1, Usage::Jobs), node.accept(0, 1).unwrap()];
    node.configure(&[direct(2)]);
    assert_eq!(node.dials(), [(2, 16)]);
    assert_eq!(node.outputs[0], PathOutput::CancelDials { path: path(1) });
    assert_eq!(node.decisions(lanes), [LaneDecision::Removed, LaneDecision::Use]);
    assert_eq!(node.table.handle_dialled(node.now, path(1), Usage::Jobs, [10, 0, 0, 1].into(), LABEL), None);
}

#[test]
fn jobs_and_links_use_all_active_paths_and_tunnels_one() {
    let node = || Node::new(&[direct(1), direct(2), standby(3)]);
    assert_eq!(node().want(Usage::Jobs, 16), [(1, 16), (2, 16)]);
    assert_eq!(node().want(Usage::Link(7), 16), [(1, 8), (2, 8)]);
    assert_eq!(node().want(Usage::Tunnels, 2), [(1, 2)]);
}

#[test]
fn a_standby_path_takes_over_and_gives_way_again() {
    for usage in [Usage::Jobs, Usage::Tunnels, Usage::Link(7)] {
        let mut node = Node::new(&[direct(1), standby(2)]);
        node.want(usage, 1);
        let first = node.succeed(1, usage);
        assert_eq!(node.wait(3_600_000), []);
        node.stream(first, 2000);
        assert_eq!(node.starve(&[first], &[], 600), [(2, 1)], "{usage:?}");
        let second = node.succeed(2, usage);
        node.wait(100);
        assert_eq!(node.decisions([first, second]), [LaneDecision::Failed, LaneDecision::Use]);
        assert_eq!(node.state(1), (PathState::Down, PathFault::Silent));
        assert_eq!(node.wait(1000), [(1, 1)]);
        let third = node.succeed(1, usage);
        assert_eq!(node.decisions([second, third]), [LaneDecision::Replaced, LaneDecision::Use]);
    }
}

#[test]
fn a_quiet_lane_may_wait_in_a_full_buffer_without_waking_the_standby_path() {
    let mut node = Node::new(&[direct(1), standby(2)]);
    node.want(Usage::Jobs, 1);
    let lane = node.succeed(1, Usage::Jobs);
    assert_eq!(node.starve(&[lane], &[], 2900), []);
    // One round of data says little about the new RTT.
    node.stream(lane, 200);
    assert_eq!(node.starve(&[lane], &[], 2900), []);
    node.stream(lane, 200);
    assert_eq!(node.starve(&[lane], &[], 3200), [(2, 1)]);
}

#[test]
fn a_standby_path_is_dialled_if_the_main_one_is_silent_but_not_if_it_is_slow() {
    let mut node = Node::new(&[direct(1), standby(2)]);
    assert_eq!(node.want(Usage::Jobs, 1), [(1, 1)]);
    for silence_ms in [3900, 6900, 6900] {
        assert_eq!(node.wait(silence_ms), []);
        node.table.handle_dial_progress(node.now, path(1), 1000 * MS);
    }
    assert_eq!(node.wait(7000), [(2, 1)]);
    let lane = node.succeed(2, Usage::Jobs);
    assert_eq!(node.decisions([lane]), [LaneDecision::Use]);
}

#[test]
fn a_standby_path_of_the_peer_gets_no_lane_by_answering_first() {
    let mut node = Node::new(&[direct(1), direct(2)]);
    assert_eq!(node.want(Usage::Jobs, 2), [(1, 2), (2, 2)]);
    let answer = |node: &mut Node| {
        let label = Some(PathLabel { number: 2, is_standby: true, limit_bytes_per_s: 0 });
        node.table.handle_dialled(node.now, path(2), Usage::Jobs, [10, 0, 0, 2].into(), label)
    };
    assert_eq!(answer(&mut node), None);
    assert_eq!(node.wait(3900), []);
    assert_eq!(node.wait(100), [(2, 2)]);
    assert!(answer(&mut node).is_some());
}

#[test]
fn after_an_outage_of_the_peer_the_main_path_is_tried_before_the_standby_path_is_used() {
    let mut node = Node::new(&[direct(1), standby(2)]);
    node.want(Usage::Jobs, 1);
    node.fail(1, 1);
    node.fail(2, 1);
    assert_eq!(node.wait(250), [(1, 1), (2, 1)]);
    assert_eq!(node.table.handle_dialled(node.now, path(2), Usage::Jobs, [10, 0, 0, 2].into(), LABEL), None);
    assert_eq!(node.dials(), [(1, 1)]);
    assert_eq!(node.fail(1, 1), [(2, 1)]);
    node.succeed(2, Usage::Jobs);
}

#[test]
fn a_path_is_down_for_as_long_as_its_route_is_wrong() {
    let routes = [direct(1), standby(2)];
    let mut node = Node::new(&routes);
    let fault = RouteFault { route: standby(2), kind: PathFault::NoRoute, text: "no rule".into() };
    let faulty = PeerPlan { faults: vec![fault], ..plan(&routes) };
    assert!(node.table.replan(node.now, PEER, faulty.clone()));
    assert!(!node.table.replan(node.now, PEER, faulty));
    assert_eq!(node.state(2), (PathState::Down, PathFault::NoRoute));
    assert!(node.table.replan(node.now, PEER, plan(&routes)));
    assert_eq!(node.state(2), (PathState::Standby, PathFault::None));
}

#[test]
fn an_accepted_lane_has_the_uplink_that_it_uses_and_ends_if_that_changes() {
    let mut node = Node::new(&[direct(1)]);
    let lanes = [None, Some(lte())].map(|uplink| node.accept_on(uplink, 0, 1).unwrap());
    assert_eq!(lanes.map(|lane| node.table.uplink(lane.path)), [None, Some(&lte())]);
    assert_eq!(node.decisions(lanes), [LaneDecision::Use, LaneDecision::Hold]);
    node.table.handle_rerouted(node.now, lanes[0]);
    assert_eq!(node.decisions(lanes), [LaneDecision::Failed, LaneDecision::Use]);
}

#[test]
fn no_lane_is_given_up_while_all_paths_are_silent() {
    let mut node = Node::new(&[direct(1), direct(2)]);
    node.want(Usage::Jobs, 1);
    let lanes = [1, 2].map(|number| node.succeed(number, Usage::Jobs));
    node.starve(&lanes, &[], 10_000);
    assert_eq!(node.decisions(lanes), [LaneDecision::Use; 2]);
}

#[test]
fn a_path_that_passes_only_small_packets_is_named_even_after_a_handshake() {
    let mut node = Node::new(&[direct(1), direct(2)]);
    node.want(Usage::Jobs, 2);
    let [bulk, idle, other] = [1, 1, 2].map(|number| node.succeed(number, Usage::Jobs));
    node.starve(&[bulk], &[idle, other], 2200);
    assert_eq!(node.decisions([idle, other]), [LaneDecision::Failed, LaneDecision::Use]);
    node.succeed(1, Usage::Jobs);
    assert_eq!(node.state(1), (PathState::Active, PathFault::SmallPackets));
}

#[test]
fn a_flapping_path_is_named_and_rests_longer_each_time() {
    let mut node = Node::new(&[direct(1), direct(2)]);
    node.want(Usage::Jobs, 1);
    let other = node.succeed(2, Usage::Jobs);
    for rest_ms in [1000, 2000, 4000, 8000] {
        let lane = node.succeed(1, Usage::Jobs);
        // Unlike a path with a small MTU, this one delivers data while it is up.
        let delivered = LaneCounters { acked_bytes: 50_000, ..LaneCounters::default() };
        node.table.handle_observation(node.now, lane, &LaneWatch::default().observe(node.now, delivered));
        node.starve(&[lane], &[other], 600);
        assert_eq!(node.wait(rest_ms - 200), []);
        assert_eq!(node.wait(200), [(1, 1)]);
    }
    node.succeed(1, Usage::Jobs);
    assert_eq!(node.state(1), (PathState::Active, PathFault::Flapping));
    node.wait(60_000);
    assert_eq!(node.state(1), (PathState::Active, PathFault::None));
}

#[test]
fn relays_replace_a_direct_path_and_each_other_until_it_is_back() {
    let mut node = Node::new(&[direct(1), Route::Relay("a".into()), Route::Relay("b".into())]);
    assert_eq!(node.want(Usage::Jobs, 1), [(1, 1)]);
    assert_eq!(node.wait(2000), [(2, 1)]);
    let lane = node.succeed(2, Usage::Jobs);
    node.table.handle_lane_down(node.now, lane, Ending::Lost);
    assert_eq!(node.wait(100), [(3, 1)]);
    let relayed = node.succeed(3, Usage::Jobs);
    assert_eq!(node.table.relayed_peers(), 1);
    node.succeed(1, Usage::Jobs);
    assert_eq!(node.decisions([relayed]), [LaneDecision::Replaced]);
}

#[test]
fn a_peer_is_unreachable_only_once_all_paths_have_failed() {
    let mut node = Node::new(&[direct(1), Route::Relay("a".into())]);
    node.want(Usage::Jobs, 1);
    assert_eq!(node.fail(1, 1), [(2, 1)]);
    assert_eq!(node.outputs.len(), 1);
    node.fail(2, 1);
    assert!(matches!(&node.outputs[..], [PathOutput::NoLane { texts, .. }] if *texts == ["1", "2"]));
}

#[test]
fn a_peer_without_labels_gets_one_path() {
    let mut node = Node::new(&[direct(1), direct(2)]);
    node.want(Usage::Jobs, 1);
    let lanes = [2, 1].map(|number| {
        node.table.handle_dialled(node.now, path(number), Usage::Jobs, [10, 0, 0, 1].into(), None).unwrap()
    });
    assert_eq!(node.decisions(lanes), [LaneDecision::Replaced, LaneDecision::Use]);
    assert_eq!(node.want(Usage::Jobs, 4), [(1, 3)]);
}

#[test]
fn accepted_lanes_join_the_path_of_their_link_and_cannot_add_many() {
    let mut node = Node::new(&[direct(1)]);
    assert_eq!(node.accept(0, 99).unwrap().path, path(1), "the only link, behind a NAT");
    let mut node = Node::new(&[direct(1), direct(2)]);
    let paths = [(7, 2), (8, 1), (9, 1), (7, 99)]
        .map(|(number, host)| node.accept(number, host).unwrap().path.number);
    assert_eq!(paths, [2, 1, 3, 2]);
    assert_eq!((10..1000).filter_map(|number| node.accept(number, 3)).count(), 19);
}

#[test]
fn a_check_probes_a_standby_path_only_every_five_minutes() {
    let mut node = Node::new(&[direct(1), standby(2)]);
    for (wait_ms, expected) in [(0, 2), (299_000, 1), (1000, 2)] {
        node.wait(wait_ms);
        node.table.check(node.now, PEER);
        let dials = node.dials();
        assert_eq!(dials.len(), expected);
        for (number, _) in dials {
            let probe = node.succeed(number, Usage::Probe);
            node.table.handle_lane_down(node.now, probe, Ending::Closed);
        }
    }
}

#[test]
fn signalling_fails_over_to_standby_but_never_to_a_relay() {
    let mut node = Node::new(&[direct(1), standby(1), Route::Relay("hub".into())]);
    assert_eq!(node.want(Usage::Signalling, 1), [(1, 1)]);
    assert_eq!(node.wait(4000), [(2, 1)]);
    assert_eq!(node.wait(2500), []);
    assert!(node.table.is_open_or_dialling(PEER, Usage::Signalling));
}

#[test]
fn an_answer_takes_the_uplink_of_its_request_until_a_probe_finds_a_better_one() {
    let mut node = Node::new(&[direct(1), standby(1)]);
    node.want(Usage::Tunnels, 1);
    let earlier = node.succeed(1, Usage::Tunnels);
    node.want(Usage::Tunnels, 0);
    node.table.handle_lane_down(node.now, earlier, Ending::Closed);
    node.wait(60_000);
    let Route::Direct { uplink, .. } = standby(1) else { unreachable!() };
    let choose = |node: &mut Node| node.table.choose_direct(node.now, PEER, uplink.as_ref()).unwrap().0;
    assert_eq!(choose(&mut node), path(2));
    let lane =
        node.table.handle_answered(node.now, path(2), Usage::Jobs, [10, 0, 0, 1].into(), LABEL).unwrap();
    assert_eq!(node.decisions([lane]), [LaneDecision::Use], "the earlier success proves nothing");
    assert_eq!(node.wait(100), [(1, 1)]);
    node.succeed(1, Usage::Probe);
    assert_eq!(node.decisions([lane]), [LaneDecision::Replaced]);
    assert_eq!(choose(&mut node), path(1));
}

#[test]
fn the_paths_to_one_uplink_of_the_peer_share_its_limit() {
    let mut node = Node::new(&[direct(1), direct(2), direct(3)]);
    node.want(Usage::Jobs, 1);
    let label = Some(PathLabel { limit_bytes_per_s: 1000, ..PathLabel::default() });
    for (number, host) in [(1, 1), (2, 1), (3, 2)] {
        node.table.handle_dialled(node.now, path(number), Usage::Jobs, [10, 0, 0, host].into(), label);
    }
    let limits = [1, 2, 3].map(|number| node.table.limit_at_peer(path(number)));
    assert_eq!(limits, [Some((path(1), 1000)), Some((path(1), 1000)), Some((path(3), 1000))]);
}
