//! Clusters of real controls over TLS: init, join, consensus, recovery from `kill -9`, protocol changes and leaving.
//! Each control listens on its own loopback address.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use dwcp_testkit::{TIMEOUT, until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support;
use crate::support::nodes::{GROUP, MEMBERS, Node, cluster};

#[test]
fn standalone_node_reports_no_cluster_and_rejects_bad_joins() {
    let node = Node::new(1);
    let (status, problem) = node.request("GET", MEMBERS, &Value::Null);
    assert_eq!(status, 404, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("dwcp cluster init"), "{problem}");
    let (status, problem) =
        node.request("POST", MEMBERS, &json!({ "peer": "127.0.0.1:1", "token": "dwcp1-00" }));
    assert_eq!(status, 400, "{problem}");
    let token = format!("dwcp1-{}", "0".repeat(96));
    let (status, problem) = node.request("POST", MEMBERS, &json!({ "peer": "127.0.0.1:1", "token": token }));
    assert_eq!(status, 503, "{problem}");
    // Imitates the transfer port, which speaks TLS but rejects the cluster's ALPN.
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = other.local_addr().unwrap().to_string();
    let refusing = std::thread::spawn(move || {
        let (mut stream, _) = other.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        stream.write_all(&[21, 3, 3, 0, 2, 2, 120]).unwrap();
    });
    let (_, problem) = node.request("POST", MEMBERS, &json!({ "peer": peer, "token": token }));
    assert!(problem["detail"].as_str().unwrap().contains("usually port 6000"), "{problem}");
    refusing.join().unwrap();
    let unknown_field = json!({ "peer": "127.0.0.1:1", "token": token, "zone": 1 });
    for (path, body) in [(MEMBERS, unknown_field), ("/api/v1/dwcp/cluster", json!({ "zone": 1 }))] {
        let (status, problem) = node.request("POST", path, &body);
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains("zone"), "{problem}");
    }
}

#[test]
fn four_nodes_make_progress_while_one_restarts() {
    let mut nodes = cluster(4);
    let (_, list) = nodes[3].request("GET", MEMBERS, &Value::Null);
    assert_eq!(list["members"].as_array().unwrap().len(), 4, "{list}");
    assert_eq!(list["epoch"], 3, "each admission began an epoch: {list}");

    // A write that one member has acknowledged is visible on all others.
    nodes[0].put("plan/a", "one").expect("decided");
    for node in &nodes {
        assert_eq!(node.value("plan/a").as_deref(), Some("one"));
    }

    for victim in [1_usize, 0, 3] {
        nodes[victim].kill();
        let sender = (victim + 1) % 4;
        let begin = Instant::now();
        let key = format!("while/{victim}/gone");
        until("a decision without one of four", || nodes[sender].put(&key, "yes"));
        println!("decided {:?} after member {victim} was killed", begin.elapsed());
        for count in 0..10 {
            nodes[sender].put(&format!("while/{victim}/{count}"), "more").expect("decided");
        }
        nodes[victim].start();
        let back = until("the member to be back", || nodes[victim].value(&key));
        assert_eq!(back, "yes");
    }
    // A member that is connected but silent, as behind a failed link.
    nodes[2].control().signal(Signal::SIGSTOP);
    until("a decision past a silent member", || nodes[0].put("while/silent", "yes"));
    nodes[2].control().signal(Signal::SIGCONT);
    assert_eq!(until("the silent member", || nodes[2].value("while/silent")), "yes");
    // Acknowledged writes survive a crash of all members.
    let last = nodes[2].put("plan/b", "kept").expect("decided");
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    let value = until("the cluster after a power failure", || nodes[1].value("plan/b"));
    assert_eq!(value, "kept");
    let position = || nodes[1].consensus()["position"].as_u64().filter(|position| *position >= last);
    until("the position to be shown", position);
}

