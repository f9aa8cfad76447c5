//! The demo as a newcomer runs it, with little data and the programs that the tests have built: once to its end, and
//! once until Ctrl-C; and once with members of a cluster. None may leave anything behind. Called by `test`.
use std::fs;
use std::io::{BufRead as _, BufReader, PipeReader};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use super::tally::Tally;
use crate::shell;

/// Runs it to its end.
///
/// # Errors
/// It fails, or something of it is left.
pub(super) fn whole() -> Result<Tally> {
    Demo::start("--short")?.finished()
}

/// The same with four nodes that agree, one of which lies.
///
/// # Errors
/// It fails, nobody lies, or something of it is left.
pub(super) fn cluster() -> Result<Tally> {
    let mut demo = Demo::start("--cluster")?;
    let tally = demo.finished()?;
    if !demo.lines.iter().any(|line| line.contains(", who led, lies: ")) {
        bail!("nobody lied in the demo{}", demo.said());
    }
    Ok(tally)
}

/// Interrupts it while both nodes run, as a terminal does.
///
/// # Errors
/// It goes on all the same, or something of it is left.
pub(super) fn interrupted() -> Result<Tally> {
    let mut demo = Demo::start("--short")?;
    demo.read_until(|line| line.contains("$ dwcp send"))?;
    let running = demo.leftovers()?;
    if running.len() < RUNNING_MIN {
        bail!("of a demo that runs only this is seen: {running:?}{}", demo.said());
    }
    let group = format!("-{}", demo.child.id());
    shell::run_quietly(Command::new("sh").args(["-c", "kill -s INT -- \"$0\"", &group]))?;
    // The process that cleans up has the other end of the pipe as well.
    demo.read_until(|_| false)?;
    if demo.child.wait().context("wait for the demo")?.success() {
        bail!("the demo came to its end before it was interrupted{}", demo.said());
    }
    demo.is_gone()
}

struct Demo {
    child: Child,
    output: BufReader<PipeReader>,
    lines: Vec<String>,
}

impl Demo {
    /// With the programs that the tests have built.
    fn start(option: &str) -> Result<Self> {
        let program = std::env::current_exe().context("find the program itself")?;
        // Whoever starts the tests in the background may have them ignore interrupts, and the demo would inherit that.
        let mut demo = shell::command("env");
        demo.arg("--default-signal=INT").arg(program).args(["demo", option, "--data"]);
        demo.arg(shell::root().join("docs")).arg("--programs").arg(shell::target().join("debug"));
        let (output, writer) = std::io::pipe().context("a pipe")?;
        let mut bounded = shell::bounded(&demo, LIMIT);
        bounded.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).process_group(0);
        let child = bounded.spawn().context("start the demo")?;
        Ok(Self { child, output: BufReader::new(output), lines: Vec::new() })
    }

    fn finished(&mut self) -> Result<Tally> {
        self.read_until(|_| false)?;
        let status = self.child.wait().context("wait for the demo")?;
        if !status.success() {
            bail!("the demo failed: {status}{}", self.said());
        }
        self.is_gone()
    }

    /// Takes lines until one is so, or until nobody can write any more.
    fn read_until(&mut self, so: impl Fn(&str) -> bool) -> Result<()> {
        let mut line = Vec::new();
        while self.output.read_until(b'\n', &mut line).context("output of the demo")? > 0 {
            self.lines.push(String::from_utf8_lossy(&line).trim_end().to_owned());
            line.clear();
            if self.lines.last().is_some_and(|line| so(line)) {
                break;
            }
        }
        Ok(())
    }

    /// Processes, network namespaces and files of it that are there now.
    fn leftovers(&self) -> Result<Vec<String>> {
        let place = self.lines.iter().find_map(|line| line.split_once("their files are in "));
        let Some((_, place)) = place else { bail!("the demo did not get far{}", self.said()) };
        let place = PathBuf::from(place);
        let name = place.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut found: Vec<String> =
            place.exists().then(|| place.display().to_string()).into_iter().collect();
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
            bail!("the demo has left behind: {}{}", left.join(", "), self.said());
        }
        Ok(Tally::passed())
    }

    /// What it said, for whoever must find out why.
    fn said(&self) -> String {
        self.lines.iter().map(|line| format!("\n  {line}")).collect()
    }
}

/// The files of a demo, and the three processes of each node.
const RUNNING_MIN: usize = 7;
/// It takes a quarter of a minute on a busy machine.
const LIMIT: Duration = Duration::from_secs(900);
