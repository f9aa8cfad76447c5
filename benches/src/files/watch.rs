//! `bench watch`: the time from a change in a tree of 200,000 files until a stored watch has delivered it to a node on
//! loopback. It is compared with the time that rsync needs to find the same kind of change by scanning both trees.
//!
//! Target: every change arrives within 2 s, and the watch compares everything only once.
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Wait;
use dwcp_testkit::bench::{Scratch, payload};
use serde_json::{Value, json};

use crate::harness::full_node::FullNode;
use crate::harness::measure::{run_command, timed};
use crate::runner::{Runner, Scenario, at_most, setting, stat, tool};

const WATCHES: &str = "/api/v1/dwcp/watches";

pub(super) fn run(runner: &Runner) -> Result<()> {
    let files = setting("DWCP_BENCH_FILES", 200_000);
    let rounds = setting("DWCP_BENCH_ROUNDS", 5).max(1);
    ensure!(files / 100 >= rounds, "DWCP_BENCH_FILES must be at least 100 for each round");
    let scratch = Scratch::new()?;
    let source = scratch.equal_files("source", files, 0)?;
    let sender = FullNode::start(&runner.build, &scratch.fresh("sender")?, "sender", 0)?;
    let receiver = FullNode::start(&runner.build, &scratch.fresh("receiver")?, "receiver", 1)?;
    sender.set_peers(&[(&receiver, receiver.listen())])?;
    receiver.set_peers(&[(&sender, "")])?;
    let mirror = receiver.incoming();

    let request = json!({
        "direction": "send", "peer": "receiver", "sources": [source.join("")], "destination": "incoming/",
        "options": {"skip_unchanged": true, "delete": true}, "sync": {"flags": ["rsync"]},
    });
    let (status, response) =
        sender.request("POST", WATCHES, Some(&request)).context("control does not answer")?;
    ensure!(status == 201, "{response}");
    let watch = || sender.get_json(WATCHES).map_or(Value::Null, |list| list["watches"][0].clone());
    let is_idle = || watch()["state"] == "watching";
    wait(Duration::from_millis(100), is_idle)?;

    let mut longest_s = f64::NAN;
    let mut change = |pause_s, path: &Path, content: Option<&str>| {
        sleep(Duration::from_secs(pause_s));
        let changed = source.join(path);
        let delay = timed(|| {
            fs::create_dir_all(changed.with_file_name(""))?;
            content.map_or_else(|| fs::remove_file(&changed), |text| fs::write(&changed, text))?;
            wait(Duration::from_millis(2), || {
                fs::read_to_string(mirror.join(path)).ok().as_deref() == content
            })
        });
        delay.inspect(|delay_s| longest_s = longest_s.max(*delay_s))
    };
    let mut index = 0;
    let changes = || {
        let file = payload::name_of(index);
        index += files / rounds;
        // The second change follows the first without a pause, so it meets the limit of one batch per second.
        Ok(stat("overwrite a file, s", change(1, &file, Some("first"))?)
            .and("overwrite again at once, s", change(0, &file, Some("again"))?)
            .and("create a directory, s", change(1, &file.with_file_name("new/file"), Some("new"))?)
            .and("delete a file, s", change(1, &file, None)?))
    };
    let scan = || {
        wait(Duration::from_millis(20), is_idle)?;
        Ok(stat(
            "scan, s",
            run_command(tool("rsync")?.args(["-an", "--delete"]).arg(source.join("")).arg(&mirror))?,
        ))
    };
    runner.run(
        Scenario::new(format!("{files} files"))
            .fixed_rounds(rounds)
            .own("dwcp", changes)
            .rival("rsync -an --delete", scan),
    );

    runner.table("All rounds");
    ensure!(
        watch()["full_comparisons"] == 1,
        "the watch did not compare everything exactly once: {}",
        watch()
    );
    let longest = stat("longest delay, s", longest_s).target(at_most(2.0).required());
    runner.record("dwcp", longest.and("transfers", watch()["transfers"].as_f64().unwrap_or(f64::NAN)));
    Ok(())
}

fn wait(interval: Duration, is_reached: impl Fn() -> bool) -> Result<()> {
    Wait::up_to(Duration::from_secs(180)).every(interval).try_until("the mirror is current", is_reached)
}
