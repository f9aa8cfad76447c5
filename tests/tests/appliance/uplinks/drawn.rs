//! Draws a site's addresses, routes and uplinks from a seed, changes a route during a transfer, and undoes the change.
//! A model of the routes, which does not ask the kernel, says which links may carry data in each state.
//!
//! `DWCP_TOPOLOGY_SEEDS` sets the number of seeds, starting at `DWCP_FIRST_SEED`.
use std::time::Instant;

use dwcp_testkit::Node;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use super::site::Family::{self, V4, V6};
use super::site::{FIBRE, FILE_BYTES, IDLE_BYTES_MAX, INTERFACES, LTE, Site, VPN, can_run, ip, masquerade};

#[derive(Debug)]
struct Topology {
    links: [Link; 2],
    rp_filter: u8,
    nat: Nat,
    target: Target,
    /// Otherwise the LTE link has a limit.
    is_lte_standby: bool,
    is_site_sending: bool,
    change: Change,
}

#[derive(Debug, Clone, Copy)]
struct Link {
    naming: Naming,
    v4: Routes,
    /// `None` if the link has no IPv6 address.
    v6: Option<Routes>,
}

#[derive(Debug, Clone, Copy)]
struct Routes {
    has_default: bool,
    has_rule: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Naming {
    Unnamed,
    Interface,
    Source,
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Nat {
    None,
    AtRouter,
    /// A packet with the address of the wrong link still gets an answer.
    AtSite,
}

/// What the dialler is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Literals(&'static [Family]),
    /// A host name with an address of each family.
    Name,
    NameBehindVpn,
    /// The far node dials the site's addresses on both links.
    Site(Family),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    FibreLosesDefaultRoutes,
    FibreFallsSilent,
    LteLosesRules,
    VpnTakesRoute,
}

/// A topology before or after its change.
#[derive(Clone, Copy)]
struct State<'a> {
    topology: &'a Topology,
    change: Option<Change>,
}

