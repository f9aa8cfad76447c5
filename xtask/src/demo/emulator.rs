//! Starts the link emulator (`sim/wan`) for a demo.
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::cleanup::Janitor;
use crate::shell;

/// Starts the emulator, and returns the paths of its `count` network namespaces. They exist until its standard input is
/// closed.
///
/// # Errors
/// The emulator cannot run on this machine. The error gives the reason.
pub(super) fn start(
    programs: &Path,
    arguments: &str,
    count: usize,
    janitor: &mut Janitor,
) -> Result<(Vec<String>, Child)> {
    super::network::check_namespaces()?;
    ensure!(shell::find("nsenter").is_some(), "nsenter is not installed");
    let program = programs.join("dwcp-wan");
    let mut command = shell::command(&program);
    command.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
    // The emulator prints its counters when it ends, and would complain that the demo no longer reads them.
    command.stderr(Stdio::null());
    let mut emulator = command.spawn().with_context(|| format!("start {}", program.display()))?;
    janitor.process(emulator.id())?;
    // The emulator prints a line for each site that ends in `nsenter --net=PATH`.
    let lines = BufReader::new(emulator.stdout.as_mut().context("the output is a pipe")?).lines().take(count);
    let paths: Vec<String> =
        lines.filter_map(|line| Some(line.ok()?.split_once("--net=")?.1.to_owned())).collect();
    ensure!(paths.len() == count, "the emulator cannot create network namespaces or TUN devices here");
    Ok((paths, emulator))
}
