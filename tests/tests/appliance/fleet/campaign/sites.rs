//! The campaign's five members, each in its own network namespace on a bridge, and the outages that can hit them.
//! The last two are behind NAT, and the first two relay between them.
use std::cell::RefCell;
use std::fs;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use dwcp_testkit::{Fleet, Host, Node};
use dwcp_wan::Namespace;
use nix::sys::signal::Signal;
use serde_json::json;

use super::oracle::{INBOX, POOL};
use super::plan::{CHANGING_FILE, Outage};
use super::release_oracle::{RELEASES, SEEN_BY_HOOK};
use crate::appliance::fleet::releases::write_hook;
use crate::appliance::fleet::router;

pub(super) const SITES: usize = 5;
/// The voters.
const PUBLIC_SITES: usize = 3;
/// The export, and directory, from which a site sends the trees of orders.
pub(super) const OUTBOX: &str = "outbox";
/// The key of the label that selects the receivers of releases. Every site has it between rounds.
pub(super) const LABEL: &str = "releases";

pub(super) struct Sites {
    fleet: Fleet,
    /// False for the programs of release 0.2.0.
    pub(super) has_standing_orders: bool,
    /// Has the bridge `main`, and the bridge `cut` for the sites that a partition separates from it.
    switch: Namespace,
    /// A namespace exists only while something refers to it.
    _routers: Vec<Namespace>,
    faketime: PathBuf,
    /// The supervisors that were started with libfaketime.
    preloaded_pids: RefCell<Vec<u32>>,
}

