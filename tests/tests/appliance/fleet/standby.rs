//! A shop behind NAT with a DSL line and a metered standby link. A router's counter shows which one it uses.
//!
//! ```text
//! paris 10.80.0.1 ── bridge ─┬─ 10.80.0.2 router ── dsl 192.168.0.2 ─┬─ lyon
//!                            └─ 10.80.0.3 router ── lte 192.168.1.2 ─┘
//! ```
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, io, thread};

use dwcp_testkit::{Fleet, Host, TIMEOUT};
use dwcp_wan::Namespace;
use serde_json::{Value, json};

use super::data::{assert_same, write_tree};
use super::router;

struct Sites {
    fleet: Fleet,
    hub: Namespace,
    shop: Namespace,
    /// The routers of `dsl` and of `lte`.
    routers: [Namespace; 2],
    /// The exports of the hub and of the shop.
    data: [PathBuf; 2],
}

impl Sites {
    /// Returns `None` if the test must be skipped.
    fn form() -> Option<Self> {
        if let Err(reason) = router::check_needs() {
            println!("skipped: {reason}");
            return None;
        }
        let [hub, shop] = [(); 2].map(|()| Namespace::new().unwrap());
        hub.ip("link add name internet up type bridge").unwrap();
        hub.ip("address add 10.80.0.1/24 dev internet").unwrap();
        let routers = [(0, "dsl"), (1, "lte")].map(|(line, name)| add_line(&hub, &shop, line, name).unwrap());
        shop.ip("route add default via 192.168.0.1").unwrap();
        shop.ip("route add default via 192.168.1.1 table 102").unwrap();
        shop.ip("rule add from 192.168.1.2 table 102").unwrap();
        let uplinks = json!([
            {"name": "dsl", "source": "192.168.0.2"},
            {"name": "lte", "source": "192.168.1.2", "standby": true},
        ]);
        let settings = |index| match index {
            0 => json!({"peer": {"listen": "10.80.0.1:9000"}, "consensus": {"listen": "10.80.0.1:6000"}}),
            _ => json!({"fleet": {"dial_out": true}, "transport": {"uplinks": uplinks}}),
        };
        let hosts = [&hub, &shop].map(|network| Host::default().in_network(network));
        let fleet = Fleet::start_on(hosts.into(), settings);
        fleet[0].ok("cluster init");
        let invitation = fleet[0].ok("cluster token --non-voter --label role=shop");
        fleet[1].ok(&format!("cluster join --token {}", invitation.trim()));
        fleet.wait_for_members(2);
        let data = [0, 1].map(|index| fleet[index].export("data", "--access read-write --members paris"));
        Some(Self { fleet, hub, shop, routers, data })
    }

    /// Drops all packets beyond the router, so that the shop's interface stays up.
    fn cut_dsl(&self) {
        nft(
            &self.routers[0],
            "add table ip cut; add chain ip cut line { type filter hook forward priority 0; policy drop; }",
        );
    }

    fn repair_dsl(&self) {
        nft(&self.routers[0], "delete table ip cut");
    }

    fn release(&self, name: &str) {
        write_tree(&self.data[0].join(name), 300_000, 1);
        self.fleet[0].ok(&format!(
            "replicate paris:data/{name}/ --name {name} --to role=shop --into data/live/ --atomic --keep"
        ));
        assert_same(&self.data[0].join(name), &self.data[1].join("live"));
    }

    /// Waits until the hub shows the shop as healthy or degraded, with this value in `standby_uplink`.
    fn wait_for_standby(&self, expected: &Value) {
        self.fleet[0].until(&format!("the shop's standby uplink is {expected}"), || {
            let view = self.fleet[0].get("/api/v1/dwcp/fleet")?;
            let shop = view["members"].as_array()?.iter().find(|member| member["name"] == "lyon")?;
            (!shop["traffic"].is_null() && shop["standby_uplink"] == *expected).then_some(())
        });
    }

    /// The packets that the metered link's router has forwarded in both directions. Neighbour discovery is not forwarded.
    fn metered_packets(&self) -> u64 {
        let table = self.routers[1].run(|| fs::read_to_string("/proc/thread-self/net/snmp")).unwrap();
        let mut rows = table.lines().map(str::split_whitespace);
        let column = rows.next().unwrap().position(|name| name == "ForwDatagrams").unwrap();
        rows.next().unwrap().nth(column).unwrap().parse().unwrap()
    }

