//! Checks the eBPF counters of each traffic class on two nodes that are joined by a veth pair: transfers, tunnels,
//! consensus and management. The nodes use different peer ports.
use std::fs;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::Path;

use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{Host, Need, Node, Setup, require};
use dwcp_wan::Namespace;
use serde_json::{Value, json};
use tempfile::TempDir;

const FILE_BYTES: usize = 3_000_000;

/// Creates two network namespaces that are joined by a veth pair.
pub(crate) fn wire() -> io::Result<[Namespace; 2]> {
    let [near, far] = [Namespace::new()?, Namespace::new()?];
    let namespace_path = format!("/proc/{}/fd/{}", std::process::id(), far.as_fd().as_raw_fd());
    near.ip(&format!("link add wire type veth peer name wire netns {namespace_path}"))?;
    for (end, host) in [(&near, 1), (&far, 2)] {
        end.ip(&format!("address add 10.79.0.{host}/24 dev wire"))?;
        end.ip("link set wire up")?;
    }
    Ok([near, far])
}

/// The eBPF statistics, once the programs are loaded.
fn ebpf_stats(node: &Node) -> Option<Value> {
    let stats = node.get("/api/v1/dwcp/stats")?;
    (stats["bpf"]["loaded"] == true).then(|| stats["bpf"].clone())
}

/// Packets and bytes of a class in one direction, summed over all CPUs.
fn counted(node: &Node, class: &str, direction: &str) -> Option<(u64, u64)> {
    let ebpf_stats = ebpf_stats(node)?;
    let classes = ebpf_stats["classes"].as_array()?;
    let wanted = classes.iter().filter(|one| one["class"] == class && one["direction"] == direction);
    let sum = |name: &str| wanted.clone().filter_map(|one| one[name].as_u64()).sum();
    Some((sum("packets"), sum("bytes")))
}

#[test]
fn each_kind_of_traffic_is_counted_in_its_class_at_both_ends() {
    if !require(&[Need::Ebpf]) {
        return;
    }
    if !dwcp_testkit::process::build_directory().join("dwcp-ebpf.o").exists() {
        return println!("skipped: the kernel programs are not built");
    }
    let [near, far] = match wire() {
        Ok(wire) => wire,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let directory = TempDir::new().unwrap();
    let start = |name, end: &Namespace, peer_port: &str, cluster_port: &str| {
        let setup = Setup::for_test(name, directory.path()).on(Host::default().in_network(end));
        let settings = json!({"consensus": {"listen": cluster_port}, "ebpf": {"enabled": true}});
        Node::start_with(setup.listening_at(peer_port).with(&settings))
    };
    let west = start("west", &near, "10.79.0.1:9000", "10.79.0.1:6000");
    // East uses another peer port, so west cannot classify its lanes by its own listening port.
    let east = start("east", &far, "10.79.0.2:9443", "10.79.0.2:6000");
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    for node in [&west, &east] {
        node.until("the kernel counts", || ebpf_stats(node));
    }

    let file = directory.path().join("file");
    // The classifier counts bytes on the wire, so the file must not compress.
    fs::write(&file, random_bytes(FILE_BYTES, 1)).unwrap();
    west.ok(&format!("send {} east:incoming/", Path::display(&file)));
    west.ok("ping east --count 2 --interval 10ms");
    west.ok("cluster init");
    let token = west.ok("cluster token");
    east.ok(&format!("cluster join --peer 10.79.0.1:6000 --token {token}"));
    // The node has no certificate, so nothing listens on the HTTPS port. The TCP reset is still counted.
    drop(near.run(|| TcpStream::connect("10.79.0.2:8443")));

    for class in ["bulk", "tunnel", "consensus", "control"] {
        for (node, direction) in
            [(&west, "egress"), (&west, "ingress"), (&east, "egress"), (&east, "ingress")]
        {
            let what = format!("{class}, {direction}");
            node.until(&what, || counted(node, class, direction).filter(|&(packets, _)| packets > 0));
        }
    }
    let all = |bytes: u64| bytes > FILE_BYTES as u64;
    west.until("the file is bulk", || counted(&west, "bulk", "egress").filter(|&(_, bytes)| all(bytes)));
    east.until("the file is bulk", || counted(&east, "bulk", "ingress").filter(|&(_, bytes)| all(bytes)));
}