/// A member's records are not overwritten while another process holds its port.
#[test]
fn member_keeps_its_records_while_its_port_is_in_use() {
    let mut nodes = cluster(1);
    nodes[0].put("before", "kept").expect("decided");
    let (_, before) = nodes[0].request("GET", MEMBERS, &Value::Null);
    nodes[0].kill();
    let address = before["members"][0]["address"].as_str().expect("an address");
    let thief = std::net::TcpListener::bind(address).unwrap();
    nodes[0].start();
    let consensus =
        || nodes[0].request("GET", "/health", &Value::Null).1["components"]["acp_consensus"].clone();
    let component = until("health to report it", || {
        Some(consensus()).filter(|consensus| consensus["status"] == "degraded")
    });
    assert!(component["detail"].as_str().unwrap().contains(address), "{component}");
    for (path, body) in [
        ("/api/v1/dwcp/cluster", json!({})),
        (MEMBERS, json!({ "peer": "127.0.0.1:1", "token": format!("dwcp1-{}", "0".repeat(96)) })),
    ] {
        let (status, problem) = nodes[0].request("POST", path, &body);
        assert_eq!(status, 503, "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains("do not delete its records in"), "{problem}");
    }
    drop(thief);
    let after = until("the member to start", || {
        let (status, members) = nodes[0].request("GET", MEMBERS, &Value::Null);
        (status == 200).then_some(members)
    });
    assert_eq!(after["cluster"], before["cluster"]);
    assert_eq!(nodes[0].value("before").as_deref(), Some("kept"));
}

/// A member whose records were restored from an old copy has forgotten its votes, and still rejoins.
#[test]
fn member_with_stale_records_catches_up() {
    let mut nodes = cluster(4);
    let state = nodes[3].site.path("state");
    let copy = |from: &str, to: &str| {
        std::fs::copy(state.join(format!("cluster.db{from}")), state.join(format!("cluster.db{to}")))
            .unwrap();
        // Without a WAL, all data is in the main file.
        let log = |suffix: &str| state.join(format!("cluster.db-wal{suffix}"));
        if std::fs::copy(log(from), log(to)).is_err() {
            drop(std::fs::remove_file(log(to)));
        }
    };
    nodes[3].kill();
    copy("", ".old");
    nodes[3].start();
    until("its own write", || nodes[3].put("since/then", "kept"));
    nodes[3].kill();
    copy(".old", "");
    nodes[3].start();
    let begin = Instant::now();
    // Read only once per iteration. The member catches up through the decisions that the others make between reads.
    let known = || nodes[3].request("GET", "/api/v1/dwcp/cluster/values/since/then", &Value::Null).1;
    while known()["value"] != "kept" {
        assert!(begin.elapsed() < TIMEOUT, "{}", nodes[3].consensus());
        nodes[0].put("meanwhile", "decided").expect("three of four are enough");
    }
    println!("back after {:?}", begin.elapsed());
}

/// Without a quorum nothing can be decided, not even that a member leaves.
#[test]
fn member_without_a_quorum_can_force_leave_and_init_again() {
    let mut nodes = cluster(2);
    nodes[1].kill();
    until("the loss to be noticed", || (nodes[0].consensus()["reached"] == 0).then_some(()));
    // A client that sets a wait time is told within it which members are unreachable.
    let headers = ["host: localhost", "prefer: wait=1"];
    let put = r#"{"value": "1"}"#;
    let response = nodes[0].control().request_tcp("PUT", "/api/v1/dwcp/cluster/values/alone", &headers, put);
    let detail = response.json()["detail"].to_string();
    assert_eq!(response.status, 503, "{detail}");
    for part in ["no quorum", "Reachable: node-1;", "unreachable: node-2."] {
        assert!(detail.contains(part), "{detail}");
    }
    let (_, list) = nodes[0].request("GET", MEMBERS, &Value::Null);
    let reached = list["members"].as_array().unwrap().iter().map(|member| member["reached"].clone());
    assert_eq!(reached.collect::<Vec<_>>(), [Value::Null, json!(false)], "{list}");
    for (path, hint) in [
        (MEMBERS.to_owned(), "dwcp cluster leave --force"),
        (format!("{MEMBERS}?node=node-2"), "unreachable: node-2."),
    ] {
        let response = nodes[0].control().request_tcp("DELETE", &path, &headers, "");
        let detail = response.json()["detail"].to_string();
        assert!(response.status == 503 && detail.contains(hint), "{detail}");
    }
    let (status, before) = nodes[0].request("DELETE", &format!("{MEMBERS}?force=true"), &Value::Null);
    assert_eq!((status, before["members"].as_array().map(Vec::len)), (200, Some(2)), "{before}");
    assert_eq!(nodes[0].request("POST", "/api/v1/dwcp/cluster", &json!({})).0, 201);
    nodes[0].put("after-init", "yes").expect("decided");
}

/// Only the other member can confirm the removal, and it disconnects immediately afterwards.
#[test]
fn one_of_two_members_leaves_cleanly() {
    let nodes = cluster(2);
    let (status, response) = nodes[1].request("DELETE", MEMBERS, &Value::Null);
    assert_eq!(status, 200, "{response}");
    assert_eq!(nodes[1].request("GET", MEMBERS, &Value::Null).0, 404, "it is alone again");
    nodes[0].put("alone", "yes").expect("it is the only member");
}

/// An unreachable member would still count towards the quorum, and a cluster of two could not remove it.
#[test]
fn node_with_an_unreachable_address_is_not_admitted() {
    let nodes = cluster(1);
    let joiner = Node::new(2);
    // The address has no listener, or belongs to another node, as behind NAT.
    let peer = nodes[0].join_token()["peer"].clone();
    for address in [json!("127.0.0.1:1"), peer] {
        let mut request = nodes[0].join_token();
        request["address"] = address.clone();
        let (status, problem) = joiner.request("POST", MEMBERS, &request);
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert_eq!(status, 422, "{problem}");
        assert!(detail.contains(address.as_str().unwrap()) && detail.contains("--address"), "{problem}");
    }
    nodes[0].put("alone", "yes").expect("it is the only member");
    let (status, response) = joiner.request("POST", MEMBERS, &nodes[0].join_token());
    assert_eq!(status, 201, "{response}");
    assert_eq!(joiner.value("alone").as_deref(), Some("yes"));
}

/// As a member, the node would dial the advertised address, not the one that the operator gave to `join`.
#[test]
fn node_that_cannot_reach_a_member_is_not_admitted() {
    let nodes = cluster(1);
    let typed = nodes[0].join_token()["peer"].clone();
    assert_eq!(nodes[0].request("DELETE", MEMBERS, &Value::Null).0, 200);
    // The node does not store a key that is passed to it, so it issues a `dwcp1-` token.
    let entry = json!({ "address": "127.0.0.1:1", "owner_key": "x".repeat(32) });
    let (status, response) = nodes[0].request("POST", "/api/v1/dwcp/cluster/roster", &entry);
    assert_eq!(status, 201, "{response}");
    let mut request = nodes[0].join_token();
    request["peer"] = typed;
    let (status, problem) = Node::new(2).request("POST", MEMBERS, &request);
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert_eq!(status, 422, "{problem}");
    assert!(detail.contains("127.0.0.1:1:") && detail.contains("--address"), "{problem}");
    nodes[0].put("alone", "yes").expect("it is the only member");
}

/// The member already counts towards the quorum, whether or not it is reachable.
#[test]
fn member_that_lost_its_records_is_not_dialled_until_it_rejoins() {
    let mut nodes = cluster(3);
    nodes[2].kill();
    for file in ["cluster.db", "cluster.db-wal", "cluster.db-shm"] {
        drop(std::fs::remove_file(nodes[2].site.path("state").join(file)));
    }
    nodes[2].start();
    until("the member to be back", || {
        let mut request = nodes[1].join_token();
        request["address"] = json!("127.0.0.1:1");
        let (status, response) = nodes[2].request("POST", MEMBERS, &request);
        assert!(!response["detail"].to_string().contains("cannot reach"), "{response}");
        (status == 201).then_some(())
    });
}

/// The state is too large to send to the new member in one message.
#[test]
fn node_joins_a_cluster_with_a_large_state() {
    let nodes = cluster(1);
    let long = "x".repeat(8000);
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let (node, long) = (&nodes[0], &long);
            scope.spawn(move || {
                for count in 0..150 {
                    node.put(&format!("much/{writer}/{count}"), long).expect("decided");
                }
            });
        }
    });
    let joiner = Node::new(2);
    let (status, response) = joiner.request("POST", MEMBERS, &nodes[0].join_token());
    assert_eq!(status, 201, "{response}");
    assert_eq!(until("the newcomer to know it", || joiner.value("much/7/149")), long);
}

