//! Finds the installed rsync, and replaces this process with it.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};

use dwcp_terminal::exit::{CliError, Code};
use dwcp_terminal::output::{self, plain};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};

use super::line::Line;
use crate::plan::read_once;

/// Runs the installed rsync with this command line, after a note if there is a `reason`. It returns only on failure.
pub(super) fn run(line: &Line, reason: Option<&str>) -> CliError {
    let depth: u8 = std::env::var(DEPTH).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let program = if depth < DEPTH_MAX { find() } else { None };
    let Some(program) = program else {
        return CliError::new(Code::NoFarProgram, "this command needs rsync itself, which is not in PATH")
            .with_hint("install rsync; the link to dwcp may stay in an earlier directory of PATH");
    };
    let mut command = Command::new(&program);
    let mut arguments = line.for_rsync();
    // The pipes must stay open until the process is replaced.
    let _lists = match replay_lists(&mut command, &mut arguments) {
        Ok(lists) => lists,
        Err(error) => return CliError::general(format!("rsync cannot get the command's lists: {error}")),
    };
    if !line.is_quiet()
        && let Some(reason) = reason
    {
        output::error(&format!("dwcp: note: {reason}, so {} runs this command", program.display()));
    }
    let error = command.args(arguments).env(DEPTH, (depth + 1).to_string()).exec();
    CliError::general(format!("{} cannot be run: {error}", program.display()))
}

/// The first program named `rsync` in `PATH` that is not DWCP.
fn find() -> Option<PathBuf> {
    let search_path = std::env::var_os("PATH")?;
    // With a relative entry, the working directory would decide which program runs.
    let directories = std::env::split_paths(&search_path).filter(|directory| directory.is_absolute());
    directories.map(|directory| directory.join("rsync")).find(|program| is_other_program(program))
}

/// A link, a copy and a wrapper script of any version of DWCP all name it in their answer to `--version`.
fn is_other_program(program: &Path) -> bool {
    let names_dwcp = |text: &[u8]| text.windows(4).any(|word| word == b"dwcp");
    let answer = Command::new(program).arg("--version").stdin(Stdio::null()).output();
    answer.is_ok_and(|answer| !names_dwcp(&answer.stdout) && !names_dwcp(&answer.stderr))
}

/// Gives rsync a copy of each list that this process has read from a pipe.
fn replay_lists(command: &mut Command, arguments: &mut [OsString]) -> io::Result<Vec<ChildStdout>> {
    let mut inherited = Vec::new();
    // rsync reads the same nothing from /dev/null.
    for list in read_once::take().into_iter().filter(|list| list.path != "/dev/null") {
        let consumed = || {
            let path = plain(&list.path.to_string_lossy());
            io::Error::other(format!("the pipe {path} has been read already"))
        };
        let copy = pipe_of(list.content.as_ref().ok_or_else(consumed)?)?;
        if list.is_stdin() {
            command.stdin(copy);
            continue;
        }
        let named =
            arguments.iter_mut().find_map(|argument| Some((before_path(argument, &list.path)?, argument)));
        // Only a file of rules can name a pipe that the command line does not.
        let (before, argument) = named.ok_or_else(consumed)?;
        *argument =
            OsString::from_vec([before, format!("/dev/fd/{}", copy.as_raw_fd()).into_bytes()].concat());
        fcntl(&copy, FcntlArg::F_SETFD(FdFlag::empty()))?;
        inherited.push(copy);
    }
    Ok(inherited)
}

/// A pipe with this content. rsync 3.5 opens `/dev/fd/N` only if it is a pipe or a file with a name. The writer must be
/// another process, because this one is about to be replaced.
fn pipe_of(content: &File) -> io::Result<ChildStdout> {
    let writer = Command::new("cat").stdin(read_once::rewound(content)?).stdout(Stdio::piped()).spawn()?;
    writer.stdout.ok_or_else(|| io::Error::other("cat has no output"))
}

/// The beginning of an argument whose value is `path`, as in `--exclude-from=PATH` or `merge PATH`.
fn before_path(argument: &OsStr, path: &OsStr) -> Option<Vec<u8>> {
    let before = argument.as_bytes().strip_suffix(path.as_bytes())?;
    before.last().is_none_or(|separator| b"= _".contains(separator)).then(|| before.to_vec())
}

/// Counts nested calls, in case a wrapper passes `--version` to rsync and everything else to DWCP.
const DEPTH: &str = "DWCP_RSYNC_DEPTH";
/// A remote shell that stays on this host passes the variable on, so the client and the server both count.
const DEPTH_MAX: u8 = 4;
