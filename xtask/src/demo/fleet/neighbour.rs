//! The last part of `demo --fleet`: a second node joins the site of paris, and a backup of paris gives way to its deadline.
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::data::Random;
use serde_json::json;

use super::run;
use crate::demo::{cleanup::Janitor, json::Fields as _, network::Site, node::Node, verify};

const NAME: &str = "paris-2";
/// Each file needs the uplink for 10 s, so with an equal share the urgent one would take 20 s.
const FILE_BYTES: u64 = 24_000_000;
const DEADLINE: &str = "17s";

/// Starts a node behind the uplink of `paris`.
///
/// # Errors
/// It cannot be started.
pub(super) fn start(paris: &Node, run: &Path, programs: &Path, janitor: &mut Janitor) -> Result<Node> {
    let (host, _) = paris.site.peer_listen.rsplit_once(':').context("paris has no address")?;
    let address = || format!("{host}:{}", dwcp_testkit::free_port());
    let mut settings = paris.site.settings.clone();
    settings["consensus"] = json!({"listen": address()});
    let (peer_listen, api_listen) = (address(), dwcp_testkit::address());
    let site =
        Site { emulated: paris.site.emulated.clone(), namespace: None, peer_listen, api_listen, settings };
    Node::start(NAME, site, run, programs, janitor)
}

/// `paris` sends a backup to `vault`, and `neighbour` an urgent file to `customer`.
///
/// # Errors
/// A command fails, the backup does not yield, the deadline is missed, or a copy differs.
pub(super) fn show(paris: &Node, neighbour: &Node, vault: &Node, customer: &Node) -> Result<()> {
    println!("\ndemo: {NAME} joins the site of paris, and has a deadline while paris sends a backup");
    if paris.site.emulated.is_none() {
        println!("demo: without the emulator, the two have separate limits, so the yielding gains nothing");
    }
    let token = paris.try_ok("cluster token --site paris")?;
    neighbour.show("cluster join --token INVITATION", &["cluster", "join", "--token", token.trim()])?;
    let copies = [(paris, vault, "backup"), (neighbour, customer, "urgent")]
        .map(|(from, to, name)| (from, to, from.home.join(name), to.home.join("inbox")));
    for (seed, (from, to, source, inbox)) in (1..).zip(&copies) {
        Random::new(seed).write_file(&source.join("data"), FILE_BYTES)?;
        fs::create_dir_all(inbox).context("create the inbox")?;
        to.wait_until("to know the sender", || {
            Ok(to.try_ok("cluster status")?.contains(from.name).then_some(()))
        })?;
        to.try_ok(&format!("exports add inbox {} --access write --members {}", inbox.display(), from.name))?;
    }
    let send = |(from, to, source, _): &(&Node, &Node, std::path::PathBuf, _), options: &[&str]| {
        let (source, destination) = (source.to_string_lossy(), format!("{}:inbox/", to.name));
        let words = [&["send", "--detach", &source, &destination], options].concat();
        from.show(&words.join(" "), &words)
    };
    let newest = |node: &Node| Ok::<_, anyhow::Error>(node.try_json(&["transfers"])?["transfers"][0].clone());
    send(&copies[0], &[])?;
    paris.wait_until("to fill the uplink", || {
        Ok((newest(paris)?["counts"].number("bytes_done") > 3e6).then_some(()))
    })?;
    send(&copies[1], &["--by", DEADLINE])?;
    paris.wait_until("to yield", || Ok(newest(paris)?["yields"].is_object().then_some(())))?;
    run(paris, "transfers")?;
    run(paris, "stats deadlines")?;
    for (from, _, source, inbox) in copies.iter().rev() {
        run(from, &format!("transfers follow {}", newest(from)?.text("id")))?;
        verify::compare(source, &inbox.join(source.file_name().unwrap_or_default()))?;
    }
    let urgent = newest(neighbour)?;
    ensure!(urgent["deadline"].text("state") == "met", "the deadline was missed: {urgent}");
    let took_s = urgent.number("elapsed_seconds");
    println!("\nThe backup gave way, and the file that was due in {DEADLINE} arrived after {took_s:.1} s");
    Ok(())
}
