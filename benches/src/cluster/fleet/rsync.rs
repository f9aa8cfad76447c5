//! rsync fan-out: the source runs one client for each receiver's daemon, all at once and without encryption.
use std::process::Stdio;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::RsyncDaemon;
use dwcp_testkit::{Need, Process};
use dwcp_wan::star::Star;

use super::lab::{Distributor, Lab};
use crate::runner::require;

pub(crate) struct FanOut<'a> {
    lab: &'a Lab,
    /// By site. The source's daemon is idle.
    daemons: Vec<RsyncDaemon>,
    /// Each receiver's site and its client at the source.
    clients: Vec<(usize, Process)>,
}

impl<'a> FanOut<'a> {
    pub(crate) fn start(lab: &'a Lab) -> Result<Self> {
        require(Need::RsyncDaemon)?;
        let start = |site| {
            lab.star.site(site).run(|| RsyncDaemon::start(&lab.data(site), &Star::address(site).to_string()))
        };
        let daemons = (0..lab.sites()).map(start).collect::<Result<_>>()?;
        Ok(Self { lab, daemons, clients: Vec::new() })
    }
}

impl Distributor for FanOut<'_> {
    fn begin(&mut self) -> Result<()> {
        self.clients.clear();
        for site in 1..self.lab.sites() {
            let mut client = self.daemons[site].client(&self.lab.payload(0), "");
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
        self.daemons.iter().map(|daemon| daemon.process.id()).collect()
    }

    fn kill(&mut self, site: usize) {
        self.daemons[site].process.kill();
        self.clients.retain(|(receiver, _)| *receiver != site);
    }
}
