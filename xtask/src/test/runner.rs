//! Runs test binaries concurrently. `cargo test` runs one at a time, which leaves the CPUs idle while tests wait for
//! timers, disks and other processes.
//!
//! The suites that mostly wait run several at a time. Beside them, one simulation runs at idle priority and uses the CPU
//! time that the others leave. Each suite writes to its own log files, which are printed when it ends.
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use dwcp_testkit::process::{family, kill_family};

use super::{
    priority::{self, Priority},
    queues::Queues,
    suites::Suite,
    tally::{Reader, Shown, Tally},
    watchdog::{SAMPLE_INTERVAL, SILENCE_MAX},
};
use crate::{
    processes::{self, WorkClock},
    shell,
};

/// How suites are run.
pub(super) struct Runner {
    /// The number of waiting suites that run concurrently.
    concurrency: usize,
    silence_max: Duration,
    log_directory: PathBuf,
    /// Environment variables for every suite.
    variables: Vec<(&'static str, String)>,
}

impl Runner {
    /// Reads `DWCP_TEST_JOBS`.
    ///
    /// # Errors
    /// The variable is not a positive number.
    pub(super) fn from_environment(variables: Vec<(&'static str, String)>) -> Result<Self> {
        let concurrency = match std::env::var("DWCP_TEST_JOBS") {
            Ok(text) => (text.trim().parse().ok().filter(|count| *count > 0))
                .with_context(|| format!("DWCP_TEST_JOBS is '{text}'; set it to a positive number"))?,
            Err(_) => CONCURRENCY_DEFAULT,
        };
        let log_directory = shell::target().join("test-logs");
        Ok(Self { concurrency, silence_max: SILENCE_MAX, log_directory, variables })
    }

    /// Runs every suite, writes the relevant parts of their output to `output`, and adds up the results.
    ///
    /// # Errors
    /// A suite cannot be started, or its log cannot be written or read.
    pub(super) fn run(&self, mut queues: Queues, output: &mut impl Write) -> Result<Tally> {
        fs::create_dir_all(&self.log_directory).with_context(|| self.log_directory.display().to_string())?;
        let mut total = Tally::default();
        let mut running: Vec<Process> = Vec::new();
        loop {
            while let Some((suite, class)) = self.next(&mut queues, &running) {
                running.push(Process::start(&suite, class, self)?);
            }
            if running.is_empty() {
                return Ok(total);
            }
            if running.iter().all(|process| process.class == Class::Simulation) {
                // Other work on the machine could otherwise starve the last simulations.
                running.iter_mut().for_each(Process::restore_priority);
            }
            thread::sleep(POLL_INTERVAL);
            for mut process in std::mem::take(&mut running) {
                match process.poll(self.silence_max)? {
                    Some(status) => total.add(process.report(status, output)?),
                    None => running.push(process),
                }
            }
        }
    }

    /// Takes the next suite that may start now.
    fn next(&self, queues: &mut Queues, running: &[Process]) -> Option<(Suite, Class)> {
        let count = |class| running.iter().filter(|process| process.class == class).count();
        if count(Class::Waiting) < self.concurrency
            && let Some(suite) = queues.waiting.pop_front()
        {
            return Some((suite, Class::Waiting));
        }
        // Once only simulations remain, run two at a time. A simulation uses fewer threads near its end, and the second
        // one keeps the CPUs busy.
        let simulations_max = if count(Class::Simulation) == running.len() { 2 } else { 1 };
        let may_start = count(Class::Simulation) < simulations_max;
        may_start.then(|| queues.simulations.pop_front())?.map(|suite| (suite, Class::Simulation))
    }
}

/// The queue that a suite came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Waiting,
    Simulation,
}

/// A running suite. Dropping it kills the suite.
struct Process {
    name: String,
    class: Class,
    priority: Priority,
    child: Child,
    started: Instant,
    stdout: PathBuf,
    stderr: PathBuf,
    /// The length of `stdout` at the last sample.
    stdout_bytes: u64,
    sampled: Instant,
    silence: WorkClock,
    is_hung: bool,
    /// The CPU time of the suite and of the processes that it waited for. It is known once the suite has ended.
    cpu: Duration,
}

impl Process {
    fn start(suite: &Suite, class: Class, runner: &Runner) -> Result<Self> {
        let stem = suite.name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        let [stdout, stderr] = ["out", "err"].map(|end| runner.log_directory.join(format!("{stem}.{end}")));
        let create = |path: &Path| File::create(path).with_context(|| path.display().to_string());
        let priority = if class == Class::Simulation { Priority::Idle } else { Priority::Normal };
        let mut command = priority.command(&suite.program);
        command.args(suite.words()).current_dir(&suite.directory).envs(runner.variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(create(&stdout)?).stderr(create(&stderr)?);
        let child = command.spawn().with_context(|| format!("{} does not start", suite.name))?;
        Ok(Self {
            name: suite.name.clone(),
            class,
            priority,
            child,
            started: Instant::now(),
            stdout,
            stderr,
            stdout_bytes: 0,
            sampled: Instant::now(),
            silence: WorkClock::start(),
            is_hung: false,
            cpu: Duration::ZERO,
        })
    }

    fn restore_priority(&mut self) {
        // Waiting briefly ensures that the wrapper has already lowered the priority.
        if self.priority == Priority::Idle && self.started.elapsed() > WRAPPER_DELAY {
            self.priority = Priority::Normal;
            priority::restore(self.child.id());
        }
    }

    /// Returns the exit status once the suite has ended. Kills the suite if it has been silent for too long.
    fn poll(&mut self, silence_max: Duration) -> Result<Option<ExitStatus>> {
        let cpu_before = processes::children_cpu();
        let status = self.child.try_wait().with_context(|| self.name.clone())?;
        self.cpu = processes::children_cpu().saturating_sub(cpu_before);
        if status.is_some() || self.sampled.elapsed() < SAMPLE_INTERVAL.min(silence_max) {
            return Ok(status);
        }
        self.sampled = Instant::now();
        let bytes = fs::metadata(&self.stdout).map_or(0, |metadata| metadata.len());
        if std::mem::replace(&mut self.stdout_bytes, bytes) != bytes {
            self.silence = WorkClock::start();
        } else if self.silence.sample(&family(self.child.id())) >= silence_max {
            self.is_hung = true;
            kill_family(self.child.id());
        }
        Ok(None)
    }

    /// Writes the suite's relevant output and counts its results.
    fn report(&self, status: ExitStatus, output: &mut impl Write) -> Result<Tally> {
        let read = |path: &Path| {
            let bytes = fs::read(path).with_context(|| path.display().to_string())?;
            anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let elapsed_s = self.started.elapsed().as_secs_f64();
        writeln!(output, "--> {} ({elapsed_s:.1} s, {:.1} s of CPU)", self.name, self.cpu.as_secs_f64())?;
        write!(output, "{}", read(&self.stderr)?)?;
        let mut reader = Reader::default();
        for line in read(&self.stdout)?.lines().filter(|line| reader.read(line) == Shown::Yes) {
            writeln!(output, "{line}")?;
        }
        if self.is_hung {
            writeln!(output, "{} was silent for too long and was killed", self.name)?;
            reader.hung(&self.name);
        }
        let mut tally = reader.tally();
        if !status.success() && tally.failed == 0 {
            tally.add(Tally { failures: vec![status.to_string()], ..Tally::failed() });
        }
        for failure in tally.failures.iter_mut().filter(|failure| !failure.starts_with(&self.name)) {
            *failure = format!("{}: {failure}", self.name);
        }
        Ok(tally)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            kill_family(self.child.id());
            // The run has already failed, so the status does not matter.
            drop(self.child.wait());
        }
    }
}

/// Each suite already runs one test per core, so this number does not grow with the machine.
const CONCURRENCY_DEFAULT: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WRAPPER_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    // These tests discard their output, because the outer test runner would count any result line that they print.
    use std::io::sink;

