//! Simulates hubs and spokes in rounds of one second. `DWCP_SIMULATED_MEMBERS` sets the size of the large cluster.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dwcp_crdt::{NodeId, Star};

use crate::number;
use crate::rng::Rng;

const SECOND_NS: u64 = 1_000_000_000;
const HUBS: usize = 3;

struct Node {
    star: Star,
    row: BTreeMap<Vec<u8>, Vec<u8>>,
    is_hub: bool,
    is_up: bool,
    /// The hub that it prefers while it is a spoke.
    hub: usize,
    /// The rows that it asks for while it is a spoke.
    subscription: Option<BTreeSet<NodeId>>,
    sent_bytes: usize,
    received_bytes: usize,
}

struct Cluster {
    nodes: Vec<Node>,
    now_ns: u64,
    rng: Rng,
    loss_percent: u64,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u64)
}

impl Cluster {
    fn new(count: usize, seed: u64) -> Self {
        let node = |index| Node {
            star: Star::new(id(index), 1),
            row: [(b"report".to_vec(), vec![index as u8; 200])].into(),
            is_hub: index < HUBS,
            is_up: true,
            hub: index,
            subscription: None,
            sent_bytes: 0,
            received_bytes: 0,
        };
        let nodes = (0..count).map(node).collect();
        let mut cluster = Self { nodes, now_ns: 100 * SECOND_NS, rng: Rng::new(seed), loss_percent: 0 };
        cluster.set_members();
        cluster
    }

    fn set_members(&mut self) {
        let members: BTreeMap<_, _> =
            self.nodes.iter().enumerate().map(|(index, it)| (id(index), it.is_hub)).collect();
        self.nodes.iter_mut().for_each(|node| node.star.set_members(members.clone()));
    }

    fn restart(&mut self, index: usize) {
        self.nodes[index].star = Star::new(id(index), self.rng.below(u64::MAX));
        self.nodes[index].is_up = true;
        self.set_members();
    }

    /// The neighbours of each node.
    fn connections(&self) -> Vec<Vec<NodeId>> {
        let up = (0..self.nodes.len()).filter(|index| self.nodes[*index].is_up);
        let (hubs, spokes): (Vec<usize>, Vec<usize>) = up.partition(|index| self.nodes[*index].is_hub);
        let mut connections = vec![Vec::new(); self.nodes.len()];
        for hub in &hubs {
            connections[*hub].extend(hubs.iter().filter(|other| *other != hub).map(|other| id(*other)));
        }
        for spoke in spokes {
            if hubs.is_empty() {
                break;
            }
            let hub = hubs[self.nodes[spoke].hub % hubs.len()];
            connections[spoke].push(id(hub));
            connections[hub].push(id(spoke));
        }
        connections
    }

    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.now_ns += SECOND_NS;
            for (from, connected) in self.connections().into_iter().enumerate() {
                let node = &mut self.nodes[from];
                node.star.subscribe(if node.is_hub { None } else { node.subscription.clone() });
                node.star.set_own(node.row.iter().map(|(key, value)| (&key[..], &value[..])));
                let messages = node.star.round(self.now_ns, &connected);
                self.deliver(messages.into_iter().map(|(to, bytes)| (id(from), to, bytes)).collect());
            }
        }
    }

    /// Delivers messages, given with their senders and recipients, and the replies to them.
    fn deliver(&mut self, mut queue: VecDeque<(NodeId, NodeId, Vec<u8>)>) {
        while let Some((from, to, bytes)) = queue.pop_front() {
            self.nodes[from.0 as usize].sent_bytes += bytes.len();
            if self.rng.below(100) >= self.loss_percent {
                let node = &mut self.nodes[to.0 as usize];
                node.received_bytes += bytes.len();
                node.star.handle_message(self.now_ns, from, &bytes).unwrap();
                queue.extend(
                    node.star.reply(self.now_ns, from).into_iter().map(|(_, bytes)| (to, from, bytes)),
                );
            }
        }
    }

    /// Every running node has the rows that it asks for, and knows that the stopped ones are silent.
    fn assert_converged(&self, context: &str) {
        for (at, reader) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_up) {
            let is_wanted =
                |of| reader.is_hub || reader.subscription.as_ref().is_none_or(|it| it.contains(&id(of)));
            for (of, writer) in self.nodes.iter().enumerate().filter(|(of, _)| is_wanted(*of)) {
                let is_live = reader.star.heard_ns(id(of), self.now_ns) == Some(self.now_ns);
                assert_eq!(is_live, writer.is_up, "{context}: liveness of {of} at {at}");
                let row = writer.row.iter().map(|(key, value)| (&key[..], &value[..]));
                assert!(
                    !writer.is_up
                        || reader.star.entries(id(of)).filter(|(key, _)| key != b"subscription").eq(row),
                    "{context}: row of {of} at {at}"
                );
            }
        }
    }

    /// The most bytes that a spoke sends and receives in one round.
    fn measure(&mut self) -> (usize, usize) {
        self.nodes.iter_mut().for_each(|node| (node.sent_bytes, node.received_bytes) = (0, 0));
        self.run(1);
        let most = |bytes: fn(&Node) -> usize| self.nodes[HUBS..].iter().map(bytes).max().unwrap();
        (most(|node| node.sent_bytes), most(|node| node.received_bytes))
    }
}

