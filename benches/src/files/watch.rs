//! `bench watch`: the time from a change in a tree of 200,000 files until a stored watch has delivered it to a node on
//! loopback. It is compared with the time that rsync needs to find the same kind of change by scanning both trees.
//!
//! Target: every change arrives within 2 s, and the watch compares everything only once.
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::full_node::FullNode;
use dwcp_benches::http::Connection;
use dwcp_benches::measure::median;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::{report, setting};
use dwcp_testkit::Wait;
use serde_json::{Value, json};

const WATCHES: &str = "/api/v1/dwcp/watches";
const KINDS: [&str; 4] =
    ["overwrite a file", "create a directory", "delete a file", "overwrite again at once"];

fn main() -> Result<()> {
    let (files, rounds) = (setting("DWCP_BENCH_FILES", 200_000), setting("DWCP_BENCH_ROUNDS", 5));
    ensure!(files / 100 >= rounds, "DWCP_BENCH_FILES must be at least 100 for each round");
    let scratch = Scratch::new()?;
    let source = scratch.equal_files("source", files, 0)?;
    let sender = FullNode::start(&scratch.fresh("sender")?, "sender", 0)?;
    let receiver = FullNode::start(&scratch.fresh("receiver")?, "receiver", 1)?;
    sender.set_peers(&[(&receiver, receiver.listen())])?;
    receiver.set_peers(&[(&sender, "")])?;
    let mirror = receiver.incoming();

    let request = json!({"direction": "send", "peer": "receiver", "sources": [source.join("")], "destination": "incoming/",
        "options": {"skip_unchanged": true, "delete": true}, "sync": {"flags": ["rsync"]}});
    let mut connection = Connection::open(sender.api())?;
    let (status, response) = connection.post(WATCHES, &request.to_string())?;
    ensure!(status == 201, "{}", String::from_utf8_lossy(response));
    let watch = || sender.get_json(WATCHES).map_or(Value::Null, |list| list["watches"][0].clone());
    let is_idle = || watch()["state"] == "watching";
    wait(Duration::from_millis(100), is_idle)?;

    let mut directories: Vec<_> = fs::read_dir(&source)?.flatten().map(|entry| entry.file_name()).collect();
    directories.sort();
    let (mut delays, mut scans) = (KINDS.map(|_| Vec::new()), Vec::new());
    for directory in directories.iter().step_by(directories.len() / rounds as usize).take(rounds as usize) {
        let name = fs::read_dir(source.join(directory))?.flatten().next().map(|entry| entry.file_name());
        let file = Path::new(directory).join(name.unwrap_or_default());
        let new = Path::new(directory).join("new/file");
        // The second change follows the first without a pause, so it meets the limit of one batch per second.
        let changes =
            [(0, &file, Some("first")), (3, &file, Some("again")), (1, &new, Some("new")), (2, &file, None)];
        for (kind, path, content) in changes {
            if kind != 3 {
                std::thread::sleep(Duration::from_secs(1));
            }
            let start = Instant::now();
            fs::create_dir_all(source.join(path).with_file_name(""))?;
            content.map_or_else(
                || fs::remove_file(source.join(path)),
                |text| fs::write(source.join(path), text),
            )?;
            wait(Duration::from_millis(2), || {
                fs::read_to_string(mirror.join(path)).ok().as_deref() == content
            })?;
            delays[kind].push(start.elapsed().as_secs_f64());
        }
        if installed("rsync") {
            wait(Duration::from_millis(20), is_idle)?;
            let start = Instant::now();
            let status =
                Command::new("rsync").args(["-an", "--delete"]).arg(source.join("")).arg(&mirror).status()?;
            ensure!(status.success(), "rsync failed");
            scans.push(start.elapsed().as_secs_f64());
        }
    }

    println!("watch: {files} files, {rounds} rounds; {}", report::load());
    let longest = |values: &[f64]| values.iter().copied().fold(0.0, f64::max);
    for (label, values) in KINDS.into_iter().zip(&delays).chain([("rsync -an --delete", &scans)]) {
        if !values.is_empty() {
            println!("{label:<24} median {:.2} s, longest {:.2} s", median(values.clone()), longest(values));
        }
    }
    let watch = watch();
    println!("{} transfers, of which {} compared everything", watch["transfers"], watch["full_comparisons"]);
    ensure!(longest(&delays.concat()) <= 2.0 && watch["full_comparisons"] == 1, "the target is missed");
    Ok(())
}

fn wait(interval: Duration, is_reached: impl Fn() -> bool) -> Result<()> {
    Wait::up_to(Duration::from_secs(180)).every(interval).try_until("the mirror is current", is_reached)
}
