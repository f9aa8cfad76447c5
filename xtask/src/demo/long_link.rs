//! Compares DWCP with rsync over an emulated long link: a first copy of a release, and then its next version. Both tools
//! are timed as commands, the link's own counters give the bytes sent, and every copy is verified.
use std::ffi::OsStr;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::node::{EXPORT, Node};
use super::release::Release;
use super::{SENDER, cleanup::Janitor, emulator, json::Fields as _, network::Site, report, verify};
use crate::shell;

/// The size of the comparison.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scale {
    /// The most that is sent of the program.
    program_bytes: u64,
    rtt_ms: u32,
}

pub(super) const FULL: Scale = Scale { program_bytes: 64 << 20, rtt_ms: 150 };
/// For `--short`. Small transfers consist mostly of round trips, so only a lower RTT shortens them.
pub(super) const SHORT: Scale = Scale { program_bytes: super::versions::SHORT_BYTES, rtt_ms: 60 };
/// The release and its two copies, and the sender's stored versions.
pub(super) const SPACE_BYTES: u64 = 6 * FULL.program_bytes;

const RATE_MBIT_PER_S: u32 = 200;
/// The emulator's addresses of both ends.
const ADDRESSES: [&str; 2] = ["10.78.0.1", "10.78.0.2"];
const RSYNC_MAX: Duration = Duration::from_secs(120);

/// What one command cost.
#[derive(Debug, Clone, Copy)]
struct Cost {
    seconds: f64,
    /// Bytes that the sender put on the link, including headers.
    sent_bytes: u64,
}

/// One version, as both tools sent it.
struct Comparison {
    title: &'static str,
    dwcp: Cost,
    rsync: Cost,
}

/// Runs the comparison, or prints why it is skipped.
///
/// # Errors
/// A transfer fails, or a copy differs from the source.
pub(super) fn show(run: &Path, programs: &Path, scale: Scale, janitor: &mut Janitor) -> Result<()> {
    let Scale { program_bytes, rtt_ms } = scale;
    let (namespaces, _emulator) = match emulate(programs, rtt_ms, janitor) {
        Ok(link) => link,
        Err(reason) => {
            println!("\ndemo: skipped the comparison with rsync over an emulated long link: {reason:#}");
            return Ok(());
        }
    };
    println!("\ndemo: two new nodes on an emulated link of {RATE_MBIT_PER_S} Mbit/s and {rtt_ms} ms RTT");
    let run = run.join("long");
    let site = |end: usize| Site::on_link(&namespaces[end], ADDRESSES[end]);
    let berlin = Node::start(SENDER, site(0), &run, programs, janitor)?;
    let paris = Node::start("paris", site(1), &run, programs, janitor)?;
    berlin.pair_with(&paris)?;
    let mut daemon = RsyncDaemon::start(&paris, janitor)?;
    let release = Release::create(run.join("release"), programs, program_bytes)?;
    let result = send_both_versions(&release, [&berlin, &paris], &daemon.copy);
    // The link ends here, so these processes would be of no use with `--keep`.
    berlin.kill();
    paris.kill();
    let stopped = daemon.stop();
    print(&result?, rtt_ms);
    stopped
}

fn emulate(programs: &Path, rtt_ms: u32, janitor: &mut Janitor) -> Result<(Vec<String>, Child)> {
    ensure!(shell::find("rsync").is_some(), "rsync is not installed");
    emulator::start(
        programs,
        &format!("--there rate={RATE_MBIT_PER_S}mbit,delay={}ms", rtt_ms / 2),
        2,
        janitor,
    )
}

fn send_both_versions(release: &Release, nodes: [&Node; 2], rsync_copy: &Path) -> Result<[Comparison; 2]> {
    let first = send("first copy", &release.root, nodes, rsync_copy)?;
    nodes[0].wait_until("to store the baseline", || {
        Ok((nodes[0].try_json(&["stats", "compression"])?.number("baselines_synced") > 0.0).then_some(()))
    })?;
    release.update()?;
    Ok([first, send("next version", &release.root, nodes, rsync_copy)?])
}

/// Sends the release with each tool, and verifies both copies.
fn send(
    title: &'static str,
    root: &Path,
    [berlin, paris]: [&Node; 2],
    rsync_copy: &Path,
) -> Result<Comparison> {
    let (source, destination) = (root.display().to_string(), format!("paris:{EXPORT}/"));
    let arguments = ["send", "--skip-unchanged", &source, &destination];
    let dwcp = measure(berlin, || berlin.show(&arguments.join(" "), &arguments.map(OsStr::new)))?;
    let module = format!("rsync://{}/{EXPORT}/", ADDRESSES[1]);
    println!("\n{}$ rsync -az {source} {module}", berlin.name);
    let mut command = berlin.site.command(Path::new("rsync"));
    command.args(["-az", &source, &module]);
    let rsync = measure(berlin, || shell::run(&mut shell::bounded_in_foreground(&command, RSYNC_MAX)))?;
    let name = root.file_name().unwrap_or_default();
    verify::compare(root, &rsync_copy.join(name))?;
    let equal = verify::compare(root, &paris.incoming().join(name))?;
    println!(
        "demo: {title}: both copies equal the source, {} files with {} MiB",
        equal.files,
        equal.bytes >> 20
    );
    Ok(Comparison { title, dwcp, rsync })
}

