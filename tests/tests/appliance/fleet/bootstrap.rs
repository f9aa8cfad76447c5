//! Nodes that form their cluster from seeds and a shared owner key, as the pods of the StatefulSet do.
use std::fs;

use dwcp_testkit::{Fleet, Node, address};
use nix::sys::signal::Signal;
use serde_json::json;

#[test]
fn a_node_is_alive_but_not_ready_until_it_has_joined() {
    let pods = Pods::new(2);
    let paris = &pods.fleet[0];
    let lyon = &pods.fleet[1];
    let unreachable = lyon.run(&format!("--timeout 1s cluster bootstrap {KEY} {}", pods.addresses[0]));
    assert_eq!(unreachable.code, 4, "{unreachable:?}");
    pods.start(1, 1);
    assert_not_ready(lyon, "no seed is reachable");

    // With another seed in its list, the first one looks for an existing cluster before it creates one.
    pods.start(0, 2);
    paris.until("it waits", || paris.log().contains("no other seed answers"));

    lyon.kill();
    pods.start(0, 1);
    paris.wait_until_ready();
    write_key(lyon, "8");
    pods.start(1, 1);
    assert_not_ready(lyon, "is not a member of a cluster with this owner key");

    // A restarted control gets the key from the supervisor, which has read the file once.
    paris.kill();
    write_key(lyon, "7");
    pods.start(1, 1);
    assert_not_ready(lyon, "no seed is reachable");
    fs::remove_file(lyon.home.join("owner.key")).unwrap();
    lyon.signal("dwcp-control", Signal::SIGKILL);
    pods.start(0, 1);
    lyon.wait_until_ready();
    // One seed would not be enough voters.
    wait_for_voters(lyon, &["lyon", "paris"]);

    // A member is ready without a quorum.
    paris.kill();
    lyon.kill();
    pods.start(0, 1);
    paris.wait_until_ready();
}

#[test]
fn the_seeds_vote_in_any_order_of_joining_and_scaling_keeps_the_quorum() {
    let pods = Pods::new(4);
    let paris = &pods.fleet[0];
    let lima = &pods.fleet[3];
    // Unlike the server, the command creates the cluster without a wait.
    paris.ok(&format!("cluster bootstrap {KEY} {}", pods.addresses[..3].join(" ")));
    pods.start(3, 3);
    lima.wait_until_ready();
    wait_for_voters(lima, &["paris"]);
    pods.start(2, 3);
    pods.start(1, 3);
    pods.fleet.iter().for_each(Node::wait_until_ready);
    wait_for_voters(paris, &SEEDS);

    // After scaling down, the disruption budget allows one more pod to stop.
    lima.ok("cluster leave");
    assert_not_ready(lima, "has left its cluster");
    lima.kill();
    pods.fleet[1].kill();
    paris.ok("cluster set replicas 3");

    // A pod that is added again finds its old volume.
    pods.start(3, 3);
    lima.wait_until_ready();
    wait_for_voters(lima, &SEEDS);
    paris.ok(&format!("cluster remove lima {KEY}"));
    assert_not_ready(lima, "was removed from its cluster");
}

#[test]
fn a_rolling_update_moves_the_votes_to_the_seeds() {
    let pods = Pods::with_non_voting_seed();
    for index in [3, 2] {
        pods.start(index, 3);
        pods.fleet[index].wait_until_ready();
    }
    for node in pods.fleet.iter() {
        wait_for_voters(node, &SEEDS);
    }
    pods.fleet[3].kill();
    pods.fleet[1].kill();
    pods.fleet[0].ok("cluster set replicas 3");
}

#[test]
fn a_seed_that_lost_its_volume_names_the_cause_and_votes_again() {
    let pods = Pods::with_non_voting_seed();
    let paris = &pods.fleet[0];
    let lyon = &pods.fleet[1];
    paris.kill();
    fs::remove_dir_all(paris.home.join("state")).unwrap();
    pods.start(0, 3);
    // The last seed answers only that it is a non-voter.
    assert_not_ready(paris, "another member has this name");

    // The cluster still has three voters after the removal, so it would not give a new node a vote by default.
    lyon.ok(&format!("cluster promote tokyo {KEY}"));
    lyon.ok(&format!("cluster remove paris {KEY}"));
    paris.wait_until_ready();
    wait_for_voters(paris, &["lima", "lyon", "paris", "tokyo"]);
}

