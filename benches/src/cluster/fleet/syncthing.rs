//! Syncthing: a full mesh of devices with static addresses that share one folder. Discovery, relays, NAT traversal,
//! upgrades, and usage and crash reports are off.
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::{await_listener, payload};
use dwcp_testkit::{Need, Process, try_until};
use dwcp_wan::star::Star;
use serde_json::Value;

use super::http;
use super::lab::{Distributor, Lab, SETUP_TIMEOUT};
use crate::runner::require;

pub(crate) struct Mesh<'a> {
    lab: &'a Lab,
    devices: Vec<Process>,
    /// The source's files.
    files: Vec<Stamp>,
    /// By site, how many of `files` have been seen there.
    arrived: Vec<usize>,
}

/// Syncthing gives a file its name and its time only when it is complete.
#[derive(PartialEq)]
struct Stamp {
    /// Relative to the shared directory.
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

impl<'a> Mesh<'a> {
    pub(crate) fn start(lab: &'a Lab) -> Result<Self> {
        require(Need::Program("syncthing"))?;
        let ids: Vec<String> =
            (0..lab.sites()).map(|site| generate_identity(lab, site)).collect::<Result<_>>()?;
        let mut mesh = Self { lab, devices: Vec::new(), files: Vec::new(), arrived: Vec::new() };
        for site in 0..lab.sites() {
            fs::write(lab.home(site).join("config.xml"), configuration(lab, site, &ids))?;
            let mut command = syncthing(lab, site, "serve");
            command.args(["--no-browser", "--no-restart", "--no-upgrade"]).stdout(lab.log(site)?);
            // This variable skips the monitor process, which would count as memory.
            mesh.devices.push(lab.spawn(site, command.env("STMONITORED", "1"))?);
            lab.star.site(site).run(|| await_listener(PORT))?;
        }
        for site in 0..lab.sites() {
            try_until("Syncthing is connected to all devices", || {
                let listed = mesh.request(site, "GET /rest/system/connections").unwrap_or_default();
                ids.iter().filter(|id| listed["connections"][id]["connected"] == true).count()
                    == ids.len() - 1
            })?;
        }
        Ok(mesh)
    }

    fn request(&self, site: usize, request: &str) -> Result<Value> {
        let socket = self.lab.star.site(site).run(|| TcpStream::connect(API))?;
        socket.set_read_timeout(Some(SETUP_TIMEOUT))?;
        http::request(socket, request, &format!("X-API-Key: {API_KEY}\r\n"))
    }

    fn stamp(&self, site: usize, path: PathBuf) -> Option<Stamp> {
        let metadata = fs::metadata(self.lab.data(site).join(&path)).ok()?;
        Some(Stamp { path, bytes: metadata.len(), modified: metadata.modified().ok()? })
    }
}

impl Distributor for Mesh<'_> {
    fn begin(&mut self) -> Result<()> {
        self.request(0, "POST /rest/db/scan?folder=data")?;
        let stamp = |path: PathBuf| self.stamp(0, path.strip_prefix(self.lab.data(0)).ok()?.to_owned());
        let files: Option<_> = payload::files(&self.lab.payload(0))?.into_iter().map(stamp).collect();
        self.files = files.context("a file of the source is unreadable")?;
        self.arrived = vec![0; self.lab.sites()];
        Ok(())
    }

    fn done(&mut self) -> Result<Vec<usize>> {
        for site in 1..self.lab.sites() {
            let is_there = |file: &&Stamp| self.stamp(site, file.path.clone()).as_ref() == Some(file);
            let more = self.files[self.arrived[site]..].iter().take_while(is_there).count();
            self.arrived[site] += more;
        }
        Ok((1..self.lab.sites()).filter(|&site| self.arrived[site] == self.files.len()).collect())
    }

    fn pids(&self) -> Vec<u32> {
        self.devices.iter().map(|process| process.id()).collect()
    }
}

fn syncthing(lab: &Lab, site: usize, subcommand: &str) -> Command {
    let mut command = Command::new("syncthing");
    command.args([subcommand, "--no-default-folder", "--skip-port-probing", "--home"]).arg(lab.home(site));
    command.stdin(Stdio::null());
    command
}

/// Creates a device's key, and returns its ID.
fn generate_identity(lab: &Lab, site: usize) -> Result<String> {
    let status = lab.spawn(site, syncthing(lab, site, "generate").stdout(lab.log(site)?))?.wait()?;
    ensure!(status.success(), "syncthing generate: {status}");
    let generated = fs::read_to_string(lab.home(site).join("config.xml"))?;
    let id = generated.split_once("<device id=\"").and_then(|(_, rest)| rest.split('"').next());
    id.map(str::to_owned).context("the generated configuration has no device")
}

/// Devices announce partial files every second instead of every five, and request at most 16 MiB at once, which is the
/// minimum. Both make them take more blocks from each other and fewer from the source.
fn configuration(lab: &Lab, site: usize, ids: &[String]) -> String {
    let address = |site| format!("tcp4://{}:{PORT}", Star::address(site));
    let shared: String = ids.iter().map(|id| format!(r#"<device id="{id}"/>"#)).collect();
    // A device dials only those that started before it. Two devices that dial each other at once drop both connections.
    let device = |(other, id)| {
        let dialled = if other < site { address(other) } else { "dynamic".to_owned() };
        format!(r#"<device id="{id}"><address>{dialled}</address></device>"#)
    };
    let devices: String = ids.iter().enumerate().map(device).collect();
    let (path, listen) = (lab.data(site).display().to_string(), address(site));
    format!(
        r#"<configuration version="36">
  <folder id="data" path="{path}" type="sendreceive" rescanIntervalS="0" fsWatcherEnabled="false">
    {shared}
    <order>random</order>
    <pullerMaxPendingKiB>16384</pullerMaxPendingKiB>
    <weakHashThresholdPct>25</weakHashThresholdPct>
    <caseSensitiveFS>true</caseSensitiveFS>
  </folder>
  {devices}
  <gui enabled="true" tls="false"><address>{API}</address><apikey>{API_KEY}</apikey></gui>
  <options>
    <listenAddress>{listen}</listenAddress>
    <globalAnnounceEnabled>false</globalAnnounceEnabled>
    <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled>
    <natEnabled>false</natEnabled>
    <stunKeepaliveStartS>0</stunKeepaliveStartS>
    <urAccepted>-1</urAccepted>
    <crashReportingEnabled>false</crashReportingEnabled>
    <autoUpgradeIntervalH>0</autoUpgradeIntervalH>
    <startBrowser>false</startBrowser>
    <reconnectionIntervalS>5</reconnectionIntervalS>
    <progressUpdateIntervalS>1</progressUpdateIntervalS>
    <setLowPriority>false</setLowPriority>
  </options>
</configuration>
"#
    )
}

const PORT: u16 = 22_000;
/// Reachable only inside a site's namespace.
const API: &str = "127.0.0.1:8384";
const API_KEY: &str = "benchmark";