fn measure(sender: &Node, command: impl FnOnce() -> Result<()>) -> Result<Cost> {
    let counters = format!("/proc/{}/net/dev", sender.supervisor());
    let sent = || fs::read_to_string(&counters).map(|text| sent_bytes(&text)).context("the link's counters");
    let (before, started) = (sent()?, Instant::now());
    command()?;
    Ok(Cost { seconds: started.elapsed().as_secs_f64(), sent_bytes: sent()? - before })
}

/// Sums the transmitted bytes of all interfaces except loopback in `/proc/net/dev` (proc_net(5)).
fn sent_bytes(table: &str) -> u64 {
    let interfaces =
        table.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
    interfaces.filter_map(|(_, counters)| counters.split_whitespace().nth(8)?.parse::<u64>().ok()).sum()
}

fn print(comparisons: &[Comparison], rtt_ms: u32) {
    println!(
        "\nDWCP (encrypted) and `rsync -az` (to its daemon, in plaintext) over {RATE_MBIT_PER_S} Mbit/s and {rtt_ms} ms, one run"
    );
    let header = ["WHAT", "DWCP", "RSYNC", "TIMES AS FAST", "DWCP SENT", "RSYNC SENT", "SHARE OF BYTES"];
    let rows = std::iter::once(header.map(str::to_owned).to_vec()).chain(comparisons.iter().map(row));
    report::print_table(&rows.collect::<Vec<_>>());
}

fn row(&Comparison { title, dwcp, rsync }: &Comparison) -> Vec<String> {
    let megabytes = |cost: Cost| format!("{:.2} MB", cost.sent_bytes as f64 / 1e6);
    vec![
        title.to_owned(),
        format!("{:.2} s", dwcp.seconds),
        format!("{:.2} s", rsync.seconds),
        format!("{:.1}", rsync.seconds / dwcp.seconds),
        megabytes(dwcp),
        megabytes(rsync),
        format!("{:.2}", dwcp.sent_bytes as f64 / rsync.sent_bytes as f64),
    ]
}

/// rsync's daemon at the receiver. Only the emulated link reaches it.
struct RsyncDaemon {
    child: Child,
    /// The directory of its module.
    copy: PathBuf,
}

impl RsyncDaemon {
    fn start(node: &Node, janitor: &mut Janitor) -> Result<Self> {
        let (copy, config) = (node.home.join("rsync"), node.home.join("rsyncd.conf"));
        fs::create_dir_all(&copy).with_context(|| copy.display().to_string())?;
        // The namespace has no name server, so a reverse lookup would only delay rsync.
        let text = format!(
            "uid = 0\ngid = 0\nuse chroot = no\nreverse lookup = no\nlog file = /dev/null\n\
             [{EXPORT}]\npath = {}\nread only = no\n",
            copy.display()
        );
        fs::write(&config, text).with_context(|| config.display().to_string())?;
        let mut command = node.site.command(Path::new("rsync"));
        command.args(["--daemon", "--no-detach", "--address", ADDRESSES[1], "--config"]).arg(config);
        let mut child =
            command.stdin(Stdio::null()).process_group(0).spawn().context("start rsync's daemon")?;
        janitor.process(child.id())?;
        node.wait_until("to start rsync's daemon", || {
            ensure!(child.try_wait()?.is_none(), "the daemon has exited");
            let mut list = node.site.command(Path::new("rsync"));
            Ok(shell::try_output(list.arg(format!("rsync://{}/", ADDRESSES[1]))).map(drop))
        })?;
        Ok(Self { child, copy })
    }

    fn stop(&mut self) -> Result<()> {
        self.child.kill().and_then(|()| self.child.wait()).map(drop).context("stop rsync's daemon")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_received_bytes_are_not_counted() {
        let table = "Inter-| Receive | Transmit\n face |bytes packets|bytes\n    lo: 5 1 0 0 0 0 0 0 5 1 0\n  \
                     wan0:70 2 0 0 0 0 0 0 900 3 0\n";
        assert_eq!(sent_bytes(table), 900);
    }

    #[test]
    fn ratios_show_a_loss_as_well_as_a_win() {
        let (dwcp, rsync) =
            (Cost { seconds: 2.0, sent_bytes: 500_000 }, Cost { seconds: 1.0, sent_bytes: 2_000_000 });
        let cells = row(&Comparison { title: "x", dwcp, rsync });
        assert_eq!(cells, ["x", "2.00 s", "1.00 s", "0.5", "0.50 MB", "2.00 MB", "0.25"]);
    }
}
