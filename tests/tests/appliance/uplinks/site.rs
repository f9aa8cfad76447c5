//! A site with a fibre line, an LTE link and a VPN, which all lead through one router to a far node. Link N has the
//! subnets 10.99.N.0/24 and fd00:N::/64, in which the site is host 1 and the router host 2.
use std::fs;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::{Mount, in_private_namespace};
use dwcp_testkit::{Host, Need, Node, Running, Setup, require};
use dwcp_wan::Namespace;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) const FIBRE: usize = 0;
pub(super) const LTE: usize = 1;
pub(super) const VPN: usize = 2;
pub(super) const INTERFACES: [&str; 3] = ["wan0", "wan1", "vpn0"];
pub(super) const FILE_BYTES: u64 = 3 << 20;
/// This covers a few handshakes, and neighbour discovery.
pub(super) const IDLE_BYTES_MAX: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

pub(super) struct Site {
    pub(super) near: Node,
    pub(super) far: Node,
    pub(super) network: Namespace,
    pub(super) router: Namespace,
    directory: TempDir,
}

/// The bytes that each of the site's interfaces has carried.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counters {
    pub(super) sent: [u64; 3],
    pub(super) total: [u64; 3],
}

impl Family {
    pub(super) const fn flag(self) -> &'static str {
        if matches!(self, Self::V4) { "-4" } else { "-6" }
    }

    pub(super) fn address(self, link: usize, host: u8) -> String {
        if self == Self::V4 { format!("10.99.{link}.{host}") } else { format!("fd00:{link}::{host}") }
    }

    /// The far node's public address, which `far.test` has too.
    pub(super) fn far(self) -> String {
        self.address(9, 1)
    }

    fn with_prefix(self, link: usize, host: u8) -> String {
        format!("{}/{}", self.address(link, host), if self == Self::V4 { 24 } else { 64 })
    }
}

pub(super) fn can_run() -> bool {
    require(&[Need::NetworkNamespaces, Need::Mounts, Need::Ipv6, Need::Program("nft")])
}

impl Site {
    /// The links have IPv4 addresses, but no routes except that to `private.test`, which only the VPN reaches.
    pub(super) fn start() -> Self {
        let [network, router, remote] = [(); 3].map(|()| {
            let namespace = Namespace::new().unwrap();
            namespace.set("net/ipv6/conf/default/accept_dad", "0").unwrap();
            namespace.set("net/ipv4/conf/default/rp_filter", "0").unwrap();
            namespace.set("net/ipv4/conf/all/rp_filter", "0").unwrap();
            namespace
        });
        router.set("net/ipv4/ip_forward", "1").unwrap();
        router.set("net/ipv6/conf/all/forwarding", "1").unwrap();
        for (link, interface) in INTERFACES.into_iter().enumerate() {
            connect(&network, &router, interface, link);
        }
        connect(&remote, &router, "far0", 9);
        ip(&remote, "address add fd00:9::1/64 dev far0; address add 10.60.0.1/32 dev lo");
        ip(&remote, "route add default via 10.99.9.2; route add default via fd00:9::2");
        ip(&router, "route add 10.60.0.1 via 10.99.9.1");
        ip(&router, "rule add iif wan0 to 10.60.0.1 blackhole; rule add iif wan1 to 10.60.0.1 blackhole");
        ip(&network, "route add 10.60.0.0/16 via 10.99.2.2");
        let directory = TempDir::new().unwrap();
        let hosts = "10.99.9.1 far.test\nfd00:9::1 far.test\n10.60.0.1 private.test\n";
        fs::write(directory.path().join("hosts"), hosts).unwrap();
        let [near, far] = [("near", &network), ("far", &remote)]
            .map(|(name, network)| start_node(name, network, &directory));
        Self { near, far, network, router, directory }
    }

    pub(super) fn ip(&self, commands: &str) {
        ip(&self.network, commands);
    }

    pub(super) fn add_ipv6(&self, link: usize) {
        self.ip(&format!("address add {} dev {}", Family::V6.with_prefix(link, 1), INTERFACES[link]));
    }

    /// Adds or deletes a link's default route in the main table, in which the fibre line comes first.
    pub(super) fn default_route(&self, verb: &str, link: usize, family: Family) {
        self.ip(&format!(
            "{} route {verb} default via {} metric {}",
            family.flag(),
            family.address(link, 2),
            100 + link
        ));
    }

    /// Adds or deletes the route and the rule of the recipe for two uplinks.
    pub(super) fn source_route(&self, verb: &str, link: usize, family: Family) {
        let (flag, table) = (family.flag(), 101 + link);
        self.ip(&format!("{flag} route {verb} default via {} table {table}", family.address(link, 2)));
        self.ip(&format!("{flag} rule {verb} from {} table {table}", family.address(link, 1)));
    }

    pub(super) fn set_uplinks(&self, uplinks: &Value) {
        self.near.configure(&json!({"transport": {"uplinks": uplinks}}));
    }

    /// Introduces the nodes. Only `dialler` gets addresses of the other one.
    pub(super) fn introduce(&self, dialler: &Node, hosts: &[String]) {
        let acceptor = self.other(dialler);
        acceptor.set_peer(dialler, "");
        let with_port = |host: &String| {
            if host.contains(':') { format!("[{host}]:9000") } else { format!("{host}:9000") }
        };
        let addresses: Vec<_> = hosts.iter().map(with_port).collect();
        dialler.set_peer(acceptor, &addresses[0]);
        let identity = acceptor.fingerprint();
        let (first, further) = addresses.split_first().unwrap();
        let peer =
            json!({"name": acceptor.name, "address": first, "addresses": further, "identity": identity});
        dialler.configure(&json!({"peers": [peer]}));
    }

