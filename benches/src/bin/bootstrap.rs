//! `bench bootstrap`: what the temporary nodes of `dwcp sync` cost, through a real sshd on an emulated link. `start`
//! compares copying one small file with `ssh HOST true`. `rate` compares copying a large file with the same command
//! between two new configured nodes. Arguments select the rows whose label contains all of them.
//!
//! Targets: less than 0.5 s on top of the login, and 0.9 of a configured node's rate.
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::{EmulatedLink, FIRST, LINKS, LOCAL_LINK, SECOND, SLOW_LINK};
use dwcp_benches::full_node::{FullNode, Setup};
use dwcp_benches::measure::median;
use dwcp_benches::report::load;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::setting;
use dwcp_benches::ssh_server::SshServer;

fn main() -> Result<()> {
    if let Some(reason) = dwcp_wan::unavailable() {
        println!("bench bootstrap: skipped: {reason}");
        return Ok(());
    }
    let (words, scratch): (Vec<String>, _) = (std::env::args().skip(1).collect(), Scratch::new()?);
    let starts = [&LOCAL_LINK, &LINKS[0], &LINKS[1]].map(|link| ("start", link));
    for (kind, link) in
        starts.into_iter().chain([&SLOW_LINK, &LINKS[0], &LINKS[3]].map(|link| ("rate", link)))
    {
        let label = format!("{kind} {}", link.name);
        if !words.iter().all(|word| label.contains(word)) {
            continue;
        }
        let wan = EmulatedLink::create(link)?;
        let Some(server) = SshServer::start(&wan, &scratch)? else {
            println!("bench bootstrap: skipped: sshd is not installed");
            return Ok(());
        };
        let bench = Bench { wan: &wan, server, scratch: &scratch };
        let result = if kind == "start" { bench.start()? } else { bench.rate()? };
        println!("{label}: {result}; load {}", load());
        if let Some(reason) = wan.close()?.void() {
            println!("bench bootstrap: {reason}");
        }
    }
    Ok(())
}

struct Bench<'a> {
    wan: &'a EmulatedLink,
    server: SshServer,
    scratch: &'a Scratch,
}

impl Bench<'_> {
    fn start(&self) -> Result<String> {
        let source = self.scratch.file("small", 1000)?;
        let [login, ours, inside] = medians(5, || {
            let login = self.login()?;
            Ok([login, self.temporary(&source, "")? - login, self.temporary(&source, "none")? - login])
        })?;
        Ok(format!(
            "login {login:.2} s; dwcp sync adds {ours:.2} s (target: 0.5), or {inside:.2} s inside ssh"
        ))
    }

    /// The file takes ten seconds at the link's rate. The login is not counted, but the nodes' start and stop are.
    fn rate(&self) -> Result<String> {
        let source = self.scratch.file("large", self.wan.link.rate_bits_per_s / 8 * 10)?;
        let [configured, ours, ratio] = medians(3, || {
            let (configured, ours) =
                (self.configured(&source)?, self.temporary(&source, "")? - self.login()?);
            Ok([configured, ours, configured / ours])
        })?;
        Ok(format!(
            "configured {configured:.2} s, temporary {ours:.2} s: {ratio:.2} of the rate (target: 0.9)"
        ))
    }

    fn login(&self) -> Result<f64> {
        self.seconds(Command::new("ssh").args(self.server.client_options()).args([SECOND, "true"]))
    }

    fn temporary(&self, source: &Path, ports: &str) -> Result<f64> {
        let (to, mut command) = (self.scratch.fresh("to")?, Command::new(program()?));
        command.args(["sync", "-a", "-e"]).arg(format!("ssh {}", self.server.client_options().join(" ")));
        command.arg("--dwcp-path").arg(program()?).env("DWCP_SYNC_PORTS", ports);
        self.copy(&mut command, source, &format!("root@{SECOND}"), &to)
    }

    fn configured(&self, source: &Path) -> Result<f64> {
        let start = |name, namespace, host| {
            let home = self.scratch.fresh(name)?;
            FullNode::start_with(Setup {
                home,
                name,
                namespace: Some(namespace),
                host,
                settings: String::new(),
            })
        };
        let (near, far) = (start("near", self.wan.first(), FIRST)?, start("far", self.wan.second(), SECOND)?);
        far.set_peers(&[(&near, "")])?;
        near.set_peers(&[(&far, &far.peer_address)])?;
        let mut command = Command::new(program()?);
        command.args(["sync", "-a"]).env("DWCP_RUNTIME_DIR", self.scratch.path().join("near/run"));
        let seconds = self.copy(&mut command, source, "far", &far.export())?;
        drop((near, far));
        self.scratch.fresh("near").and(self.scratch.fresh("far")).map(|_| seconds)
    }

    fn copy(&self, command: &mut Command, source: &Path, host: &str, to: &Path) -> Result<f64> {
        let copy = to.join("copy");
        let seconds = self.seconds(command.arg(source).arg(format!("{host}:{}", copy.display())))?;
        same(source, &copy)?;
        std::fs::remove_file(copy)?;
        Ok(seconds)
    }

    fn seconds(&self, command: &mut Command) -> Result<f64> {
        let started = Instant::now();
        let status = self.wan.first().run(|| command.stdin(Stdio::null()).status())?;
        ensure!(status.success(), "{command:?}: {status}");
        Ok(started.elapsed().as_secs_f64())
    }
}

/// The median of each value that a round returns.
fn medians<const N: usize>(rounds: u64, round: impl Fn() -> Result<[f64; N]>) -> Result<[f64; N]> {
    let results = (0..setting("DWCP_BENCH_ROUNDS", rounds)).map(|_| round()).collect::<Result<Vec<_>>>()?;
    Ok(std::array::from_fn(|index| median(results.iter().map(|result| result[index]).collect())))
}

/// The command that was built with this benchmark. It finds the daemons next to itself.
fn program() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("dwcp"))
}