#[test]
fn values_survive_protocol_changes_and_a_removal() {
    let nodes = cluster(4);
    nodes[1].put("before", "pbft").expect("decided");
    for (algorithm, epoch) in [("bullshark", 4), ("tpbft", 5), ("raft", 6), ("probft", 7), ("pbft", 8)] {
        // The others approve the first change automatically, possibly after this request returns. They then approve no
        // further change for a while, and they never approve a protocol that does not tolerate Byzantine faults.
        let wanted = json!({ "algorithm": algorithm });
        let (status, response) = nodes[2].request("PUT", GROUP, &wanted);
        assert!([200, 409].contains(&status), "{response}");
        if status == 409 && epoch > 4 {
            let (status, response) = nodes[1].request("PUT", GROUP, &wanted);
            assert_eq!(status, 200, "{response}");
        }
        for node in &nodes {
            until("the epoch everywhere", || (node.epoch() >= epoch).then_some(()));
            assert_eq!(node.consensus()["algorithm"], algorithm);
        }
        nodes[0].put(algorithm, "stored").expect("decided");
        assert_eq!(nodes[3].value("before").as_deref(), Some("pbft"));
    }
    for algorithm in ["bullshark", "tpbft", "raft", "probft", "pbft"] {
        assert_eq!(nodes[3].value(algorithm).as_deref(), Some("stored"));
    }
    let (status, response) = nodes[2].request("DELETE", MEMBERS, &Value::Null);
    assert_eq!(status, 200, "{response}");
    assert_eq!(nodes[2].request("GET", MEMBERS, &Value::Null).0, 404, "it is alone again");
    until("the others to continue", || nodes[3].put("after", "three"));
    until("three members", || {
        let (_, list) = nodes[0].request("GET", MEMBERS, &Value::Null);
        (list["members"].as_array()?.len() == 3).then_some(())
    });
}

