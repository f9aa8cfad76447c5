//! Counts the bytes of excerpts and gossip that a hub sends for a rollback, in rounds of one second. The encodings are the real
//! ones, but the sequence of writes is scripted. `DWCP_SIMULATED_MEMBERS` sets the size of the larger cluster.
use dwcp_abi::wire::CLUSTER_FRAME_HEADER_BYTES;
use dwcp_crdt::{NodeId, Star};
use dwcp_orchestration::order::{Change, Delivered, End, Intent, Order, PartRecord, Phase, Progress};
use dwcp_orchestration::release::{self, Release, Tree, Trees};
use serde_json::json;

use super::*;
use crate::compression::Window;

struct Simulation {
    fleet: Fleet,
    hub: Star,
    shops: Vec<Shop>,
    round: u64,
    bytes: usize,
}

struct Shop {
    id: NodeId,
    follower: Follower,
    star: Star,
    window: Window,
}

impl Simulation {
    fn new(members: usize) -> Self {
        let fleet = Fleet::new(1, members);
        let shop = |member: usize| {
            let id = NodeId(member as u64);
            let mut follower = fleet.follower(member);
            follower.request.scope = if member <= CUSTODIANS { Scope::Full } else { Scope::Partial };
            let known: Vec<_> = fleet
                .update(&mut follower)
                .members
                .keys()
                .map(|it| NodeId(it.0.saturating_sub(127).into()))
                .collect();
            let mut star = Star::new(id, 1);
            star.set_members(known.iter().map(|node| (*node, *node == HUB)).collect());
            star.subscribe(
                (member > CUSTODIANS).then(|| known.into_iter().filter(|node| *node != id).collect()),
            );
            star.set_busy(true);
            Shop { id, follower, star, window: Window::default() }
        };
        let mut hub = Star::new(HUB, 1);
        hub.set_members((0..members as u64).map(|node| (NodeId(node), node == 0)).collect());
        hub.set_wall_clock(START_MS);
        Self { shops: (1..members).map(shop).collect(), fleet, hub, round: 0, bytes: 0 }
    }

    /// Every shop reports new progress in each round until it has finished, and an equal share finishes in each.
    fn roll_back(&mut self, id: u64) {
        let release = |id: u64| -> Release {
            let tree = Delivered { digest: digest(id), root: Some(digest(!id)) };
            let release =
                json!({"id": id, "precedence": id, "order": order(id, 0), "tree": tree, "has_arrived": true});
            serde_json::from_value(release).unwrap()
        };
        let history = (id - 10..id).rev().map(release).collect();
        let record = release::Record {
            last_order: id,
            stable: Some(release(id)),
            history,
            ..release::Record::new(PATH.into(), "all")
        };
        let cancellation =
            Change::new(1, dwcp_orchestration::order::Terms { intent: Intent::Cancel, ..Default::default() });
        self.fleet.write(
            0,
            "orders",
            &digest(id)[..32],
            &json!(order(id, self.shops.len()).as_recorded()).to_string(),
        );
        self.fleet.write(0, "parts", &format!("{}.terms", id - 1), &json!(cancellation).to_string());
        for round in 0..ROUNDS + 3 {
            if round < 3 {
                self.fleet.write(0, release::TABLE, &record.key(), &json!(record).to_string());
            }
            for member in (1..=self.shops.len()).filter(|member| round <= member % ROUNDS) {
                let end = (round == member % ROUNDS).then(|| self.finish(member, id));
                let bytes_done = (member as u64 * 7919 + self.round * 104_729) % 4_000_000;
                let progress = Progress {
                    phase: Phase::Running,
                    bytes_done,
                    created_ms: Some(START_MS + id),
                    end,
                    ..Progress::default()
                };
                let key = self.fleet.log.nodes[member].key();
                let progress = progress
                    .signed(id, |bytes| key.sign(&signature::Statement::application(&CLUSTER, "", bytes)));
                let fact = serde_json::to_vec(&progress).unwrap();
                self.shops[member - 1]
                    .star
                    .set_own([(format!("fact/order/{id}").as_bytes(), &fact[..])].into_iter());
            }
            self.run_round();
        }
    }

