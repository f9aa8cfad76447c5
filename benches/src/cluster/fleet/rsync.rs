//! rsync fan-out: the source runs one client for each receiver's daemon, all at once and without encryption.
use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::await_listener;
use dwcp_testkit::Process;
use dwcp_wan::star::Star;

use crate::lab::{Distributor, Lab};

pub(crate) struct FanOut<'a> {
    lab: &'a Lab,
    /// By site. The source's daemon is idle.
    daemons: Vec<Process>,
    /// Each receiver's site and its client at the source.
    clients: Vec<(usize, Process)>,
}

impl<'a> FanOut<'a> {
    pub(crate) fn start(lab: &'a Lab) -> Result<Self> {
        let mut daemons = Vec::new();
        for site in 0..lab.sites() {
            let (path, data) = (lab.home(site).join("rsyncd.conf"), lab.data(site));
            let head = "use chroot = no\nuid = 0\ngid = 0\nreverse lookup = no\nlog file = /dev/stderr\n";
            fs::write(&path, format!("{head}[data]\npath = {}\nread only = no\n", data.display()))?;
            let mut daemon = Command::new("rsync");
            daemon.args([
                "--daemon",
                "--no-detach",
                &format!("--port={PORT}"),
                &format!("--config={}", path.display()),
            ]);
            daemons.push(lab.spawn(site, daemon.stdin(Stdio::null()))?);
            await_listener(lab.star.site(site), PORT)?;
        }
        Ok(Self { lab, daemons, clients: Vec::new() })
    }
}

impl Distributor for FanOut<'_> {
    fn begin(&mut self) -> Result<()> {
        self.clients.clear();
        for site in 1..self.lab.sites() {
            let mut client = Command::new("rsync");
            client
                .arg("-a")
                .arg(self.lab.payload(0))
                .arg(format!("rsync://{}:{PORT}/data/", Star::address(site)));
            self.clients.push((site, self.lab.spawn(0, client.stdin(Stdio::null()))?));
        }
        Ok(())
    }

    fn done(&mut self) -> Result<Vec<usize>> {
        let mut done = Vec::new();
        for (site, client) in &mut self.clients {
            if let Some(status) = client.try_wait()? {
                ensure!(status.success(), "rsync to site {site}: {status}");
                done.push(*site);
            }
        }
        Ok(done)
    }

    fn pids(&self) -> Vec<u32> {
        self.daemons.iter().map(|process| process.id()).collect()
    }

    fn kill(&mut self, site: usize) {
        self.daemons[site].kill();
        self.clients.retain(|(receiver, _)| *receiver != site);
    }
}

const PORT: u16 = 873;