impl Sites {
    /// Forms the cluster. The error is the reason why this machine cannot run the campaign.
    pub(super) fn start(binaries: Option<&Path>) -> Result<Self, String> {
        let faketime = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
        let faketime = PathBuf::from(faketime);
        if !faketime.exists() {
            return Err("libfaketime is not installed".to_owned());
        }
        let switch =
            Namespace::new().map_err(|error| format!("cannot create a network namespace: {error}"))?;
        for bridge in ["main", "cut"] {
            switch.ip(&format!("link add name {bridge} up type bridge")).unwrap();
        }
        router::check_needs()?;
        // Other programs may be those of release 0.2.0, whose members must all accept connections.
        let is_private = |site| binaries.is_none() && site >= PUBLIC_SITES;
        let (mut hosts, mut routers) = (Vec::new(), Vec::new());
        for site in 0..SITES {
            let mut network = attach(&switch, site).unwrap();
            if is_private(site) {
                let private = router::private_network(&network).unwrap();
                routers.push(std::mem::replace(&mut network, private));
            }
            hosts.push(Host::default().in_network(network));
        }
        let settings = |site| {
            let host = if is_private(site) { "0.0.0.0".to_owned() } else { address(site) };
            json!({
                "peer": {"listen": format!("{host}:9000")},
                "consensus": {"listen": format!("{host}:6000")},
                // At this rate, a large order is still running when the outage starts.
                "transport": {"pacing_rate": "16Mbps"},
                "fleet": {"repair_after": "2s"},
            })
        };
        let fleet = Fleet::form_on(hosts, settings);
        // With two relays, the outage of one makes the members behind NAT move to the other.
        for relay in fleet[..2].iter().filter(|_| !routers.is_empty()) {
            relay.ok("config set fleet.relay=100Mbps");
        }
        for member in fleet.iter() {
            // One data set changes the fill of such a pool by enough that a rebalance moves copies.
            member.export(POOL, "--pool 16MB --members all");
            member.export(OUTBOX, "--members all");
            let inbox = member.export(INBOX, "--access read-write --members all");
            fs::create_dir(inbox.join("live")).unwrap();
        }
        let has_standing_orders = fleet[0].ok("replicate --help").contains("--watch");
        for member in fleet.iter().filter(|_| has_standing_orders) {
            let hook =
                write_hook(member, &format!(r#"cp "$DWCP_HOOK_DESTINATION/{CHANGING_FILE}" {SEEN_BY_HOOK}"#));
            member.export(RELEASES, &format!("--access write --members all --hook {}", hook.display()));
            fleet[0].ok(&format!("cluster label {} {LABEL}=yes", member.name));
        }
        Ok(Self {
            fleet,
            has_standing_orders,
            switch,
            _routers: routers,
            faketime,
            preloaded_pids: RefCell::default(),
        })
    }

    pub(super) fn start_outage(&self, outage: Outage, victim: usize) {
        let member = &self.fleet[victim];
        match outage {
            Outage::Crash => member.kill(),
            Outage::Kill(program) => member.signal(program, Signal::SIGKILL),
            Outage::Isolation => self.connect(victim, "cut"),
            Outage::Split => {
                [victim, (victim + 1) % SITES].iter().for_each(|&site| self.connect(site, "cut"))
            }
            // The library slows every reading of the clock, so a node gets it only when its clock is stepped.
            Outage::ClockStep(offset) => {
                let clock_file = set_clock(member, offset);
                let environment = [
                    ("LD_PRELOAD", self.faketime.clone().into_os_string()),
                    ("FAKETIME_TIMESTAMP_FILE", clock_file.into()),
                    ("FAKETIME_CACHE_DURATION", "1".into()),
                    // A real step changes neither the monotonic clock nor the times of existing files.
                    ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
                    ("NO_FAKE_STAT", "1".into()),
                ];
                member.launch(member.server().envs(environment)).unwrap();
                member.wait_until_ready();
                self.preloaded_pids.borrow_mut().push(member.supervisor());
            }
        }
    }

    pub(super) fn end_outage(&self, outage: Outage, victim: usize) {
        let member = &self.fleet[victim];
        match outage {
            Outage::Crash => member.restart(),
            Outage::Kill(_) => member.wait_until_ready(),
            Outage::Isolation | Outage::Split => (0..SITES).for_each(|site| self.connect(site, "main")),
            // A node's gossip timestamps never decrease while control runs. After its clock was ahead, the others
            // therefore refuse its gossip until control restarts, even if the clock has been corrected.
            Outage::ClockStep(offset) if offset.starts_with('+') => member.restart(),
            // The node keeps running, as it does when NTP corrects its clock.
            Outage::ClockStep(_) => drop(set_clock(member, "+0")),
        }
    }

    fn connect(&self, site: usize, bridge: &str) {
        self.switch.ip(&format!("link set dev site{site} master {bridge}")).unwrap();
    }
}

impl Drop for Sites {
    /// libfaketime removes its shared memory only if the process exits normally, but the nodes are killed.
    fn drop(&mut self) {
        self.fleet.iter().for_each(Node::kill);
        for pid in self.preloaded_pids.take() {
            // Some versions of the library create no such files.
            drop(fs::remove_file(format!("/dev/shm/faketime_shm_{pid}")));
            drop(fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}")));
        }
    }
}

impl Deref for Sites {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.fleet
    }
}

/// Creates a site's namespace, with a link to the bridge `main`.
fn attach(switch: &Namespace, site: usize) -> io::Result<Namespace> {
    let network = Namespace::new()?;
    let network_path = router::path(&network);
    switch.ip(&format!("link add name site{site} type veth peer name wire netns {network_path}"))?;
    switch.ip(&format!("link set dev site{site} master main up"))?;
    network.ip(&format!("address add {}/24 dev wire", address(site)))?;
    network.ip("link set dev wire up")?;
    Ok(network)
}

fn address(site: usize) -> String {
    format!("10.79.1.{}", site + 1)
}

/// Writes the file from which libfaketime takes the node's offset, and returns its path.
fn set_clock(member: &Node, offset: &str) -> PathBuf {
    let clock_file = member.home.join("clock");
    // The library must never read an empty file.
    let temporary = member.home.join("clock.new");
    fs::write(&temporary, format!("{offset}\n")).unwrap();
    fs::rename(temporary, &clock_file).unwrap();
    clock_file
}