#[test]
fn the_same_request_is_applied_once() {
    let nodes = cluster(1);
    let control = nodes[0].control();
    let body = json!({ "value": "1" }).to_string();
    let put = |name: &str| {
        let headers = ["host: localhost", &format!("idempotency-key: {name}")];
        control.request_tcp("PUT", "/api/v1/dwcp/cluster/values/once", &headers, &body).json()
    };
    let first = put("request-1");
    assert_eq!((&first["repeated"], first["version"].is_u64()), (&json!(false), true), "{first}");
    nodes[0].put("once", "2").expect("decided");
    let again = put("request-1");
    assert_eq!(again["repeated"], json!(true), "{again}");
    assert_eq!(nodes[0].value("once").as_deref(), Some("2"), "the repetition changed nothing");
    let expected = json!({ "value": "3", "expected_version": 0 });
    let (status, problem) = nodes[0].request("PUT", "/api/v1/dwcp/cluster/values/once", &expected);
    assert_eq!(status, 409, "{problem}");
    let long = json!({ "value": "x".repeat(70_000) });
    let (status, problem) = nodes[0].request("PUT", "/api/v1/dwcp/cluster/values/once", &long);
    assert_eq!(status, 413, "it will never be taken: {problem}");
}

#[test]
fn garbage_and_used_or_forged_tokens_are_rejected() {
    let nodes = cluster(2);
    let (_, token) = nodes[0].request("POST", "/api/v1/dwcp/cluster/token", &Value::Null);
    let peer = token["peer"].as_str().expect("an address").to_owned();
    // Open connections that send garbage or nothing.
    let noise = vec![0xa5; 4096];
    let held: Vec<TcpStream> = (0..20)
        .filter_map(|number| {
            let mut stream = TcpStream::connect(&peer).ok()?;
            if number % 2 == 0 {
                // The listener may have closed the connection already.
                let _ = stream.write_all(&noise);
            }
            Some(stream)
        })
        .collect();
    nodes[1].put("through/noise", "yes").expect("decided");
    drop(held);
    let outsider = Node::new(9);
    let request = json!({ "peer": peer, "token": token["token"] });
    let (status, response) = outsider.request("POST", MEMBERS, &request);
    assert_eq!(status, 201, "{response}");
    let other = Node::new(10);
    let (status, problem) = other.request("POST", MEMBERS, &request);
    assert_eq!(status, 422, "{problem}");
    assert!(problem["detail"].as_str().unwrap_or_default().contains("used"), "{problem}");
    // A token with another fingerprint: the node rejects the member's certificate.
    let token = nodes[1].join_token();
    let (peer, text) = (&token["peer"], token["token"].as_str().unwrap_or_default());
    let forged = format!("{}{}", &text[..text.len() - 2], if text.ends_with("00") { "01" } else { "00" });
    let (status, problem) = other.request("POST", MEMBERS, &json!({ "peer": peer, "token": forged }));
    assert_eq!(status, 503, "{problem}");
    nodes[0].put("afterwards", "yes").expect("decided");
}

