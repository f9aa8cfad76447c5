//! Helpers for running other programs: workspace paths, `PATH` lookup, timeouts and captured output.
use std::{
    ffi::OsStr,
    io::IsTerminal as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};

/// Root of the workspace.
pub(crate) fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here).to_path_buf()
}

/// The path of this program, for starting it again.
///
/// A workspace build replaces the file while it runs, because the workspace enables more features of its dependencies.
/// The kernel then appends " (deleted)" to the path (proc_pid_exe(5)).
///
/// # Errors
/// `/proc` is not mounted.
pub(crate) fn own_path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(path
        .to_str()
        .and_then(|text| text.strip_suffix(" (deleted)"))
        .map_or_else(|| path.clone(), PathBuf::from))
}

/// Cargo's output directory.
pub(crate) fn target() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(directory) => root().join(directory),
        None => root().join("target"),
    }
}

/// A command that runs in the workspace root, without the variables that `cargo run` set for this process. Those would
/// select the wrong toolchain or package.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let leaked = text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_");
        if leaked
            || matches!(&*text, "CARGO" | "RUSTUP_TOOLCHAIN" | "RUST_RECURSION_COUNT" | "LD_LIBRARY_PATH")
        {
            command.env_remove(&name);
        }
    }
    if is_batch_build() {
        command.envs(BATCH_BUILD.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    }
    command
}

/// Makes all later commands build without debug information, incremental caches and many codegen units, unless the user
/// has set those variables. They cost time in a build of the whole workspace, and pay off only while a crate is edited.
pub(crate) fn use_batch_builds() {
    IS_BATCH_BUILD.store(true, Ordering::Relaxed);
}

pub(crate) fn is_batch_build() -> bool {
    IS_BATCH_BUILD.load(Ordering::Relaxed)
}

static IS_BATCH_BUILD: AtomicBool = AtomicBool::new(false);
const BATCH_BUILD: [(&str, &str); 3] = [
    ("CARGO_INCREMENTAL", "0"),
    ("CARGO_PROFILE_DEV_CODEGEN_UNITS", "2"),
    ("CARGO_PROFILE_DEV_DEBUG", "false"),
];

/// Cargo of the workspace's own toolchain.
pub(crate) fn cargo<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Command {
    let mut cargo = command("cargo");
    cargo.args(arguments);
    cargo
}

/// Wraps a command in `timeout`, which kills it and its children after `limit`. In a terminal the command stays in the
/// foreground so that Ctrl-C reaches it, and the timeout then kills only the command itself.
pub(crate) fn bounded(command: &Command, limit: Duration) -> Command {
    timed(command, limit, std::io::stdin().is_terminal())
}

/// Like [`bounded`], but always in the foreground, so that interrupting this program also interrupts the command.
pub(crate) fn bounded_in_foreground(command: &Command, limit: Duration) -> Command {
    timed(command, limit, true)
}

fn timed(command: &Command, limit: Duration, in_foreground: bool) -> Command {
    let mut bounded = Command::new("timeout");
    bounded.arg("--kill-after=10");
    if in_foreground {
        bounded.arg("--foreground");
    }
    bounded.arg(limit.as_secs().to_string()).arg(command.get_program()).args(command.get_args());
    if let Some(directory) = command.get_current_dir() {
        bounded.current_dir(directory);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => bounded.env(name, value),
            None => bounded.env_remove(name),
        };
    }
    bounded
}

/// Runs a command with inherited output.
///
/// # Errors
/// It cannot be started or fails.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let status = command.stdin(Stdio::null()).status().with_context(|| described(command))?;
    if !status.success() {
        bail!("{} failed: {status}", described(command));
    }
    Ok(())
}

/// Runs a command and returns its stdout.
///
/// # Errors
/// It cannot be started or fails. The error includes the last lines of its stderr.
pub(crate) fn run_quietly(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| described(command))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{} failed: {}: {}", described(command), output.status, last_lines(&stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A command's success and its combined stdout and stderr.
#[derive(Debug)]
pub(crate) struct Captured {
    pub(crate) is_success: bool,
    pub(crate) text: String,
}

/// Runs a command and captures its output. A failure status is not an error.
///
/// # Errors
/// It cannot be started.
pub(crate) fn capture(command: &mut Command) -> Result<Captured> {
    let output = command.stdin(Stdio::null()).output().with_context(|| described(command))?;
    let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(Captured { is_success: output.status.success(), text: text.concat() })
}

/// A command's stdout, or `None` if it cannot be started or fails.
pub(crate) fn try_output(command: &mut Command) -> Option<String> {
    run_quietly(command).ok()
}

/// Finds a program in `PATH`.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}

/// Whether the effective UID is 0.
pub(crate) fn is_root() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    line.and_then(|ids| ids.split_whitespace().nth(1)) == Some("0")
}

fn described(command: &Command) -> String {
    let arguments = command.get_args().map(|argument| argument.to_string_lossy());
    let words: Vec<_> = std::iter::once(command.get_program().to_string_lossy()).chain(arguments).collect();
    words.join(" ")
}

fn last_lines(text: &str) -> String {
    let lines: Vec<_> = text.trim().lines().collect();
    lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join(" | ")
}

const ERROR_LINES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_include_stderr() {
        let error =
            run_quietly(Command::new("sh").args(["-c", "echo why >&2; exit 3"])).unwrap_err().to_string();
        assert!(error.contains("why") && error.contains('3'), "{error}");
        assert!(run_quietly(&mut Command::new("/nonexistent/program")).is_err());
    }

    #[test]
    fn bounded_commands_keep_arguments_and_environment() {
        let mut inner = Command::new("sh");
        inner.args(["-c", "echo $GREETING"]).env("GREETING", "good day");
        let text = run_quietly(&mut bounded(&inner, Duration::from_secs(60))).unwrap();
        assert_eq!(text.trim(), "good day");
    }

    #[test]
    fn programs_are_found_on_the_path() {
        assert!(find("sh").is_some());
        assert!(find("no-such-program-anywhere").is_none());
    }
}