    /// Waits until both ends have closed their connections on the metered link. It must then carry nothing.
    fn assert_metered_link_is_left(&self) {
        self.wait_for_standby(&Value::Null);
        self.fleet[1].until("the metered link has no connections", || {
            !has_connections(&self.shop, "src 192.168.1.2") && !has_connections(&self.hub, "dst 10.80.0.3")
        });
        let before = self.metered_packets();
        assert!(before > 0, "the counter has missed the traffic during the failure");
        thread::sleep(SILENCE);
        assert_eq!(self.metered_packets(), before, "the metered link still carries packets");
    }

    /// Connects from the hub through a tunnel to an echo server at the shop.
    fn open_tunnel(&self) -> TcpStream {
        let listener = self.shop.run(|| TcpListener::bind("127.0.0.1:7001")).unwrap();
        thread::spawn(move || {
            let (stream, _) = listener.accept().unwrap();
            drop(io::copy(&mut &stream, &mut &stream));
        });
        self.fleet[1].ok("config set tunnels.allow=paris:127.0.0.1:7001");
        self.fleet[0].ok("tunnel add 127.0.0.1:7000 lyon:127.0.0.1:7001");
        let stream = self.hub.run(|| TcpStream::connect("127.0.0.1:7000")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }
}

/// Connects the shop to the hub's bridge through a new router, which it returns.
fn add_line(hub: &Namespace, shop: &Namespace, line: u8, interface: &str) -> io::Result<Namespace> {
    let router = Namespace::new()?;
    hub.ip(&format!("link add name {interface} type veth peer name wire netns {}", router::path(&router)))?;
    hub.ip(&format!("link set dev {interface} master internet up"))?;
    router.ip(&format!("address add 10.80.0.{}/24 dev wire", line + 2))?;
    router.ip("link set dev wire up")?;
    router
        .ip(&format!("link add name lan up type veth peer name {interface} netns {}", router::path(shop)))?;
    router.ip(&format!("address add 192.168.{line}.1/24 dev lan"))?;
    router::masquerade(&router)?;
    shop.ip(&format!("address add 192.168.{line}.2/24 dev {interface}"))?;
    shop.ip(&format!("link set dev {interface} up"))?;
    Ok(router)
}

/// Whether a TCP connection that can still send matches a filter of ss(8).
fn has_connections(network: &Namespace, filter: &str) -> bool {
    let arguments = format!("-Htn state connected exclude time-wait {filter}");
    let output = network.run(|| Command::new("ss").args(arguments.split(' ')).output()).unwrap();
    assert!(output.status.success(), "{output:?}");
    !output.stdout.is_empty()
}

fn nft(router: &Namespace, rules: &str) {
    assert!(router.run(|| Command::new("nft").arg(rules).status()).unwrap().success());
}

fn assert_echo(tunnel: &mut TcpStream) {
    let mut reply = [0; 5];
    tunnel.write_all(b"hello").unwrap();
    tunnel.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"hello");
}

#[test]
fn a_shop_stays_in_the_fleet_over_its_standby_link_and_leaves_it_after_the_repair() {
    let Some(sites) = Sites::form() else { return };
    sites.release("v1");
    sites.cut_dsl();
    let mut tunnel = sites.open_tunnel();
    assert_echo(&mut tunnel);
    sites.release("v2");
    sites.wait_for_standby(&json!("lte"));
    let view = sites.fleet[0].ok("fleet");
    assert!(view.lines().any(|line| line.starts_with("lyon") && line.contains("on standby lte")), "{view}");

    // The tunnel's connection stays open, so its lanes must move too.
    sites.repair_dsl();
    sites.assert_metered_link_is_left();
    assert_echo(&mut tunnel);

    // This time the hub has lanes on the line that fails.
    sites.cut_dsl();
    assert_echo(&mut tunnel);
}

#[test]
fn the_cluster_leaves_the_metered_link_if_the_default_route_returns() {
    let Some(sites) = Sites::form() else { return };
    sites.cut_dsl();
    sites.shop.ip("route replace default via 192.168.1.1").unwrap();
    sites.wait_for_standby(&json!("lte"));
    sites.release("v1");
    sites.repair_dsl();
    sites.shop.ip("route replace default via 192.168.0.1").unwrap();
    sites.assert_metered_link_is_left();
}

/// Longer than two keepalive intervals of a signalling connection.
const SILENCE: Duration = Duration::from_secs(25);
