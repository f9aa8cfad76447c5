//! `bench nas`: local copies from and to storage that takes a round trip for each request, with `dwcp sync`, rsync,
//! rclone and fpsync. Arguments select rows by name, and `DWCP_BENCH_DELAY_US` sets the round trip.
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::measure::median;
use dwcp_benches::report::load;
use dwcp_benches::scratch::{Scratch, incompressible};
use dwcp_benches::{full_node, setting};
use dwcp_testkit::fuse::Mock;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

fn main() -> Result<()> {
    // In a private namespace, an interrupted run leaves no mount behind.
    if let Err(errno) = unshare(CloneFlags::CLONE_NEWNS) {
        println!("bench nas: skipped: only root can mount file systems ({errno})");
        return Ok(());
    }
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    let is_selected = |row: &&Row| words.is_empty() || words.iter().any(|word| word == row.name);
    let round_trip = Duration::from_micros(setting("DWCP_BENCH_DELAY_US", 1000));
    let scratch = Scratch::new()?;
    println!("bench nas: {round_trip:?} per request; the floor of the speed is 0.7, and the goal 1.5");
    println!("| Row | Files | DWCP | rsync | rclone | fpsync | Speed against the fastest | Load |");
    println!("|---|---|---|---|---|---|---|---|");
    for row in ROWS.iter().filter(is_selected) {
        let mut rounds = TOOLS.map(|_| Vec::new());
        for _ in 0..setting("DWCP_BENCH_ROUNDS", 1) {
            for (tool, times) in TOOLS.into_iter().zip(&mut rounds) {
                times.extend(row.measure(tool, &scratch.fresh("run")?, round_trip)?);
            }
        }
        let times = rounds.map(|times| (!times.is_empty()).then(|| median(times)));
        let ours = times[0].context("dwcp is missing; check DWCP_BENCH_PROGRAMS")?;
        let speed = times[1..].iter().flatten().copied().fold(f64::NAN, f64::min) / ours;
        let cells = times.map(|time| time.map_or("not installed".to_owned(), |time| format!("{time:.2} s")));
        println!("| `{}` | {} | {} | {speed:.2} | {} |", row.name, row.files, cells.join(" | "), load());
    }
    Ok(())
}

struct Row {
    name: &'static str,
    work: Work,
    files: usize,
    file_bytes: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// The source is slow. In all other rows, the destination is.
    Read,
    Write,
    Unchanged,
    /// The source has only the first tenth of the destination's files.
    Delete,
}

#[derive(Debug, Clone, Copy)]
enum Tool {
    Dwcp,
    Rsync,
    Rclone,
    Fpsync,
}

impl Row {
    /// Runs a tool on a new mount, and checks the result. Returns the seconds, or `None` if the tool is not installed.
    fn measure(&self, tool: Tool, directory: &Path, round_trip: Duration) -> Result<Option<f64>> {
        let mock = Mock::mount_network(&directory.join("slow")).context("cannot mount")?;
        let sides = if self.work == Work::Read { ["slow/tree/", "tree/"] } else { ["tree/", "slow/tree/"] };
        let [source, destination] = sides.map(|side| directory.join(side));
        self.prepare(&source, &destination)?;
        let mut command = tool.command(self.work, directory);
        command.args([&source, &destination]).stdin(Stdio::null());
        mock.set_round_trip(round_trip);
        let started = Instant::now();
        let output = match command.output() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            output => output?,
        };
        let seconds = started.elapsed().as_secs_f64();
        ensure!(output.status.success(), "{command:?}: {output:?}");
        mock.set_round_trip(Duration::ZERO);
        let is_equal = Command::new("diff").arg("-rq").args([&source, &destination]).status()?.success();
        ensure!(is_equal, "the copy of {tool:?} differs");
        Ok(Some(seconds))
    }

    fn prepare(&self, source: &Path, destination: &Path) -> Result<()> {
        for number in 0..self.files {
            let directory =
                source.join(format!("{}/{}", number * 10 / self.files, number / FILES_PER_DIRECTORY));
            if number % FILES_PER_DIRECTORY == 0 {
                fs::create_dir_all(&directory)?;
            }
            fs::write(
                directory.join(number.to_string()),
                incompressible(self.file_bytes, number as u64 + 1),
            )?;
        }
        fs::create_dir(destination)?;
        if matches!(self.work, Work::Unchanged | Work::Delete) {
            ensure!(
                Command::new("cp").arg("-aT").args([source, destination]).status()?.success(),
                "cp failed"
            );
        }
        if self.work == Work::Delete {
            (1..10).try_for_each(|tenth| fs::remove_dir_all(source.join(tenth.to_string())))?;
        }
        Ok(())
    }
}

impl Tool {
    /// The command without its operands. It may keep files in `directory`.
    fn command(self, work: Work, directory: &Path) -> Command {
        let mut command = Command::new(match self {
            Self::Dwcp => full_node::host().programs.join("dwcp"),
            Self::Rsync => "rsync".into(),
            Self::Rclone => "rclone".into(),
            Self::Fpsync => "fpsync".into(),
        });
        let delete = matches!(work, Work::Unchanged | Work::Delete).then_some("--delete");
        match self {
            Self::Dwcp => {
                command.args(["sync", "-a"]).args(delete).env("DWCP_SOCKET", directory.join("no-node"))
            }
            Self::Rsync => command.arg("-a").args(delete),
            Self::Rclone => command.args(["sync", "--config=", "--transfers=32", "--checkers=32"]),
            // With its default of 2,000 files per job, most workers would be idle. Only `-E` deletes.
            Self::Fpsync => command
                .args(["-n", "32", "-f", "60"])
                .args((work == Work::Delete).then_some("-E"))
                .arg("-t")
                .arg(directory.join("fpsync")),
        };
        command
    }
}

const FILES_PER_DIRECTORY: usize = 20;
const TOOLS: [Tool; 4] = [Tool::Dwcp, Tool::Rsync, Tool::Rclone, Tool::Fpsync];
const ROWS: [Row; 4] = [
    Row { name: "read", work: Work::Read, files: 2000, file_bytes: 8192 },
    Row { name: "write", work: Work::Write, files: 1000, file_bytes: 8192 },
    Row { name: "unchanged", work: Work::Unchanged, files: 6000, file_bytes: 128 },
    Row { name: "delete", work: Work::Delete, files: 2000, file_bytes: 128 },
];