    /// Has `dialler` start to move a new file from `sender` to the other node.
    pub(super) fn start_transfer(&self, dialler: &Node, sender: &Node) -> Running {
        // A node would send the content of an earlier transfer as a delta.
        static SEED: AtomicU64 = AtomicU64::new(0);
        let content = random_bytes(FILE_BYTES as usize, SEED.fetch_add(1, Ordering::Relaxed));
        fs::write(self.directory.path().join("expected"), &content).unwrap();
        let [source, copy] = [sender, self.other(sender)].map(|node| node.incoming().join("file"));
        fs::write(&source, content).unwrap();
        if copy.exists() {
            fs::remove_file(&copy).unwrap();
        }
        let remote = format!("{}:incoming/file", self.other(dialler).name);
        if dialler.name == sender.name {
            dialler.spawn(&["send", source.to_str().unwrap(), &remote])
        } else {
            dialler.spawn(&["fetch", &remote, copy.to_str().unwrap()])
        }
    }

    pub(super) fn finish_transfer(&self, command: Running) {
        let finished = command.wait();
        assert_eq!(finished.code, 0, "{}\n{:?}", finished.output(), self.paths());
        let expected = fs::read(self.directory.path().join("expected")).unwrap();
        for node in [&self.near, &self.far] {
            assert!(fs::read(node.incoming().join("file")).unwrap() == expected, "the copy differs");
        }
    }

    /// Moves a file, and returns what the interfaces have carried meanwhile.
    pub(super) fn transfer(&self, dialler: &Node, sender: &Node) -> Counters {
        let before = self.counters();
        self.finish_transfer(self.start_transfer(dialler, sender));
        self.counters().since(before)
    }

    pub(super) fn counters(&self) -> Counters {
        let table = self.network.run(|| fs::read_to_string("/proc/thread-self/net/dev")).unwrap();
        // A line has eight counters for receiving and eight for sending. Each group starts with its bytes.
        let field = |interface: &str, index: usize| -> u64 {
            let line = table.lines().find_map(|line| line.trim().strip_prefix(interface)?.strip_prefix(':'));
            line.unwrap().split_whitespace().nth(index).unwrap().parse().unwrap()
        };
        Counters {
            sent: INTERFACES.map(|interface| field(interface, 8)),
            total: INTERFACES.map(|interface| field(interface, 0) + field(interface, 8)),
        }
    }

    /// The site's paths to the far node.
    pub(super) fn paths(&self) -> Vec<Value> {
        let peers = self.near.get("/api/v1/dwcp/peers").unwrap();
        peers["peers"][0]["paths"].as_array().cloned().unwrap_or_default()
    }

    /// Waits until the paths over the uplink `lte` meet a condition.
    pub(super) fn wait_for_lte(&self, what: &str, holds: impl Fn(&[&Value]) -> bool) {
        self.near.until(what, || {
            let paths = self.paths();
            let of_lte: Vec<_> = paths.iter().filter(|path| path["uplink"] == "lte").collect();
            holds(&of_lte).then_some(()).ok_or_else(|| json!(paths).to_string())
        });
    }

    fn other(&self, node: &Node) -> &Node {
        if node.name == self.near.name { &self.far } else { &self.near }
    }
}

impl Counters {
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            sent: [0, 1, 2].map(|link| self.sent[link] - before.sent[link]),
            total: [0, 1, 2].map(|link| self.total[link] - before.total[link]),
        }
    }
}

/// Runs `ip` with each of the argument lists, which semicolons separate.
pub(super) fn ip(namespace: &Namespace, commands: &str) {
    commands.split("; ").for_each(|arguments| namespace.ip(arguments).unwrap());
}

pub(super) fn masquerade(namespace: &Namespace, interface: &str) {
    let rules = format!(
        "add table inet nat; add chain inet nat out {{ type nat hook postrouting priority srcnat; }}; \
         add rule inet nat out oifname {interface} masquerade"
    );
    assert!(namespace.run(|| Command::new("nft").arg(rules).status()).unwrap().success());
}

fn connect(host: &Namespace, router: &Namespace, interface: &str, link: usize) {
    let path = format!("/proc/{}/fd/{}", std::process::id(), host.as_fd().as_raw_fd());
    ip(router, &format!("link add name {interface} up type veth peer name {interface} netns {path}"));
    for family in [Family::V4, Family::V6] {
        ip(router, &format!("address add {} dev {interface}", family.with_prefix(link, 2)));
    }
    ip(
        host,
        &format!("address add {} dev {interface}; link set {interface} up", Family::V4.with_prefix(link, 1)),
    );
}

/// Starts a node that sees the file `hosts` of `directory` as `/etc/hosts`.
fn start_node(name: &'static str, network: &Namespace, directory: &TempDir) -> Node {
    let setup = Setup::for_test(name, directory.path()).on(Host::default().in_network(network));
    // The limit makes a transfer last long enough for each path to take its share.
    let settings = json!({"transport": {"bandwidth_limit": "32Mbps", "tcp_streams": 2}});
    let node = Node::create(setup.listening_at("[::]:9000").with(&settings)).unwrap();
    in_private_namespace(|| {
        Mount::bind(&directory.path().join("hosts"), "/etc/hosts".into()).keep();
        node.launch(&mut node.server()).unwrap();
    });
    node.wait_until_ready();
    node
}
