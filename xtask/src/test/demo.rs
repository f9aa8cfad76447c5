//! Runs the demo to completion, confined, interrupted by Ctrl-C, as a cluster and as a fleet. The runs use little
//! data and the binaries that were built for the tests. No run may leave anything behind.
use std::fs;
use std::io::{BufRead as _, BufReader, PipeReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::confined::Setting;
use super::tally::Tally;
use crate::{build::Variant, shell};

/// Runs the demo to completion. It must compare with rsync, or report that it cannot.
///
/// # Errors
/// It fails, omits the comparison silently, or leaves something behind.
pub(super) fn whole() -> Result<Tally> {
    let mut demo = Demo::start(&command("--short")?)?;
    let tally = demo.finished()?;
    let has_line = |start: &str| demo.lines.iter().any(|line| line.trim_start().starts_with(start));
    let can_emulate = shell::find("rsync").is_some()
        && shell::try_output(Command::new(shell::target().join("debug/dwcp-wan")).args(EMULATOR_TRIAL))
            .is_some();
    if !has_line(if can_emulate { "next version " } else { "demo: skipped the comparison with rsync" }) {
        bail!("the demo did not compare with rsync as expected{}", demo.transcript());
    }
    if can_emulate && !has_line("demo: the other link finished the transfer") {
        bail!("the demo did not cut a link{}", demo.transcript());
    }
    Ok(tally)
}

/// Runs the demo to completion in a setting in which it cannot emulate a link.
///
/// # Errors
/// It fails, omits the comparison with rsync silently, or leaves something behind.
pub(super) fn confined(setting: Setting) -> Result<Tally> {
    let mut demo = Demo::start(&setting.wrap(&command_with(Variant::Lean, "--short")?)?)?;
    let tally = demo.finished()?;
    if !demo.lines.iter().any(|line| line.contains("demo: skipped the comparison with rsync")) {
        bail!("the demo did not report the skipped comparison with rsync{}", demo.transcript());
    }
    Ok(tally)
}

/// Runs the cluster demo, which must include a Byzantine member.
///
/// # Errors
/// It fails, runs no Byzantine member, or leaves something behind.
pub(super) fn cluster() -> Result<Tally> {
    let mut demo = Demo::start(&command("--cluster")?)?;
    let tally = demo.finished()?;
    if !demo.lines.iter().any(|line| line.contains(", the leader, is Byzantine: ")) {
        bail!("the demo ran no Byzantine member{}", demo.transcript());
    }
    Ok(tally)
}

/// Runs the fleet demo.
///
/// # Errors
/// It fails or leaves something behind.
pub(super) fn fleet() -> Result<Tally> {
    Demo::start(&command("--fleet")?)?.finished()
}

/// Sends SIGINT while both nodes run, as a terminal would.
///
/// # Errors
/// The demo completes anyway or leaves something behind.
pub(super) fn interrupted() -> Result<Tally> {
    let mut demo = Demo::start(&command("--short")?)?;
    demo.read_until(|line| line.contains("$ dwcp send"))?;
    let running = demo.leftovers()?;
    if running.len() < RUNNING_MIN {
        bail!("too few resources for a running demo: {running:?}{}", demo.transcript());
    }
    let group = format!("-{}", demo.child.id());
    shell::run_quietly(Command::new("sh").args(["-c", "kill -s INT -- \"$0\"", &group]))?;
    // The cleanup process also holds the pipe, so this waits for it.
    demo.read_until(|_| false)?;
    if demo.child.wait().context("wait for the demo")?.success() {
        bail!("the demo finished before it was interrupted{}", demo.transcript());
    }
    demo.is_gone()
}

/// The demo with the binaries that were built for the tests.
fn command(option: &str) -> Result<Command> {
    command_with(Variant::Complete, option)
}

fn command_with(variant: Variant, option: &str) -> Result<Command> {
    let program = shell::own_path().context("find the program itself")?;
    // Background jobs may ignore SIGINT, and the demo would inherit that.
    let mut demo = shell::command("env");
    demo.arg("--default-signal=INT").arg(program).args(["demo", option, "--data"]);
    demo.arg(shell::root().join("docs")).arg("--programs").arg(variant.directory());
    Ok(demo)
}

struct Demo {
    child: Child,
    output: BufReader<PipeReader>,
    lines: Vec<String>,
}

impl Demo {
    fn start(demo: &Command) -> Result<Self> {
        let (output, writer) = std::io::pipe().context("a pipe")?;
        let mut bounded = shell::bounded(demo, LIMIT);
        bounded.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
        let child = bounded.spawn().context("start the demo")?;
        Ok(Self { child, output: BufReader::new(output), lines: Vec::new() })
    }

    fn finished(&mut self) -> Result<Tally> {
        self.read_until(|_| false)?;
        let status = self.child.wait().context("wait for the demo")?;
        if !status.success() {
            bail!("the demo failed: {status}{}", self.transcript());
        }
        self.is_gone()
    }

    /// Reads lines until one matches or all writers have closed the pipe.
    fn read_until(&mut self, is_match: impl Fn(&str) -> bool) -> Result<()> {
        let mut line = Vec::new();
        while self.output.read_until(b'\n', &mut line).context("output of the demo")? > 0 {
            self.lines.push(String::from_utf8_lossy(&line).trim_end().to_owned());
            line.clear();
            if self.lines.last().is_some_and(|line| is_match(line)) {
                break;
            }
        }
        Ok(())
    }

    /// The demo's processes, network namespaces and files that currently exist.
    fn leftovers(&self) -> Result<Vec<String>> {
        let directory = self.lines.iter().find_map(|line| line.split_once("their files are in "));
        let Some((_, directory)) = directory else {
            bail!("the demo did not print its directory{}", self.transcript())
        };
        let directory = PathBuf::from(directory);
        let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut found: Vec<String> =
            directory.exists().then(|| directory.display().to_string()).into_iter().collect();
        let names = |folder| fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
        let namespaces = names("/run/netns").map(|entry| entry.path().display().to_string());
        found.extend(namespaces.filter(|path| path.contains(&name)));
        let processes = names("/proc").filter_map(|entry| {
            let command = fs::read(entry.path().join("cmdline")).ok()?;
            Some(String::from_utf8_lossy(&command).replace('\0', " "))
        });
        found.extend(processes.filter(|command| command.contains(&name)));
        Ok(found)
    }

    fn is_gone(&self) -> Result<Tally> {
        let left = self.leftovers()?;
        if !left.is_empty() {
            bail!("the demo has left behind: {}{}", left.join(", "), self.transcript());
        }
        Ok(Tally::passed())
    }

    /// The demo's output, for an error message.
    fn transcript(&self) -> String {
        self.lines.iter().map(|line| format!("\n  {line}")).collect()
    }
}

/// The emulator succeeds with these arguments if it can run on this machine.
const EMULATOR_TRIAL: [&str; 4] = ["--there", "delay=1ms", "--", "true"];
/// A running demo has at least this many resources: its directory, and three processes for each of the two nodes.
const RUNNING_MIN: usize = 7;
/// The demo takes about 15 s on a busy machine.
const LIMIT: Duration = Duration::from_secs(900);