    fn finish(&mut self, member: usize, id: u64) -> End {
        let mut end = End {
            bytes: 4_000_000,
            manifest: Some(digest(!id)),
            ..End::done(START_MS + 1000 * self.round + member as u64)
        };
        end.report.digest = Some(digest(id));
        let runs = Some(Tree { order: id, digest: Some(digest(id)) });
        let mut trees =
            Trees { path: PATH.into(), runs, kept: vec![digest(id - 1), digest(id - 2)], ..Trees::default() };
        trees.handle_hook(id, &end);
        self.fleet.write(
            member,
            "parts",
            &id.to_string(),
            &json!(PartRecord { end: Some(end.clone()), ..PartRecord::default() }).to_string(),
        );
        self.fleet.write(member, release::TABLE, &trees.key(), &json!(trees).to_string());
        end
    }

    fn run_round(&mut self) {
        self.round += 1;
        let now_ns = self.round * 1_000_000_000;
        for shop in &mut self.shops {
            for (_, bytes) in shop.star.round(now_ns, &[HUB]) {
                self.hub.handle_message(now_ns, shop.id, &bytes).unwrap();
            }
        }
        self.fleet.publish();
        let changes = if self.round.is_multiple_of(3) { Changes::All } else { Changes::Urgent };
        for Shop { follower, window, .. } in &mut self.shops {
            let update = follower.subscriber.poll_update(&self.fleet.publications, follower.request, changes);
            self.bytes += update.map_or(0, |update| wire_bytes(window, update.frames().collect()));
        }
        for (to, bytes) in self.hub.round(now_ns, &Vec::from_iter(self.shops.iter().map(|shop| shop.id))) {
            let shop = &mut self.shops[to.0 as usize - 1];
            shop.star.handle_message(now_ns, HUB, &bytes).unwrap();
            self.bytes += wire_bytes(&mut shop.window, vec![(ClusterFrameKind::State, bytes)]);
        }
    }
}

fn wire_bytes(window: &mut Window, frames: Frames) -> usize {
    let bodies = frames.into_iter().map(|(kind, body)| window.compress(kind, &body).unwrap_or(body));
    let bytes: usize = bodies.map(|body| CLUSTER_FRAME_HEADER_BYTES + body.len()).sum();
    bytes + bytes.div_ceil(SEGMENT_BYTES) * HEADERS_BYTES
}

fn order(id: u64, shops: usize) -> Order {
    let receivers = Vec::from_iter((1..=shops).map(|member| format!("node-{member}")));
    let target = json!({"order": id, "root": digest(!id), "digest": digest(id), "replaces": id});
    let order = json!({"purpose": "copy", "sources": ["node-0"], "from": {"export": format!("builds/v{id}/")},
        "receivers": receivers, "into": {"export": PATH}, "delete": false, "bytes": 4_000_000, "entries": 40,
        "coded_thousandths": 1000, "created_ms": START_MS + id, "terms": {},
        "options": {"keep": {"to": "all"}, "atomic": {}, "release": {"name": format!("v{id}"), "restores": target}}});
    serde_json::from_value(order).unwrap()
}

fn digest(seed: u64) -> String {
    blake3::hash(&seed.to_le_bytes()).to_hex().to_string()
}

const HUB: NodeId = NodeId(0);
const CUSTODIANS: usize = 3;
const PATH: &str = "till/live";
const ROUNDS: usize = 10;
const START_MS: u64 = 1_800_000_000_000;
const SEGMENT_BYTES: usize = 1426;
/// Ethernet, IPv4, TCP with timestamps, and a TLS record.
const HEADERS_BYTES: usize = 88;

#[test]
fn a_rollback_costs_the_hub_about_the_same_for_each_shop_in_a_cluster_of_any_size() {
    let larger = std::env::var("DWCP_SIMULATED_MEMBERS").map_or(80, |text| text.parse().unwrap());
    let [small, large] = [20, larger].map(|members| {
        let mut simulation = Simulation::new(members);
        simulation.roll_back(11);
        simulation.bytes = 0;
        simulation.roll_back(12);
        let bytes = simulation.bytes / simulation.shops.len();
        println!("{members} members: {bytes} bytes per shop");
        bytes
    });
    assert!(large < 20_000 && 2 * large < 3 * small, "{small} {large}");
}
