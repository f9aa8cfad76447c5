//! `bench versions`: sends a new version of a file to a receiver that has the old version, over an emulated link of
//! 100 Mbit/s and 40 ms. The time runs from submission to completion, and is compared with that of `rsync -z` and its
//! daemon. There are two cases, each on new dataplanes with default settings:
//!
//! - *stored*: the sender has sent the old version, and has a copy of it.
//! - *signature*: the old version reached the receiver by other means.
//!
//! The files are the version pairs of the data set, and an argument selects the pairs whose name contains it.
//!
//! Targets, as multiples of rsync's speed over a set: 2 (stored), and 1.2 with no pair below 0.9 (signature).
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::data::{self, Pair};
use dwcp_benches::emulated_link::{EmulatedLink, SECOND, VERSIONS_LINK, rsync_daemon, start};
use dwcp_benches::measure::median;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::report::load;
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::setting;
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, unavailable};

/// The result of sending one version by one method.
#[derive(Debug, Clone, Copy, Default)]
struct Sent {
    seconds: f64,
    /// CPU time of both dataplanes. It is not measured for rsync.
    cpu_seconds: f64,
    /// Bytes on the link in the forward direction, including all headers.
    bytes: u64,
}

fn main() -> Result<()> {
    if let Some(reason) = unavailable() {
        println!("bench versions: skipped: {reason}");
        return Ok(());
    }
    let only = std::env::args().nth(1).unwrap_or_default();
    let Some(pairs) = data::pairs(&only)? else {
        println!("bench versions: skipped: {}", data::MISSING);
        return Ok(());
    };
    let rounds = setting("DWCP_BENCH_ROUNDS", 3).max(1);
    ensure!(installed("rsync"), "rsync is not installed; run `cargo xtask setup`");
    let case =
        |name: &str| format!("{:>12} {:>7} {:>7} {:>8}", format!("{name} B"), "s", "CPU s", "speed-up");
    println!(
        "{:<24} {:>6} {:>10} {:>7} {} {}",
        "pair",
        "MB",
        "rsync B",
        "s",
        case("stored"),
        case("signature")
    );
    let (mut all, mut worst, mut rows) = ([Sent::default(); 3], [f64::INFINITY; 2], Vec::new());
    for pair in &pairs {
        let measured: Vec<[Sent; 3]> = (0..rounds).map(|_| measure(pair)).collect::<Result<_>>()?;
        let results = [0, 1, 2].map(|method| Sent {
            seconds: median(measured.iter().map(|round| round[method].seconds).collect()),
            cpu_seconds: median(measured.iter().map(|round| round[method].cpu_seconds).collect()),
            bytes: measured[0][method].bytes,
        });
        print(&pair.name, pair.target.len(), results);
        for (sum, sent) in all.iter_mut().zip(results) {
            sum.seconds += sent.seconds;
            sum.cpu_seconds += sent.cpu_seconds;
            sum.bytes += sent.bytes;
        }
        let [rsync, stored, signature] = results;
        worst =
            [worst[0].min(rsync.seconds / stored.seconds), worst[1].min(rsync.seconds / signature.seconds)];
        rows.push(serde_json::json!({
            "pair": pair.name, "seconds": stored.seconds, "bytes": stored.bytes,
            "rsync_seconds": rsync.seconds, "rsync_bytes": rsync.bytes,
            "signature_seconds": signature.seconds, "signature_bytes": signature.bytes,
        }));
    }
    print("all", pairs.iter().map(|pair| pair.target.len()).sum(), all);
    println!(
        "lowest speed-up: {:.2} stored, {:.2} signature; {rounds} rounds, {}, load {}",
        worst[0],
        worst[1],
        VERSIONS_LINK.name,
        load()
    );
    println!(
        "{}",
        serde_json::json!({
            "bench": "versions", "faster": all[0].seconds / all[1].seconds, "worst_pair": worst[0],
            "signature_faster": all[0].seconds / all[2].seconds, "signature_worst_pair": worst[1], "rows": rows,
        })
    );
    Ok(())
}

fn print(name: &str, plain: usize, [rsync, stored, signature]: [Sent; 3]) {
    let case = |Sent { seconds, cpu_seconds, bytes }| {
        format!("{bytes:>12} {seconds:>7.3} {cpu_seconds:>7.3} {:>8.2}", rsync.seconds / seconds)
    };
    let (megabytes, Sent { bytes, seconds, .. }) = (plain as f64 / 1e6, rsync);
    println!("{name:<24} {megabytes:>6.1} {bytes:>10} {seconds:>7.3} {} {}", case(stored), case(signature));
}

/// Sends the new version over a new link: with rsync, with a stored baseline, and with a signature.
fn measure(pair: &Pair) -> Result<[Sent; 3]> {
    let scratch = Scratch::new()?;
    let wan = EmulatedLink::create(&VERSIONS_LINK)?;
    let source = scratch.path().join(&pair.name);
    let warm = scratch.file("warm", 4_000_000)?;
    let connected = || -> Result<WanPair> {
        let mut nodes = WanPair::start(&scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1])?;
        nodes.send(&warm)?;
        nodes.await_baselines(1)?;
        Ok(nodes)
    };
    let update = |mut nodes: WanPair| -> Result<Sent> {
        fs::write(&source, &pair.target)?;
        sleep(PAUSE);
        let before = nodes.cpu()?;
        let sent = timed(&wan, || nodes.send(&source))?;
        let cpu_seconds = nodes.cpu()?.saturating_sub(before).as_secs_f64();
        same(&source, &nodes.export_dir().join(&pair.name))?;
        Ok(Sent { cpu_seconds, ..sent })
    };

    let mut nodes = connected()?;
    fs::write(&source, &pair.baseline)?;
    nodes.send(&source)?;
    nodes.await_baselines(2)?;
    let stored = update(nodes)?;

    let nodes = connected()?;
    fs::write(nodes.export_dir().join(&pair.name), &pair.baseline)?;
    let signature = update(nodes)?;

    let rsync = rsync(&wan, &scratch, &source, pair)?;
    wan.close()?;
    Ok([rsync, stored, signature])
}

fn timed(wan: &EmulatedLink, work: impl FnOnce() -> Result<()>) -> Result<Sent> {
    let (seconds, counted) = wan.count(|| {
        let begun = Instant::now();
        work()?;
        Ok(begun.elapsed().as_secs_f64())
    })?;
    Ok(Sent { seconds, cpu_seconds: 0.0, bytes: counted.all.bytes })
}

fn rsync(wan: &EmulatedLink, scratch: &Scratch, source: &Path, pair: &Pair) -> Result<Sent> {
    let (_daemon, to) = rsync_daemon(wan, scratch, PORT)?;
    let destination = to.join(&pair.name);
    fs::write(&destination, &pair.baseline)?;
    // Otherwise rsync's quick check may skip a version with the same size and mtime.
    fs::File::options().write(true).open(&destination)?.set_modified(std::time::UNIX_EPOCH)?;
    let sent = timed(wan, || {
        let mut client = Command::new("rsync");
        client.args(["-a", "-z"]).arg(source).arg(format!("rsync://{SECOND}:{PORT}/data/"));
        let status = start(wan.first(), client.stdout(Stdio::null()))?.wait()?;
        ensure!(status.success(), "rsync: {status}");
        Ok(())
    })?;
    same(source, &destination)?;
    Ok(sent)
}

const PORT: u16 = 5_202;
/// Pause between two versions.
const PAUSE: Duration = Duration::from_millis(500);
