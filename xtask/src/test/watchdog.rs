//! Runs `cargo test`, prints the relevant output and counts the results. A test binary that is silent for too long is
//! killed with its children; the remaining binaries still run, and the summary names the hung tests.
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use dwcp_testkit::process::{family, kill_family};

use super::tally::{Reader, Shown, Tally};
use crate::processes::WorkClock;

/// # Errors
/// It cannot be started.
pub(super) fn tallied(command: &mut Command) -> Result<Tally> {
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cargo test does not start")?;
    let output = child.stdout.take().context("cargo test has no output")?;
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        let mut lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
        lines.all(|line| sender.send(line).is_ok())
    });
    let mut reader = Reader::default();
    let mut silence = WorkClock::start();
    loop {
        match lines.recv_timeout(SAMPLE_INTERVAL) {
            Ok(line) => {
                silence = WorkClock::start();
                let line = String::from_utf8_lossy(&line);
                if reader.read(&line) == Shown::Yes {
                    println!("{line}");
                }
            }
            Err(RecvTimeoutError::Timeout) => {
                if silence.sample(&family(child.id())) < SILENCE_MAX {
                    continue;
                }
                silence = WorkClock::start();
                if let Some(program) = kill_test_binary(child.id()) {
                    println!("{program} was silent for {} s and was killed", SILENCE_MAX.as_secs());
                    reader.hung(&program);
                } else if child.try_wait().context("cargo test")?.is_some() {
                    // A process that a test left behind still holds the pipe.
                    break;
                }
                // Otherwise cargo is still compiling.
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    let status = child.wait().context("cargo test")?;
    let mut tally = reader.tally();
    if !status.success() && tally.failed == 0 {
        println!("cargo test: {status}");
        tally.add(Tally::failed());
    }
    Ok(tally)
}

/// Kills the test binary that `cargo` is running, with its descendants, and returns its name.
fn kill_test_binary(cargo: u32) -> Option<String> {
    // Some tests run their own binary again; cargo waits for the topmost one.
    let (pid, binary) = family(cargo).into_iter().find_map(|pid| {
        let binary = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        binary.parent()?.ends_with("deps").then_some((pid, binary))
    })?;
    kill_family(pid);
    Some(binary.file_name()?.to_string_lossy().into_owned())
}

/// How long a test binary may print nothing, measured on a [`WorkClock`]. This is three times the duration of the
/// longest test.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(360);
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell;

    #[test]
    fn a_hung_test_binary_is_killed() {
        let directory = shell::target().join("tmp/hung/deps");
        fs::create_dir_all(&directory).unwrap();
        fs::copy(shell::find("sleep").unwrap(), directory.join("hung-1")).unwrap();
        // The shell stands in for cargo.
        let script = format!("'{}' 1000 & wait; echo went on", directory.join("hung-1").display());
        let mut cargo = Command::new("sh").args(["-c", &script]).stdout(Stdio::piped()).spawn().unwrap();
        let ended = dwcp_testkit::until("the binary runs", || kill_test_binary(cargo.id()));
        assert_eq!(ended, "hung-1");
        let mut output = String::new();
        std::io::Read::read_to_string(&mut cargo.stdout.take().unwrap(), &mut output).unwrap();
        assert_eq!(output, "went on\n");
        cargo.wait().unwrap();
    }
}
