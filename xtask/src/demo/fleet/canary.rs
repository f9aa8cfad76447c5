//! A part of `demo --fleet`: the hook of a canary rejects a bad release, so no other site switches to it.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, bail, ensure};

use super::{export, run, standing::compare};
use crate::demo::node::Node;

const HOOK: &str = r#"#!/bin/sh
test -s "$DWCP_HOOK_DESTINATION/image" || { echo "the application does not start: its image is empty" >&2; exit 1; }
"#;
/// The exit code of `dwcp` for a release that is halted.
const HALTED: i32 = 6;

/// `nodes` starts with the source, and the others have the same release.
///
/// # Errors
/// A command fails, the bad release passes the canary, or the abort does not restore the good one.
pub(super) fn show(nodes: &[Node]) -> Result<()> {
    let [paris, canary, others @ ..] = nodes else { bail!("the demo needs a source and a canary") };
    println!("\ndemo: the next release is broken; {} switches first, and its hook checks it", canary.name);
    let hook = canary.home.join("check-app");
    fs::write(&hook, HOOK).context("write the hook")?;
    fs::set_permissions(&hook, Permissions::from_mode(0o755)).context("make the hook executable")?;
    export(canary, "write", &["--hook".as_ref(), hook.as_os_str()])?;
    let good = paris.incoming().join("moved");
    let bad = paris.incoming().join("app-3");
    fs::create_dir(&bad).and_then(|()| fs::write(bad.join("image"), "")).context("write the bad release")?;

    let flags = format!("--name app-3 --canaries {} --max-wait 2m", canary.name);
    let release = format!("releases create paris:data/app-3 --to tier=edge --into data/app {flags}");
    println!("\n{}$ dwcp {release}", paris.name);
    let status = paris.dwcp().args(release.split(' ')).status().context("start dwcp")?;
    ensure!(status.code() == Some(HALTED), "the release was not halted: {status}");
    paris.wait_until("to list the hook's output", || {
        Ok(paris.try_ok("releases")?.contains("image is empty").then_some(()))
    })?;
    run(paris, "releases")?;
    others.iter().try_for_each(|node| compare(&good, node))?;

    run(paris, "releases abort data/app")?;
    paris.wait_until("to list every site as current", || Ok(paris.try_ok("releases --check").ok()))?;
    run(paris, "releases data/app")?;
    nodes[1..].iter().try_for_each(|node| compare(&good, node))?;
    println!("\nThe bad release reached only {}, and all four receivers have the good one", canary.name);
    Ok(())
}
