//! Members behind routers that masquerade with nftables. Each node and each router has its own network namespace.
//!
//! ```text
//! paris 10.80.0.1 ── bridge ─┬─ 10.80.0.2 router ── lyon  192.168.1.2
//!                            └─ 10.80.0.3 router ── tokyo 192.168.1.2
//! ```
use std::{fs, io};

use dwcp_testkit::{Fleet, Host};
use dwcp_wan::Namespace;
use serde_json::json;

use super::data::{assert_same, write_random, write_tree};
use super::relays::{metric, wait_for_route};
use super::router;

struct Sites {
    fleet: Fleet,
    /// The routers of the second and later nodes.
    routers: Vec<Namespace>,
}

impl Sites {
    /// Forms a cluster of one public node and `private` others. The error is the reason why this machine cannot.
    fn form(private: usize) -> Result<Self, String> {
        router::check_needs()?;
        let public =
            Namespace::new().map_err(|error| format!("cannot create a network namespace: {error}"))?;
        public.ip("link add name internet up type bridge").unwrap();
        public.ip("address add 10.80.0.1/24 dev internet").unwrap();
        let (routers, networks): (Vec<_>, Vec<_>) =
            (0..private).map(|site| private_site(&public, site).unwrap()).unzip();
        let hosts = [public].into_iter().chain(networks).map(|network| Host::default().in_network(network));
        let settings = |index| {
            let host = if index == 0 { "10.80.0.1" } else { "0.0.0.0" };
            json!({
                "peer": {"listen": format!("{host}:9000")},
                "consensus": {"listen": format!("{host}:6000")},
            })
        };
        let fleet = Fleet::start_on(hosts.collect(), settings);
        fleet[0].ok("cluster init");
        for joiner in &fleet[1..] {
            let invitation = fleet[0].ok("cluster token");
            let joined = joiner.run(&format!("cluster join --token {}", invitation.trim()));
            assert!(joined.code == 0 && joined.stderr.contains("only dials out"), "{joined:?}");
        }
        fleet.wait_for_members(fleet.len());
        Ok(Self { fleet, routers })
    }
}

/// Returns the router and the network behind it.
fn private_site(public: &Namespace, site: usize) -> io::Result<(Namespace, Namespace)> {
    let router = Namespace::new()?;
    public
        .ip(&format!("link add name site{site} type veth peer name wire netns {}", router::path(&router)))?;
    public.ip(&format!("link set dev site{site} master internet up"))?;
    router.ip(&format!("address add 10.80.0.{}/24 dev wire", site + 2))?;
    router.ip("link set dev wire up")?;
    let network = router::private_network(&router)?;
    Ok((router, network))
}

#[test]
fn members_behind_nat_send_receive_and_forward() {
    let sites = match Sites::form(2) {
        Ok(sites) => sites,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let [paris, lyon, tokyo] = &sites.fleet[..] else { unreachable!() };
    let data = [paris, lyon, tokyo].map(|member| member.export("data", "--access read-write --members all"));
    let assert_copies =
        |name: &str| data.iter().for_each(|copy| assert_same(&data[0].join(name), &copy.join(name)));

    // Without a relay, the public node passes the pieces on.
    write_tree(&data[1].join("shop"), 1_000_000, 1);
    lyon.ok("replicate lyon:data/shop --to all --into data/");
    assert_copies("shop");
    write_random(&data[0].join("file"), 1_000_000, 2);
    paris.ok("send data/file lyon:data/");
    paris.ok("fetch lyon:data/file back");
    assert_same(&data[0].join("file"), &paris.home.join("back"));

    let refused = lyon.run("copy lyon:data/file tokyo:data/");
    assert!(refused.code == 5 && refused.stderr.contains("config set fleet.relay="), "{refused:?}");

    paris.ok("config set fleet.relay=1Gbps");
    wait_for_route(lyon, "tokyo");
    wait_for_route(tokyo, "lyon");
    let status = lyon.ok("cluster status");
    assert!(
        status.contains("10.80.0.1:9000 (relay)") && status.matches("dials out").count() == 2,
        "{status}"
    );
    lyon.ok("send data/file tokyo:data/");
    assert_copies("file");
    let relayed_bytes = || metric(paris, "dwcp_relay_bytes_total");
    let before =
        paris.until("it has relayed the file", || Some(relayed_bytes()).filter(|&bytes| bytes > 1e6));

    // The source's limit does not apply to its relay, so the receivers are each other's fastest partners.
    paris.ok("config set transport.pacing_rate=16Mbps");
    write_tree(&data[0].join("release"), 4_000_000, 3);
    paris.ok("replicate paris:data/release --to all --into data/");
    assert_copies("release");
    paris.until("the receivers have forwarded", || (relayed_bytes() > before + 500_000.0).then_some(()));
}

#[test]
fn a_member_is_reached_again_after_its_mapping_has_expired() {
    const TIMEOUT: &str = "net/netfilter/nf_conntrack_tcp_timeout_established";
    let sites = match Sites::form(1) {
        Ok(sites) => sites,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let ([paris, lyon], [router]) = (&sites.fleet[..], &sites.routers[..]) else { unreachable!() };
    let inbox = lyon.export("in", "--access write --members all");
    let mappings = || {
        let table: io::Result<String> =
            router.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack"));
        table
            .unwrap()
            .lines()
            .filter(|line| line.contains("ESTABLISHED") && line.contains("dport=9000"))
            .count()
    };
    // The timeout applies from a connection's next packet, so the signalling connection must be a new one.
    router.set(TIMEOUT, "1").unwrap();
    lyon.restart();
    lyon.until("it has a mapping", || (mappings() > 0).then_some(()));
    lyon.until("the mapping has expired", || (mappings() == 0).then_some(()));
    router.set(TIMEOUT, "600").unwrap();

    write_random(&paris.home.join("file"), 100_000, 1);
    paris.ok("send file lyon:in/");
    assert_same(&paris.home.join("file"), &inbox.join("file"));
}
