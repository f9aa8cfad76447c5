//! DWCP: one node per site with one worker and otherwise default settings, driven by the `dwcp` command. The nodes are
//! not told the rates of their links.
use anyhow::{Context as _, Result, bail, ensure};
use dwcp_testkit::{Node, Setup, try_until};
use dwcp_wan::star::Star;
use serde_json::{Value, json};

use super::lab::{Distributor, Lab, PAYLOAD};
use crate::harness::full_node::{export_to_members, unpin};
use crate::runner::Build;

pub(crate) struct Fleet<'a> {
    lab: &'a Lab,
    mode: Mode,
    routes: Routes,
    nodes: dwcp_testkit::Fleet,
    /// One for each site except the source, which founds the cluster.
    invitations: Vec<String>,
    /// The route of the current order or transfer.
    route: String,
}

/// What is timed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// An order to all other sites.
    Order,
    /// `dwcp send` to the last site.
    Send,
    /// The last site joins and adds its export, and then receives an order.
    Join,
}

/// The sites that have a role in the routes between members.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Routes {
    pub(crate) dialling_out: &'static [usize],
    /// It receives no copy.
    pub(crate) relay: Option<usize>,
}

impl<'a> Fleet<'a> {
    /// Starts the nodes and forms the cluster.
    pub(crate) fn start(build: &Build, lab: &'a Lab, mode: Mode, routes: Routes) -> Result<Self> {
        let nodes =
            dwcp_testkit::Fleet::launch((0..lab.sites()).map(|site| setup(build, lab, site, routes)))?;
        let mut fleet = Self { lab, mode, routes, nodes, invitations: Vec::new(), route: String::new() };
        fleet.nodes[0].try_ok(&format!("cluster init --address {}:6000", Star::address(0)))?;
        fleet.export(0)?;
        let invitations = fleet.nodes[0].try_ok(&format!("cluster token --count {}", lab.sites() - 1))?;
        fleet.invitations = invitations.lines().map(str::to_owned).collect();
        let members = if mode == Mode::Join { lab.sites() - 1 } else { lab.sites() };
        (1..members).try_for_each(|site| fleet.join(site))?;
        fleet.nodes.try_wait_for_members(members)?;
        if !routes.dialling_out.is_empty() {
            // The relay's offer and the signalling connections take a moment. A ping dials like a transfer.
            let (first, last) = (0, lab.sites() - 1);
            for (from, to) in [(first, last), (last, first)] {
                let ping = format!("ping site{to} --count 1");
                try_until("the sites reach each other", || fleet.nodes[from].try_ok(&ping).is_ok())?;
            }
        }
        fleet.pids().into_iter().try_for_each(unpin)?;
        Ok(fleet)
    }

    /// Fails unless every node reaches all other members.
    pub(crate) fn check_all_reached(&self) -> Result<()> {
        for site in 0..self.lab.sites() {
            let list = self.get(site, "/api/v1/dwcp/cluster/members")?;
            let members = list["members"].as_array().context("the list has no members")?;
            let reached = members.iter().filter(|member| member["reached"] != false).count();
            ensure!(reached == self.lab.sites(), "site{site} does not reach all members: {list}");
        }
        Ok(())
    }

    fn join(&self, site: usize) -> Result<()> {
        let invitation = self.invitations.get(site - 1).context("too few invitations")?;
        let dials_out = self.routes.dialling_out.contains(&site);
        let address =
            if dials_out { String::new() } else { format!(" --address {}:6000", Star::address(site)) };
        self.nodes[site].try_ok(&format!("cluster join --token {invitation}{address}"))?;
        self.export(site)
    }

    fn export(&self, site: usize) -> Result<()> {
        export_to_members(&self.nodes[site], "data", &self.lab.data(site))
    }

    fn get(&self, site: usize, route: &str) -> Result<Value> {
        self.nodes[site].get(route).with_context(|| format!("site{site} does not answer GET {route}"))
    }
}

fn setup(build: &Build, lab: &Lab, site: usize, routes: Routes) -> Setup {
    // The nodes share one cgroup, so each node's eBPF programs would also run for the packets of all others.
    let mut settings = json!({"dataplane": {"workers": 1}, "ebpf": {"enabled": false}});
    // Only a site with a role gets these keys, so releases without them can be measured in the other rows.
    if routes.dialling_out.contains(&site) {
        settings["fleet"]["dial_out"] = json!(true);
    }
    if routes.relay == Some(site) {
        settings["fleet"]["relay"] = json!("10Gbps");
    }
    let host = build.host().in_network(lab.star.site(site));
    Setup::new(format!("site{site}").leak(), &lab.home(site)).on(host).with(&settings)
}

impl Distributor for Fleet<'_> {
    fn begin(&mut self) -> Result<()> {
        let last = self.lab.sites() - 1;
        if self.mode == Mode::Join {
            self.join(last)?;
        }
        let (collection, words) = if self.mode == Mode::Send {
            ("transfers", format!("send {} site{last}:data/", self.lab.payload(0).display()))
        } else if self.mode == Mode::Join || last == 1 || self.routes.relay.is_some() {
            ("orders", format!("copy site0:data/{PAYLOAD} site{last}:data/"))
        } else {
            ("orders", format!("replicate site0:data/{PAYLOAD} --to all --into data/"))
        };
        let created: Value =
            serde_json::from_str(&self.nodes[0].try_ok(&format!("{words} --detach --json"))?)?;
        self.route = format!("/api/v1/dwcp/{collection}/{}", created["id"]);
        Ok(())
    }

    fn done(&mut self) -> Result<Vec<usize>> {
        let status = self.get(0, &self.route)?;
        if ["failed", "partial", "cancelled"].iter().any(|state| status["state"] == *state) {
            bail!("{status}");
        }
        if self.mode == Mode::Send {
            return Ok(if status["state"] == "done" { vec![self.lab.sites() - 1] } else { Vec::new() });
        }
        let receivers = status["receivers"].as_array().context("the order has no receivers")?;
        let done = receivers.iter().filter(|receiver| receiver["state"] == "done");
        Ok(done
            .filter_map(|receiver| receiver["name"].as_str()?.strip_prefix("site")?.parse().ok())
            .collect())
    }

    fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::supervisor).collect()
    }
}