#[test]
fn commands_name_what_a_node_without_a_cluster_lacks() {
    let fleet = Fleet::start(1, |_| json!({}));
    let node = &fleet[0];
    write_key(node, "7");
    let bootstrap = node.run(&format!("cluster bootstrap {KEY} {}", address()));
    assert!(bootstrap.code == 78 && bootstrap.stderr.contains("consensus.address"), "{bootstrap:?}");
    let join = node.run(&format!("cluster join --address {}", address()));
    assert!(join.code == 1 && join.stderr.contains("cannot admit the node at"), "{join:?}");
}

/// Nodes that have the same owner key.
struct Pods {
    fleet: Fleet,
    addresses: Vec<String>,
}

impl Pods {
    /// Starts the nodes without `--bootstrap`.
    fn new(count: usize) -> Self {
        let addresses: Vec<String> = (0..count).map(|_| address()).collect();
        let fleet = Fleet::start(
            count,
            |index| json!({"consensus": {"listen": addresses[index], "address": addresses[index]}}),
        );
        fleet.iter().for_each(|node| write_key(node, "7"));
        Self { fleet, addresses }
    }

    /// A cluster as release 0.4.0 can form it: the first three nodes to join vote, and the third seed joins last.
    fn with_non_voting_seed() -> Self {
        let pods = Self::new(4);
        pods.fleet[0].ok(&format!("cluster init {KEY}"));
        for index in [3, 1, 2] {
            pods.fleet[index].ok(&format!("cluster join {KEY} --peer {}", pods.addresses[0]));
        }
        wait_for_voters(&pods.fleet[0], &["lima", "lyon", "paris"]);
        pods
    }

    /// Restarts a node, with the first `seed_count` nodes as its seeds.
    fn start(&self, index: usize, seed_count: usize) {
        let node = &self.fleet[index];
        let mut server = node.server();
        server.args(["--bootstrap", &self.addresses[..seed_count].join(","), KEY]).current_dir(&node.home);
        node.launch(&mut server).unwrap();
    }
}

fn write_key(node: &Node, digit: &str) {
    fs::write(node.home.join("owner.key"), digit.repeat(64)).unwrap();
}

/// Checks that the node gives `cause` wherever an operator looks, and that only its readiness probe fails.
fn assert_not_ready(node: &Node, cause: &str) {
    node.until(&format!("/ready says: {cause}"), || {
        node.request("GET", "/ready", None)
            .is_some_and(|(status, body)| status == 503 && body.contains(cause))
    });
    // A late worker on a busy machine takes precedence in these two for a moment.
    node.until("/health gives the cause", || node.text("/health").is_some_and(|body| body.contains(cause)));
    node.until("the status gives the cause", || {
        let status = node.run("status");
        status.code == 1 && status.stdout.contains(cause)
    });
    assert!(node.is_ok("/live") && node.is_ok("/metrics"));
    node.ok("wait started");
}

/// Waits until `node` lists exactly these voters, which are sorted by name.
fn wait_for_voters(node: &Node, expected: &[&str]) {
    node.until(&format!("the voters are {expected:?}"), || {
        let list = node.get("/api/v1/dwcp/cluster/members")?;
        let voters = list["members"].as_array()?.iter().filter(|member| member["votes"] == true);
        let mut names: Vec<&str> = voters.filter_map(|voter| voter["name"].as_str()).collect();
        names.sort_unstable();
        (names == expected).then_some(())
    });
}

const KEY: &str = "--owner-key=owner.key";
/// The names of the first three nodes, sorted.
const SEEDS: [&str; 3] = ["lyon", "paris", "tokyo"];
