//! DWCP: one node per site with one worker and otherwise default settings, driven by the `dwcp` command. The nodes are
//! not told the rates of their links.
use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use dwcp_wan::star::Star;
use serde_json::Value;

use crate::http;
use crate::lab::{Distributor, Lab, PAYLOAD, SETUP_TIMEOUT, wait_until};
use crate::process::Process;

pub(crate) struct Fleet<'a> {
    lab: &'a Lab,
    mode: Mode,
    routes: Routes,
    program: PathBuf,
    nodes: Vec<Process>,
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
    pub(crate) fn start(lab: &'a Lab, mode: Mode, routes: Routes) -> Result<Self> {
        let program = match std::env::var_os("DWCP_BENCH_PROGRAMS") {
            Some(directory) => PathBuf::from(directory).join("dwcp"),
            None => std::env::current_exe()?.with_file_name("dwcp"),
        };
        let mut fleet = Self {
            lab,
            mode,
            routes,
            program,
            nodes: Vec::new(),
            invitations: Vec::new(),
            route: String::new(),
        };
        for site in 0..lab.sites() {
            fleet.nodes.push(fleet.spawn(site)?);
        }
        for site in 0..lab.sites() {
            wait_until("the nodes are ready", || fleet.get(site, "/ready").is_ok())?;
        }
        fleet.run(0, &format!("cluster init --address {}:6000", Star::address(0)))?;
        fleet.export(0)?;
        let invitations = fleet.run(0, &format!("cluster token --count {}", lab.sites() - 1))?;
        fleet.invitations = invitations.lines().map(str::to_owned).collect();
        let members = if mode == Mode::Join { lab.sites() - 1 } else { lab.sites() };
        (1..members).try_for_each(|site| fleet.join(site))?;
        for site in 0..members {
            wait_until("every node lists all members", || {
                let list = fleet.get(site, "/api/v1/dwcp/cluster/members").unwrap_or_default();
                list["members"].as_array().is_some_and(|listed| listed.len() == members)
            })?;
        }
        if !routes.dialling_out.is_empty() {
            // The relay's offer and the signalling connections take a moment. A ping dials like a transfer.
            let (first, last) = (0, lab.sites() - 1);
            for (from, to) in [(first, last), (last, first)] {
                let ping = format!("ping site{to} --count 1");
                wait_until("the sites reach each other", || fleet.run(from, &ping).is_ok())?;
            }
        }
        fleet.nodes.iter().try_for_each(Process::unpin)?;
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

    fn spawn(&self, site: usize) -> Result<Process> {
        let home = self.lab.home(site);
        // The nodes share one cgroup, so each node's eBPF programs would also run for the packets of all others.
        let text =
            format!("node: {{name: site{site}}}\ndataplane: {{workers: 1}}\nebpf: {{enabled: false}}\n");
        let dial_out = self.routes.dialling_out.contains(&site);
        let relay = if self.routes.relay == Some(site) { "10Gbps" } else { "0" };
        // Releases without these keys can be measured in the other rows.
        let has_role = dial_out || self.routes.relay == Some(site);
        let fleet = if has_role {
            format!("fleet: {{dial_out: {dial_out}, relay: {relay}}}\n")
        } else {
            String::new()
        };
        fs::write(home.join("dwcp.yaml"), text + &fleet)?;
        let mut command = self.command();
        command.args(["server", "--config"]).arg(home.join("dwcp.yaml"));
        command.arg("--state-dir").arg(home.join("state")).arg("--runtime-dir").arg(home.join("run"));
        self.lab.spawn(site, command.stdout(self.lab.log(site)?))
    }

    fn join(&self, site: usize) -> Result<()> {
        let invitation = self.invitations.get(site - 1).context("too few invitations")?;
        let dials_out = self.routes.dialling_out.contains(&site);
        let address =
            if dials_out { String::new() } else { format!(" --address {}:6000", Star::address(site)) };
        self.run(site, &format!("cluster join --token {invitation}{address}"))?;
        self.export(site)
    }

    /// Deltas need read access.
    fn export(&self, site: usize) -> Result<()> {
        let directory = self.lab.data(site);
        self.run(site, &format!("exports add data {} --access read-write --members all", directory.display()))
            .map(drop)
    }

    /// Runs `dwcp` at a site, and returns its standard output.
    fn run(&self, site: usize, words: &str) -> Result<String> {
        let mut command = self.command();
        command
            .arg("--socket")
            .arg(self.socket(site))
            .args(words.split(' '))
            .env("HOME", self.lab.home(site));
        let output = self.lab.star.site(site).run(|| command.output())?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "site{site}$ dwcp {words}: {}: {stderr}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // A node reads these variables as configuration.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DWCP_")) {
            command.env_remove(name);
        }
        command.stdin(Stdio::null());
        command
    }

    fn get(&self, site: usize, route: &str) -> Result<Value> {
        let socket = UnixStream::connect(self.socket(site))?;
        socket.set_read_timeout(Some(SETUP_TIMEOUT))?;
        http::request(socket, &format!("GET {route}"), "")
    }

    fn socket(&self, site: usize) -> PathBuf {
        self.lab.home(site).join("run/control.sock")
    }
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
        let created: Value = serde_json::from_str(&self.run(0, &format!("{words} --detach --json"))?)?;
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

    fn processes(&mut self) -> &mut [Process] {
        &mut self.nodes
    }
}