#[test]
fn gossip_works_without_a_quorum() {
    let mut nodes = cluster(3);
    let all = [("node-1", "fresh"), ("node-2", "fresh"), ("node-3", "fresh")];
    nodes.iter().for_each(|node| node.wait_for_freshness(&all));
    let (_, state) = nodes[0].request("GET", "/api/v1/dwcp/cluster/state", &Value::Null);
    assert_eq!(state["nodes"][2]["presence"]["version"], env!("CARGO_PKG_VERSION"), "{state}");
    assert!(state["nodes"][1]["report"]["health"].is_string(), "{state}");
    assert!(state["exchange"]["answered"].as_u64() > Some(0), "{state}");
    let page = nodes[0].control().get("/metrics").text();
    for line in
        ["dwcp_ass_staleness_seconds{peer=\"node-2\"}", "dwcp_ass_sync_latency_seconds{quantile=\"0.99\"}"]
    {
        assert!(page.contains(line), "{line}");
    }

    // One member is partitioned and one is killed. There is no quorum, and the gossip state shows why.
    nodes[1].control().signal(Signal::SIGSTOP);
    nodes[0].wait_for_freshness(&[("node-1", "fresh"), ("node-2", "stale"), ("node-3", "fresh")]);
    nodes[2].kill();
    nodes[0].wait_for_freshness(&[("node-1", "fresh"), ("node-2", "stale"), ("node-3", "stale")]);
    let health = || nodes[0].request("GET", "/health", &Value::Null).1["components"]["ass_sync"].clone();
    until("health to report it", || (health()["status"] == "degraded").then_some(()));
    nodes[1].control().signal(Signal::SIGCONT);
    let begin = Instant::now();
    nodes[0].wait_for_freshness(&[("node-1", "fresh"), ("node-2", "fresh"), ("node-3", "stale")]);
    println!("fresh {:?} after it was back", begin.elapsed());
    // The partitioned member learns the dead member's last state.
    nodes[1].wait_for_freshness(&[("node-1", "fresh"), ("node-2", "fresh"), ("node-3", "stale")]);
    nodes[2].start();
    nodes.iter().for_each(|node| node.wait_for_freshness(&all));
    until("health to be back", || {
        (nodes[0].request("GET", "/health", &Value::Null).1["components"]["ass_sync"]["status"] == "healthy")
            .then_some(())
    });
}