#[test]
fn the_traffic_of_an_idle_spoke_does_not_depend_on_the_size_of_the_cluster() {
    let count = number("DWCP_SIMULATED_MEMBERS", 100) as usize;
    let [mut small, mut large] = [5, count].map(|count| Cluster::new(count, 0));
    small.run(5);
    large.run(8 + count / 20);
    large.assert_converged("start");
    let idle = large.measure();
    println!("{count} members: an idle spoke sends and receives {idle:?} bytes per round");
    assert_eq!(idle, small.measure());
    assert!(idle.0 < 100 && idle.1 < 100, "{idle:?}");

    // Half of the spokes stop, and so does a hub.
    for index in (0..count).filter(|index| *index == 0 || *index >= HUBS && index % 2 == 0) {
        large.nodes[index].is_up = false;
    }
    large.run(10 + count / 20);
    large.assert_converged("after the failures");
    assert_eq!(large.measure(), idle);

    large.nodes.iter_mut().for_each(|node| drop(node.row.insert(b"progress".to_vec(), vec![1; 500])));
    large.run(1);
    assert!(large.measure().1 < 7000, "an idle spoke gets the changes of others at a limited rate");
}

#[test]
fn rows_converge_despite_losses_restarts_moves_and_new_roles() {
    let first = number("DWCP_FIRST_SEED", 0);
    for seed in first..first + number("DWCP_SEEDS", 200) {
        let mut cluster = Cluster::new(7, seed);
        cluster.loss_percent = 20;
        for _ in 0..40 {
            let index = cluster.rng.below(7) as usize;
            let key = vec![cluster.rng.below(3) as u8];
            let node = &mut cluster.nodes[index];
            match cluster.rng.below(11) {
                0 => node.is_up = false,
                1 => cluster.restart(index),
                2 => node.hub += 1,
                3 if index > 0 => {
                    node.is_hub = !node.is_hub;
                    cluster.restart(index);
                }
                4 => drop(node.row.remove(&key)),
                5 => node.subscription = None,
                6 | 7 => node.subscription = Some((0..3).map(|_| NodeId(cluster.rng.below(7))).collect()),
                _ => drop(node.row.insert(key, cluster.now_ns.to_le_bytes().into())),
            }
            cluster.run(1);
        }
        cluster.nodes[0].is_up = true;
        cluster.loss_percent = 0;
        cluster.run(12);
        cluster.assert_converged(&format!("seed {seed}"));
    }
}

#[test]
fn a_spoke_cannot_write_the_row_of_another_node() {
    let mut cluster = Cluster::new(5, 0);
    cluster.run(3);
    let mut forger = Star::new(id(4), 2);
    forger.set_members([(id(0), true), (id(4), false)].into());
    forger.set_own([(&b"report"[..], &b"forged"[..])].into_iter());
    let (_, bytes) = forger.round(0, &[id(0)]).remove(0);
    let hub = &mut cluster.nodes[0].star;
    hub.handle_message(cluster.now_ns, id(3), &bytes).unwrap();
    assert_eq!(hub.get(id(4), b"report"), Some(&[4; 200][..]));
    assert!(hub.handle_message(cluster.now_ns, id(3), &bytes[..bytes.len() - 1]).is_err());
}

#[test]
fn a_subscriber_gets_the_same_bytes_in_a_busy_cluster_of_any_size() {
    let received = |count: usize| {
        let mut cluster = Cluster::new(count, 0);
        cluster.nodes[HUBS].subscription = Some([id(0), id(4)].into());
        for round in 0..5 {
            cluster
                .nodes
                .iter_mut()
                .for_each(|node| drop(node.row.insert(b"progress".to_vec(), vec![round; 100])));
            if round == 2 {
                cluster.restart(0);
            }
            cluster.run(1);
        }
        assert!(cluster.nodes[HUBS].star.has_caught_up());
        cluster.nodes[HUBS].received_bytes
    };
    assert_eq!(received(5), received(50));
}

#[test]
fn a_hub_does_not_take_its_own_delay_for_the_silence_of_a_spoke() {
    let mut cluster = Cluster::new(4, 0);
    cluster.run(3);
    let hub = &mut cluster.nodes[0].star;
    let is_live = [10, 11, 12, 13].map(|seconds| {
        let now_ns = cluster.now_ns + seconds * SECOND_NS;
        hub.round(now_ns, &[]);
        hub.heard_ns(id(3), now_ns) == Some(now_ns)
    });
    assert_eq!(is_live, [true, true, true, false]);
}