    use super::*;

    const PASSED: &str = "echo 'test result: ok. 1 passed; 0 failed; 0 ignored'";

    /// A runner whose suites are shell scripts that work in its log directory.
    fn runner(test: &str) -> Runner {
        let log_directory = shell::target().join(format!("tmp/runner-{test}"));
        drop(fs::remove_dir_all(&log_directory));
        Runner { concurrency: 2, silence_max: Duration::from_secs(60), log_directory, variables: Vec::new() }
    }

    fn script(runner: &Runner, name: &str, text: &str) -> Suite {
        let arguments = vec!["-c".into(), text.into()];
        Suite {
            program: "sh".into(),
            arguments,
            directory: runner.log_directory.clone(),
            ..Suite::named(name)
        }
    }

    #[test]
    fn waiting_suites_overlap_each_other_and_a_simulation() {
        let runner = runner("overlap");
        // Each of the two scripts ends only after the other has started.
        let meet = |own: &str, other: &str| {
            let text = format!("touch {own}; until [ -e {other} ]; do sleep 0.01; done; {PASSED}");
            script(&runner, own, &text)
        };
        let queues = Queues {
            waiting: [meet("a", "b"), meet("b", "a"), meet("c", "simulation")].into(),
            simulations: [meet("simulation", "c")].into(),
        };
        assert_eq!(runner.run(queues, &mut sink()).unwrap().to_string(), "4 passed, 0 failed, 0 skipped");
    }

    #[test]
    fn a_crash_and_a_failure_status_are_reported_with_the_suite() {
        let runner = runner("failures");
        let crash = script(&runner, "crash", "echo 'running 1 test'; kill -9 $$");
        let status = script(&runner, "status", &format!("{PASSED}; exit 3"));
        let mut tally =
            runner.run(Queues { waiting: [crash, status].into(), ..Queues::default() }, &mut sink()).unwrap();
        tally.failures.sort();
        assert_eq!(tally.to_string(), "1 passed, 2 failed, 0 skipped");
        assert_eq!(
            tally.failures,
            ["crash: a test binary exited without a result", "status: exit status: 3"]
        );
    }

    #[test]
    fn a_skip_is_counted_and_shown_under_its_suite() {
        let runner = runner("skip");
        let text = format!("printf 'successes:\\n---- veth stdout ----\\nskipped: needs root\\n'; {PASSED}");
        let queues = Queues { waiting: [script(&runner, "net", &text)].into(), ..Queues::default() };
        let mut output = Vec::new();
        let tally = runner.run(queues, &mut output).unwrap();
        assert_eq!(tally.to_string(), "0 passed, 0 failed, 1 skipped");
        assert_eq!(tally.skips[0].reason, "needs root");
        let output = String::from_utf8(output).unwrap();
        assert!(output.starts_with("--> net (") && output.contains("\nskipped: needs root\n"), "{output}");
    }

    #[test]
    fn a_silent_suite_is_killed() {
        let runner = Runner { silence_max: Duration::from_millis(200), ..runner("hung") };
        let waiting = [script(&runner, "silent", "sleep 1000")].into();
        let tally = runner.run(Queues { waiting, ..Queues::default() }, &mut sink()).unwrap();
        assert_eq!(tally.failures, ["silent: a test hung"]);
    }
}
