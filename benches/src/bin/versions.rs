//! `bench versions`: sends a new version of a file to a receiver that has the old version. The link is emulated at
//! 200 Mbit/s and 50 ms, and the time runs from submission to completion. Two default dataplanes first transfer the old
//! version, and their time for the new one is compared with that of `rsync -z` and its daemon. The benchmark then
//! repeats the transfer with the sender's baseline store emptied, as if the receiver's version came from elsewhere. The
//! files are the version pairs of `../shared/data/hde`, and an argument selects the pairs whose name contains it.
//! `DWCP_BENCH_SLOW=1` uses 100 Mbit/s and 80 ms, at which archives are unpacked.
//!
//! Targets: five times as fast as rsync over the set, and not slower on any pair.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::data::{self, Pair};
use dwcp_benches::emulated_link::{
    EmulatedLink, LinkProfile, SECOND, SHARED_LINK, SLOW_LINK, rsync_daemon, start,
};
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
        println!("bench versions: skipped: there is no ../shared/data/hde");
        return Ok(());
    };
    let rounds = setting("DWCP_BENCH_ROUNDS", 3).max(1);
    println!(
        "{:<24} {:>6} {:>10} {:>8} {:>10} {:>8} {:>10} {:>8} {:>7} {:>10} {:>8} {:>7}",
        "pair",
        "MB",
        "first B",
        "first s",
        "bytes",
        "s",
        "rsync B",
        "rsync s",
        "faster",
        "by_signature B",
        "asked s",
        "faster"
    );
    let mut all = [Sent::default(); 4];
    let (mut slower, mut rows) = (0, Vec::new());
    for pair in &pairs {
        let measured: Vec<[Sent; 4]> = (0..rounds).map(|_| measure(pair)).collect::<Result<_>>()?;
        let results = [0, 1, 2, 3].map(|method| Sent {
            seconds: median(measured.iter().map(|round| round[method].seconds).collect()),
            bytes: measured[0][method].bytes,
        });
        print(&pair.name, pair.target.len(), results);
        for (sum, sent) in all.iter_mut().zip(results) {
            sum.seconds += sent.seconds;
            sum.bytes += sent.bytes;
        }
        slower += usize::from(results[1].seconds > results[2].seconds);
        rows.push(serde_json::json!({
            "pair": pair.name, "seconds": results[1].seconds, "bytes": results[1].bytes,
            "rsync_seconds": results[2].seconds, "rsync_bytes": results[2].bytes,
            "asked_seconds": results[3].seconds, "asked_bytes": results[3].bytes,
        }));
    }
    print("all", pairs.iter().map(|pair| pair.target.len()).sum(), all);
    println!(
        "{slower} of {} pairs slower than rsync; {rounds} rounds, {}, load {}",
        pairs.len(),
        link().name,
        load()
    );
    println!(
        "{}",
        serde_json::json!({
            "bench": "versions", "faster": all[2].seconds / all[1].seconds,
            "asked_faster": all[2].seconds / all[3].seconds, "slower_pairs": slower, "rows": rows,
        })
    );
    Ok(())
}

fn link() -> &'static LinkProfile {
    if setting("DWCP_BENCH_SLOW", 0) > 0 { &SHARED_LINK } else { &SLOW_LINK }
}

fn print(name: &str, plain: usize, results: [Sent; 4]) {
    let [first, ours, rsync, by_signature] = results;
    println!(
        "{name:<24} {:>6.1} {:>10} {:>8.3} {:>10} {:>8.3} {:>10} {:>8.3} {:>7.2} {:>10} {:>8.3} {:>7.2}",
        plain as f64 / 1e6,
        first.bytes,
        first.seconds,
        ours.bytes,
        ours.seconds,
        rsync.bytes,
        rsync.seconds,
        rsync.seconds / ours.seconds,
        by_signature.bytes,
        by_signature.seconds,
        rsync.seconds / by_signature.seconds
    );
}

/// Measures, on a new link: the old version, the new version, the new version by rsync, and the new version without a
/// stored baseline.
fn measure(pair: &Pair) -> Result<[Sent; 4]> {
    let scratch = Scratch::new()?;
    let wan = EmulatedLink::create(link())?;
    let source = scratch.path().join(&pair.name);
    fs::write(&source, &pair.baseline)?;
    let mut nodes = WanPair::start(&scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1])?;
    nodes.send(&scratch.file("warm", 4_000_000)?)?;
    nodes.await_baselines(1)?;
    let first = timed(&wan, || nodes.send(&source))?;
    nodes.await_baselines(2)?;
    fs::write(&source, &pair.target)?;
    sleep(PAUSE);
    let ours = timed(&wan, || nodes.send(&source))?;
    let arrived = nodes.export_dir().join(&pair.name);
    same(&source, &arrived)?;
    nodes.await_baselines(3)?;
    nodes.clear_baselines()?;
    fs::write(&arrived, &pair.baseline)?;
    sleep(PAUSE);
    let by_signature = timed(&wan, || nodes.send(&source))?;
    same(&source, &arrived)?;
    drop(nodes);
    let rsync = if installed("rsync") { rsync(&wan, &scratch, &source, pair)? } else { Sent::default() };
    wan.close()?;
    Ok([first, ours, rsync, by_signature])
}

fn timed(wan: &EmulatedLink, work: impl FnOnce() -> Result<()>) -> Result<Sent> {
    let (seconds, counted) = wan.count(|| {
        let begun = Instant::now();
        work()?;
        Ok(begun.elapsed().as_secs_f64())
    })?;
    Ok(Sent { seconds, bytes: counted.all.bytes })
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
        let status = start(wan.first(), client.stdout(Stdio::null()))?.0.wait()?;
        ensure!(status.success(), "rsync: {status}");
        Ok(())
    })?;
    same(source, &destination)?;
    Ok(sent)
}

const PORT: u16 = 5_202;
/// Pause between two versions.
const PAUSE: Duration = Duration::from_millis(500);