/// One of four members equivocates, starting while it is the leader.
#[test]
fn byzantine_member_does_not_stop_consensus() {
    for algorithm in ["pbft", "bullshark"] {
        let mut nodes = cluster(4);
        if algorithm != "pbft" {
            // The others approve automatically, possibly after this request returns.
            let status = nodes[0].request("PUT", GROUP, &json!({ "algorithm": algorithm })).0;
            assert!([200, 409].contains(&status), "{status}");
            nodes.iter().for_each(|node| until("the epoch", || (node.epoch() >= 4).then_some(())));
        }
        nodes[1].put("before", "all").expect("decided");
        // The view determines the leader.
        let mark = nodes[1].consensus()["mark"].as_u64().expect("a view or a round");
        let byzantine = (mark as usize / 2) % 4;
        nodes[byzantine].kill();
        let state = nodes[byzantine].site.path("state");
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let behaviour = scope.spawn(|| {
                support::byzantine::run_byzantine(&state, support::byzantine::all_behaviours(), &is_over)
            });
            let honest: Vec<&Node> = nodes.iter().filter(|node| node.control.is_some()).collect();
            for round in 0..30 {
                let (key, value) = (format!("despite/{round}"), round.to_string());
                let sender = honest[round % 3];
                until("a decision despite the Byzantine member", || sender.put(&key, &value));
                let reader = honest[(round + 1) % 3];
                let read = until("an answer despite the Byzantine member", || reader.value(&key));
                assert_eq!(read, value, "{algorithm}: two members, two answers");
            }
            // The Byzantine member may not have sent anything yet.
            until("an invalid message to be refused", || {
                let received = nodes[(byzantine + 1) % 4].consensus();
                (received["messages"]["refused"].as_u64() > Some(0)).then_some(())
            });
            assert!(!behaviour.is_finished(), "the Byzantine member ran throughout");
            is_over.store(true, Ordering::Relaxed);
            behaviour.join().expect("no panic").expect("it could lie");
        });
    }
}

/// A client with a member's key sends malformed messages.
#[test]
fn malformed_messages_do_not_stop_the_cluster() {
    let mut nodes = cluster(3);
    let all = [("node-1", "fresh"), ("node-2", "fresh"), ("node-3", "fresh")];
    nodes[0].wait_for_freshness(&all);
    nodes[2].kill();
    let (_, list) = nodes[0].request("GET", MEMBERS, &Value::Null);
    let address = list["members"][0]["address"].as_str().expect("an address").to_owned();
    let state = nodes[2].site.path("state");
    let mut byzantine = support::member::connect(&state, &address);
    for number in 0..2000_u32 {
        let body: Vec<u8> = (0..number % 97).map(|at| (at * number) as u8).collect();
        byzantine.send_gossip(&body);
        // The start of a response that claims a huge number of entries.
        byzantine.send_gossip(&[1, 1, 0, 0, 0, 0, 0, 0, 0, 255, 255]);
        byzantine.send_consensus(&body);
    }
    let refused = || {
        let (_, state) = nodes[0].request("GET", "/api/v1/dwcp/cluster/state", &Value::Null);
        state["exchange"]["refused"].as_u64().filter(|refused| *refused > 0)
    };
    println!("{} refused", until("garbage to be refused", refused));
    nodes[0].wait_for_freshness(&[("node-1", "fresh"), ("node-2", "fresh"), ("node-3", "stale")]);
    nodes[1].put("through/garbage", "yes").expect("decided");
    drop(byzantine);
    nodes[2].start();
    nodes.iter().for_each(|node| node.wait_for_freshness(&all));
}