#[test]
fn drawn_topologies_keep_to_standby_and_limits() {
    if !can_run() {
        return;
    }
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = number("DWCP_FIRST_SEED", FIRST_SEED);
    let seeds: Vec<_> = (first..first + number("DWCP_TOPOLOGY_SEEDS", SEEDS)).collect();
    let mut failures = Vec::new();
    for batch in seeds.chunks(CONCURRENT_SEEDS) {
        let runs: Vec<_> = batch
            .iter()
            .map(|&seed| (seed, std::thread::spawn(move || Topology::draw(seed).run())))
            .collect();
        for seed in runs.into_iter().filter_map(|(seed, run)| run.join().is_err().then_some(seed)) {
            let test = "cargo test -p dwcp-tests drawn_topologies";
            let topology = Topology::draw(seed);
            failures.push(format!("DWCP_FIRST_SEED={seed} DWCP_TOPOLOGY_SEEDS=1 {test}\n{topology:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// What the limited LTE link may have sent since `started`. The allowance is for headers and first windows.
pub(super) fn allowed_bytes(started: Instant) -> u64 {
    started.elapsed().as_millis() as u64 * 825 + 500_000
}

fn pick<T: Copy>(rng: &mut Xoshiro256PlusPlus, choices: &[T]) -> T {
    choices[rng.next_u32() as usize % choices.len()]
}

impl Topology {
    /// The far node is reachable both before and after the change. Consecutive seeds have different changes.
    fn draw(seed: u64) -> Self {
        let rng = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
        let change = CHANGES[seed as usize % CHANGES.len()];
        loop {
            let topology = Self {
                links: [FIBRE, LTE].map(|link| Link::draw(rng, link)),
                rp_filter: pick(rng, &[0, 1, 2]),
                nat: pick(rng, &[Nat::None, Nat::AtRouter, Nat::AtSite]),
                target: pick(rng, &TARGETS),
                is_lte_standby: pick(rng, &[true, true, false]),
                is_site_sending: pick(rng, &[true, true, false]),
                change,
            };
            let is_connected = |change| {
                let state = State { topology: &topology, change };
                state.has_main_link() || state.works(LTE)
            };
            let can_be_dialled = |family| {
                topology.nat != Nat::AtRouter
                    && topology.links.iter().all(|link| link.routes(family).is_some())
            };
            let is_possible = !matches!(topology.target, Target::Site(family) if !can_be_dialled(family));
            if is_possible && is_connected(None) && is_connected(Some(change)) {
                return topology;
            }
        }
    }

    fn run(&self) {
        let started = Instant::now();
        let site = self.build();
        let (dialler, sender) = self.roles(&site);
        State { topology: self, change: None }.judge(&site);
        for change in [Some(self.change), None] {
            let state = State { topology: self, change };
            let before = site.counters();
            let command = site.start_transfer(dialler, sender);
            site.near.until("data moves", || {
                site.counters().since(before).total.iter().sum::<u64>() > FILE_BYTES / 8
            });
            self.apply_change(&site, change.is_some());
            site.finish_transfer(command);
            state.wait_until_settled(&site);
            state.judge(&site);
        }
        println!("{:.1?} for {self:?}", started.elapsed());
    }

    fn build(&self) -> Site {
        let site = Site::start();
        site.add_ipv6(VPN);
        for (index, link) in self.links.iter().enumerate() {
            if link.v6.is_some() {
                site.add_ipv6(index);
            }
            link.families(|routes| routes.has_default)
                .for_each(|family| site.default_route("add", index, family));
            link.families(|routes| routes.has_rule)
                .for_each(|family| site.source_route("add", index, family));
        }
        site.network.set("net/ipv4/conf/all/rp_filter", &self.rp_filter.to_string()).unwrap();
        match self.nat {
            Nat::None => {}
            Nat::AtRouter => masquerade(&site.router, "far0"),
            Nat::AtSite => INTERFACES.iter().for_each(|interface| masquerade(&site.network, interface)),
        }
        site.set_uplinks(&[FIBRE, LTE].into_iter().filter_map(|link| self.uplink(link)).collect());
        let hosts = match self.target {
            Target::Literals(families) => families.iter().map(|family| family.far()).collect(),
            Target::Name => vec!["far.test".to_owned()],
            Target::NameBehindVpn => vec!["private.test".to_owned()],
            Target::Site(family) => vec![family.address(FIBRE, 1), family.address(LTE, 1)],
        };
        site.introduce(self.roles(&site).0, &hosts);
        site
    }

    fn uplink(&self, link: usize) -> Option<Value> {
        let mut uplink = match self.links[link].naming {
            Naming::Unnamed => return None,
            Naming::Interface => json!({"interface": INTERFACES[link]}),
            Naming::Source => json!({"source": V4.address(link, 1)}),
            Naming::Both => json!({"interface": INTERFACES[link], "source": V4.address(link, 1)}),
        };
        uplink["name"] = json!(["fibre", "lte"][link]);
        if link == LTE && self.is_lte_standby {
            uplink["standby"] = json!(true);
        } else if link == LTE {
            uplink["bandwidth_limit"] = json!("6Mbps");
        }
        Some(uplink)
    }

    /// The dialler and the sender.
    fn roles<'a>(&self, site: &'a Site) -> (&'a Node, &'a Node) {
        let dialler = if matches!(self.target, Target::Site(_)) { &site.far } else { &site.near };
        (dialler, if self.is_site_sending { &site.near } else { &site.far })
    }

    /// Makes the change, or undoes it.
    fn apply_change(&self, site: &Site, is_made: bool) {
        let (add, delete) = if is_made { ("add", "del") } else { ("del", "add") };
        match self.change {
            Change::FibreLosesDefaultRoutes => {
                for family in self.links[FIBRE].families(|routes| routes.has_default) {
                    site.default_route(delete, FIBRE, family);
                }
            }
            Change::FibreFallsSilent => {
                ip(
                    &site.router,
                    &format!("-4 rule {add} iif wan0 blackhole; -6 rule {add} iif wan0 blackhole"),
                );
            }
            Change::LteLosesRules => {
                for family in self.links[LTE].families(|routes| routes.has_rule) {
                    site.source_route(delete, LTE, family);
                }
            }
            Change::VpnTakesRoute => {
                for family in [V4, V6] {
                    site.ip(&format!("route {add} {} via {}", family.far(), family.address(VPN, 2)));
                }
            }
        }
    }
}

impl Link {
    fn draw(rng: &mut Xoshiro256PlusPlus, link: usize) -> Self {
        let [v4, v6] = [(); 2].map(|()| Routes {
            has_default: pick(rng, &[true, link == FIBRE]),
            has_rule: pick(rng, &[true, false, link == LTE]),
        });
        let fourth = if link == FIBRE { Naming::Unnamed } else { Naming::Source };
        let naming = pick(rng, &[Naming::Interface, Naming::Source, Naming::Both, fourth]);
        Self { naming, v4, v6: pick(rng, &[Some(v6), Some(v6), None]) }
    }

    const fn routes(&self, family: Family) -> Option<Routes> {
        if matches!(family, V4) { Some(self.v4) } else { self.v6 }
    }

    fn families(&self, has: impl Fn(Routes) -> bool) -> impl Iterator<Item = Family> {
        [V4, V6].into_iter().filter(move |family| self.routes(*family).is_some_and(&has))
    }
}

impl State<'_> {
    fn routes(self, link: usize, family: Family) -> Option<Routes> {
        let mut routes = self.topology.links[link].routes(family)?;
        routes.has_default &= !(link == FIBRE && self.change == Some(Change::FibreLosesDefaultRoutes));
        routes.has_rule &= !(link == LTE && self.change == Some(Change::LteLosesRules));
        Some(routes)
    }

    fn uses_vpn(self) -> bool {
        match self.topology.target {
            Target::NameBehindVpn => true,
            Target::Site(_) => false,
            Target::Literals(_) | Target::Name => self.change == Some(Change::VpnTakesRoute),
        }
    }

    fn has_main_link(self) -> bool {
        self.uses_vpn() || self.works(FIBRE)
    }

    /// An unnamed fibre gets no new lanes without its default route, but a rule for its address still routes the open ones.
    fn may_keep_open_lanes(self) -> bool {
        let fibre = self.topology.links[FIBRE];
        self.change == Some(Change::FibreLosesDefaultRoutes)
            && fibre.naming == Naming::Unnamed
            && fibre.families(|routes| routes.has_default && routes.has_rule).next().is_some()
    }

    /// Whether a link can carry a connection in both directions.
    fn works(self, link: usize) -> bool {
        let families = match &self.topology.target {
            Target::Literals(families) => families,
            Target::Name => &[V4, V6][..],
            Target::NameBehindVpn => &[],
            Target::Site(family) => std::slice::from_ref(family),
        };
        let is_silent = link == FIBRE && self.change == Some(Change::FibreFallsSilent);
        !is_silent && families.iter().any(|family| self.is_routed(link, *family))
    }

    fn is_routed(self, link: usize, family: Family) -> bool {
        let Some(routes) = self.routes(link, family) else { return false };
        let is_outranked = self.change == Some(Change::VpnTakesRoute)
            || link == LTE && self.routes(FIBRE, family).is_some_and(|fibre| fibre.has_default);
        let is_first = routes.has_default && !is_outranked;
        let is_filtered = family == V4 && self.topology.rp_filter == 1;
        match (self.topology.target, self.topology.links[link].naming, family) {
            // These sockets are bound only to their address.
            (Target::Site(_), _, _) | (_, Naming::Source, V4) => routes.has_rule || is_first,
            (_, Naming::Unnamed, _) => is_first,
            _ => routes.has_rule || is_first || routes.has_default && !is_filtered,
        }
    }

    /// Waits until the lanes have left a standby link that is not needed. A node retries a path only while it has work.
    fn wait_until_settled(self, site: &Site) {
        let (dialler, sender) = self.topology.roles(site);
        if self.topology.is_lte_standby && self.has_main_link() {
            site.near.until("the standby link has no lanes", || {
                site.transfer(dialler, sender);
                let paths = site.paths();
                let is_used = paths.iter().any(|path| path["uplink"] == "lte" && path["lanes"] != 0);
                (!is_used).then_some(()).ok_or_else(|| json!(paths).to_string())
            });
        }
    }

    fn judge(self, site: &Site) {
        let (dialler, sender) = self.topology.roles(site);
        let is_site_dialling = dialler.name == site.near.name;
        let started = Instant::now();
        let carried = site.transfer(dialler, sender);
        let context = format!("after {:?}: {carried:?}, {}", self.change, json!(site.paths()));
        if !self.topology.is_lte_standby {
            assert!(carried.sent[LTE] < allowed_bytes(started), "the limit is exceeded {context}");
        } else if self.has_main_link() {
            assert!(carried.total[LTE] < IDLE_BYTES_MAX, "the standby link is used {context}");
        }
        if is_site_dialling && !self.has_main_link() && !self.may_keep_open_lanes() {
            assert!(carried.total[LTE] > FILE_BYTES, "the data has taken another link {context}");
        }
        if is_site_dialling && !self.uses_vpn() {
            let is_explained = |path: &&Value| {
                path["fault"] == "no_route"
                    && path["error"].as_str().is_some_and(|text| text.contains("`lte`"))
            };
            site.wait_for_lte("the uplink has a fault if and only if it cannot work", |paths| {
                !paths.is_empty() && paths.iter().all(is_explained) != self.works(LTE)
            });
        }
    }
}

/// The first seeds from here include several uplinks that cannot work.
const FIRST_SEED: u64 = 4;
const SEEDS: u64 = 4;
const CONCURRENT_SEEDS: usize = 4;
const CHANGES: [Change; 4] =
    [Change::FibreLosesDefaultRoutes, Change::FibreFallsSilent, Change::LteLosesRules, Change::VpnTakesRoute];
const TARGETS: [Target; 8] = [
    Target::Literals(&[V4]),
    Target::Literals(&[V6]),
    Target::Literals(&[V4, V6]),
    Target::Name,
    Target::Name,
    Target::NameBehindVpn,
    Target::Site(V4),
    Target::Site(V6),
];
