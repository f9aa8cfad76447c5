//! A cluster with one member at each site, and the requests that an operator sends to it.
use std::ops::Range;
use std::rc::Rc;

use dwcp_api::{Priority, SafeguardedOrderRequest};
use dwcp_member::fleet::Fleet;
use dwcp_member::fleet::reports::summary;
use dwcp_member::swarm::OrderKey;
use dwcp_orchestration::order::OrderId;
use serde_json::json;

use crate::fleet::{Layout, World};
use crate::fluid::{Connection, Delivery, FluidDataplane, Timing};

/// The members, and the network that carries their orders.
pub(super) struct Testbed {
    pub(super) world: World,
    dataplane: Rc<FluidDataplane>,
}

/// The fixed properties of an order.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    /// Distinguishes its destination from those of the other orders, which would otherwise wait for each other.
    pub(super) name: u64,
    /// The source, then the receivers.
    pub(super) sites: Vec<usize>,
    pub(super) bytes: u64,
}

impl Testbed {
    /// Starts the members, and waits until they have heard of each other. No link is measured yet.
    pub(super) fn new(seed: u64, connections: Vec<Connection>, timing: Timing) -> Self {
        let config = |it: &Connection| format!("fleet: {{forward: {}}}\n{EXPORTS}", it.site.forwards);
        let configs: Vec<String> = connections.iter().map(config).collect();
        let dataplane = Rc::new(FluidDataplane::new(connections, timing));
        let mut world =
            World::new(seed, Layout::ManyVoters, &configs, Rc::<FluidDataplane>::clone(&dataplane));
        world.cluster.change_members(|members| {
            for (member, region) in members.iter_mut().zip(REGIONS.cycle()) {
                member.region = region.to_string();
            }
        });
        Rc::clone(&dataplane).start(&mut world);
        world.run(WARM_UP_S);
        Self { world, dataplane }
    }

    /// The virtual time.
    pub(super) fn now_s(&self) -> f64 {
        self.world.now_ms() as f64 / 1000.0
    }

    /// Converts a virtual time to that of the members' clocks, which agree.
    pub(super) fn unix_ms(&self, virtual_ms: u64) -> u64 {
        self.world.nodes[0].unix_ms() - self.world.now_ms() + virtual_ms
    }

    /// The state of the member at a source's site.
    pub(super) fn fleet(&self, site: usize) -> &Fleet {
        self.world.fleet(site).expect("no source crashes")
    }

    /// The key of an order that the member at `site` has in its records.
    pub(super) fn key(&self, site: usize, id: OrderId) -> OrderKey {
        summary(self.fleet(site)).ledgers[&id].swarm_key()
    }

    /// What a site has really done in an order.
    pub(super) fn delivery(&self, key: OrderKey, site: usize) -> Delivery {
        self.dataplane.deliveries(key).map_or_else(Delivery::default, |deliveries| deliveries[site])
    }

    /// When the last of `sites` had all pieces of an order.
    pub(super) fn last_end_ms(&self, key: OrderKey, sites: &[usize]) -> Option<u64> {
        sites.iter().try_fold(0, |last_ms, &site| Some(self.delivery(key, site).completed_ms?.max(last_ms)))
    }
}

impl Shape {
    /// The request for this order. `due_in_s` counts from its submission.
    pub(super) fn request(&self, priority: Priority, due_in_s: Option<f64>) -> SafeguardedOrderRequest {
        let receivers: Vec<String> = self.sites[1..].iter().map(|site| format!("n{site}")).collect();
        let request = json!({
            "source": format!("n{}", self.sites[0]),
            "path": format!("out/{}/", self.bytes),
            "to": receivers.join(","),
            "into": format!("in/{}/", self.name),
            "priority": priority,
            "by": due_in_s.map(|seconds| format!("{}ms", (seconds * 1000.0) as u64)),
        });
        serde_json::from_value(request).expect("the request is valid")
    }
}

pub(super) const OPERATOR: &str = "operator";
/// The virtual time at which a new testbed is ready.
pub(super) const WARM_UP_S: u64 = 3;
const EXPORTS: &str = "exports: [{name: out, path: /out, access: read, members: all}, \
                       {name: in, path: /in, access: write, members: all}]";
const REGIONS: Range<u8> = 0..3;
