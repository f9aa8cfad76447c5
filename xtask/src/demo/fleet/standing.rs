//! The second part of `demo --fleet`: all sites switch to a release, and a site that joins later gets it from them.
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{join, run, write_tree};
use crate::demo::{json::Fields as _, node::Node, verify};

const LARGE_FILE_BYTES: u64 = 1 << 20;
const SMALL_FILES: u64 = 20;

/// `members` starts with the source.
///
/// # Errors
/// A command fails, or a site's release differs from the one that was ordered.
pub(super) fn show(members: &[Node], latecomer: &Node) -> Result<()> {
    let (paris, receivers) = (&members[0], &members[1..]);
    println!("\ndemo: no site switches to a release before all have it, and the order stays in force");
    for version in ["app-1", "app-2"] {
        let source = paris.incoming().join(version);
        write_tree(&source, LARGE_FILE_BYTES, SMALL_FILES)?;
        let flags = "--to tier=edge --into data/app --ready all";
        run(paris, &format!("releases create paris:data/{version} {flags} --name {version}"))?;
        receivers.iter().try_for_each(|node| compare(&source, node))?;
    }
    let id = paris.try_json(&["orders"])?.list("orders").first().context("no order is listed")?.text("id");

    let moved = paris.incoming().join("moved");
    fs::rename(paris.incoming().join("app-2"), &moved).context("move the source")?;
    println!(
        "\ndemo: the source was moved away, so {} must get the release from the other sites",
        latecomer.name
    );
    join(paris, std::slice::from_ref(latecomer))?;
    // Until paris knows the new member, the order is done.
    paris.wait_until("to list the new receiver", || {
        let order = paris.try_json(&["orders", "show", &id])?;
        Ok((order.list("receivers").len() > receivers.len()).then_some(()))
    })?;
    run(paris, &format!("orders follow {id}"))?;
    run(paris, &format!("orders show {id}"))?;
    compare(&moved, latecomer)?;
    println!(
        "\nAll four receivers have switched to the second release, {} without a new order",
        latecomer.name
    );
    Ok(())
}

pub(super) fn compare(source: &Path, node: &Node) -> Result<()> {
    for name in ["image", "modules"] {
        let equal = verify::compare(&source.join(name), &node.incoming().join("app").join(name))?;
        ensure!(equal.files > 0, "{} has no files in {name}", node.name);
    }
    Ok(())
}
