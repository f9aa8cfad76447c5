//! Sends a file over two emulated links, and cuts the faster one in mid-transfer.
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Child;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::data::{seed_of, write_file};
use serde_json::json;

use super::node::{EXPORT, Node};
use super::{SENDER, cleanup::Janitor, emulator, json::Fields as _, network::Site, verify};

const LINKS: &str = "--there rate=40mbit,delay=10ms --second-link rate=30mbit,delay=30ms";
const FILE_BYTES: u64 = 40 << 20;

/// Runs the transfer, or prints why it is skipped.
///
/// # Errors
/// The transfer fails or needs a second attempt, or the copy differs from the source.
pub(super) fn show(run: &Path, programs: &Path, janitor: &mut Janitor) -> Result<()> {
    let (namespaces, mut emulator) = match emulator::start(programs, LINKS, 2, janitor) {
        Ok(network) => network,
        Err(reason) => {
            println!("\ndemo: skipped the transfer over two emulated links: {reason:#}");
            return Ok(());
        }
    };
    println!("\ndemo: two new nodes with two links, of 40 Mbit/s and 20 ms, and of 30 Mbit/s and 60 ms");
    let run = run.join("links");
    let site = |end: usize| Site::on_link(&namespaces[end], "0.0.0.0");
    let berlin = Node::start(SENDER, site(0), &run, programs, janitor)?;
    let paris = Node::start("paris", site(1), &run, programs, janitor)?;
    let result = send_and_cut(&run.join("random.bin"), &berlin, &paris, &mut emulator);
    // The links end here, so these processes would be of no use with `--keep`.
    berlin.kill();
    paris.kill();
    result
}

fn send_and_cut(source: &Path, berlin: &Node, paris: &Node, emulator: &mut Child) -> Result<()> {
    paris.set_peers(&[(berlin, "")])?;
    berlin.try_configure(&json!({"peers": [{
        "name": "paris",
        "address": "10.78.0.2:9000",
        "addresses": ["10.78.1.2:9000"],
        "identity": paris.fingerprint(),
    }]}))?;
    write_file(source, FILE_BYTES, seed_of("two links"))?;
    let arguments = ["send", "--detach", &source.display().to_string(), &format!("paris:{EXPORT}/")];
    berlin.show(&arguments.join(" "), &arguments)?;
    berlin.wait_until("to send a third", || {
        Ok(berlin
            .transfer()
            .filter(|transfer| transfer.number("counts.bytes_done") >= FILE_BYTES as f64 / 3.0))
    })?;
    writeln!(emulator.stdin.as_mut().context("the input is a pipe")?, "cut 1")?;
    println!("\ndemo: a third has arrived, and the faster link now drops every packet");
    let transfer = berlin.wait_until("to finish", || {
        Ok(berlin.transfer().filter(|transfer| ["done", "failed"].contains(&transfer.text("state").as_str())))
    })?;
    ensure!(
        transfer["state"] == "done" && transfer["attempt"] == 1,
        "the cut interrupted the transfer: {transfer}"
    );
    berlin.show("path paris", &["path", "paris"])?;
    verify::compare(source, &paris.incoming().join("random.bin"))?;
    println!(
        "\ndemo: the other link finished the transfer in the same attempt, and the copy equals the source"
    );
    Ok(fs::remove_file(source)?)
}
