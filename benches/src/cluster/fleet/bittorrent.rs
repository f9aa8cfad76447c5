//! BitTorrent with libtorrent: a private torrent without a tracker, and a full mesh of TCP connections. Each peer is
//! the Python program `bittorrent.py`, which takes commands on its standard input.
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Process;
use dwcp_wan::star::Star;

use super::lab::{Distributor, Lab};
use crate::harness::measure::run_command;
use crate::runner::{Skipped, tool};

pub(crate) struct Swarm<'a> {
    lab: &'a Lab,
    peers: Vec<Process>,
    /// By site; `None` after a kill.
    answers: Vec<Option<BufReader<ChildStdout>>>,
}

impl<'a> Swarm<'a> {
    pub(crate) fn start(lab: &'a Lab) -> Result<Self> {
        let has_library = run_command(tool(PYTHON)?.args(["-c", "import libtorrent"])).is_ok();
        ensure!(has_library, Skipped("python3-libtorrent is not installed".to_owned()));
        let mut swarm = Self { lab, peers: Vec::new(), answers: Vec::new() };
        for site in 0..lab.sites() {
            let mut command = Command::new(PYTHON);
            command
                .args(["-c", include_str!("bittorrent.py"), &Star::address(site).to_string()])
                .arg(lab.data(site));
            let mut peer = lab.spawn(site, command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
            swarm.answers.push(peer.stdout.take().map(BufReader::new));
            swarm.peers.push(peer);
        }
        swarm.ask(|_| Some("connect".to_owned()))?;
        Ok(swarm)
    }

    /// Sends each live peer its command, if it has one, and then waits for all of them. Returns those that answered
    /// `done`.
    fn ask(&mut self, command: impl Fn(usize) -> Option<String>) -> Result<Vec<usize>> {
        let mut asked = Vec::new();
        for (site, (peer, answers)) in self.peers.iter_mut().zip(&mut self.answers).enumerate() {
            if let (Some(line), Some(answers)) = (command(site), answers) {
                writeln!(peer.stdin.as_mut().context("the input is a pipe")?, "{line}")?;
                asked.push((site, answers));
            }
        }
        let mut done = Vec::new();
        for (site, answers) in asked {
            let mut answer = String::new();
            ensure!(answers.read_line(&mut answer)? > 0, "the peer at site {site} has exited");
            done.extend((answer == "done\n").then_some(site));
        }
        Ok(done)
    }
}

impl Distributor for Swarm<'_> {
    fn begin(&mut self) -> Result<()> {
        // The torrent reaches the peers through the file system, so its transfer is not counted.
        let (payload, torrent) = (self.lab.payload(0), self.lab.home(0).join("torrent"));
        self.ask(|site| (site == 0).then(|| format!("create {} {}", payload.display(), torrent.display())))?;
        self.ask(|site| Some(format!("{} {}", if site == 0 { "seed" } else { "fetch" }, torrent.display())))?;
        let earlier = |site| (0..site).map(|other| format!(" {}", Star::address(other))).collect::<String>();
        self.ask(|site| Some(format!("connect{}", earlier(site)))).map(drop)
    }

    fn done(&mut self) -> Result<Vec<usize>> {
        self.ask(|site| (site > 0).then(|| "status".to_owned()))
    }

    fn pids(&self) -> Vec<u32> {
        self.peers.iter().map(|process| process.id()).collect()
    }

    fn kill(&mut self, site: usize) {
        self.peers[site].kill();
        self.answers[site] = None;
    }
}

/// Debian's interpreter, for which the package python3-libtorrent is installed.
const PYTHON: &str = "/usr/bin/python3";
