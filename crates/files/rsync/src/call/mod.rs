//! What a program that calls rsync expects around the transfer itself: a final error line in the log, rsync's exit codes,
//! and the installed rsync for everything that is not a transfer between two DWCP nodes. `main` calls this before and
//! after `dwcp sync`. It works on the words of the command line, because it also handles lines that do not parse.
mod installed;
mod line;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::sync::{LogFile, Place, marked};
use crate::{multicall, rsync_options};
use line::Line;

/// One call of `dwcp sync`, under any name.
pub(crate) struct Call {
    /// The arguments without the program's name and without `sync`.
    words: Vec<OsString>,
}

impl Call {
    /// Returns `None` if the arguments, which start with the program's name, are for another subcommand.
    pub(crate) fn of(arguments: &[OsString]) -> Option<Self> {
        let position =
            rsync_options::subcommand(arguments).filter(|position| arguments[*position] == "sync")?;
        Some(Self { words: [&arguments[1..position], &arguments[position + 1..]].concat() })
    }

    /// Replaces this process with the installed rsync if the command line involves rsync's own protocol.
    pub(crate) fn hand_over_protocol(&self) -> Result<(), CliError> {
        // Most command lines have no such word, and are not worth a second analysis.
        let is_candidate =
            |word: &OsString| word == "--server" || word == "--daemon" || Place::is_daemon(word);
        if !self.words.iter().any(is_candidate) {
            return Ok(());
        }
        let line = Line::of(&self.words);
        // A client or a service manager expects rsync itself here. It gets no note, because rsync would print none.
        if multicall::is_rsync() && (line.has("server") || line.has("daemon")) {
            return Err(installed::run(&line, None));
        }
        match line.operands().find(|operand| Place::is_daemon(operand)) {
            Some(operand) if line.allows_fallback() => {
                let reason = format!("'{}' names an rsync daemon", plain(&operand.to_string_lossy()));
                Err(installed::run(&line, Some(&reason)))
            }
            // The parser refuses the line.
            Some(_) | None => Ok(()),
        }
    }

    /// Reports how the command has ended, and returns its exit code. If the far end has no DWCP, the installed rsync may
    /// replace this process instead.
    pub(crate) fn end(&self, ended: Result<Code, CliError>, is_json: bool) -> ExitCode {
        let mut failure = ended.map_or_else(|failure| failure, |code| CliError::new(code, ""));
        if failure.code == Code::Ok {
            return ExitCode::SUCCESS;
        }
        let line = Line::of(&self.words);
        // These codes arise only before the far end has answered, so nothing has been changed yet.
        if matches!(failure.code, Code::NoFarProgram | Code::NoFarNode) && line.allows_fallback() {
            let obstacle = installed::run(&line, Some("the far end has no DWCP"));
            failure.message = format!("{}, and {}", failure.message, obstacle.message);
        }
        // clap ends its errors with a usage line, which is that of `dwcp` if the table of options has refused one.
        if let Some((tips, _)) = failure.hint.as_deref().and_then(|hint| hint.split_once("Usage: ")) {
            let tips = tips.lines().filter(|tip| !tip.is_empty()).map(str::trim);
            failure.hint =
                Some(Vec::from_iter(tips.chain(["`dwcp sync --help` lists the options"])).join("; "));
        }
        let status = if multicall::is_rsync() { failure.code.as_rsync() } else { failure.code.as_dwcp() };
        let fix = failure.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        let cause = (!failure.message.is_empty())
            .then(|| marked(&format!("{}{fix}", failure.message), failure.cause.as_deref(), failure.code));
        let lines = cause.into_iter().chain([last_line(failure.code, status)]);
        if multicall::is_rsync() && !is_json {
            lines.clone().for_each(|line| output::error(&line));
        } else {
            failure.print(is_json);
        }
        if let Some(path) = line.value("log-file") {
            LogFile::open(&path).write(lines);
        }
        ExitCode::from(status)
    }
}

/// rsync's last line after a failure. Backup scripts search the log for its beginning. The descriptions are those of
/// rsync(1), "EXIT VALUES", in the wording of rsync's messages.
fn last_line(code: Code, status: u8) -> String {
    let description = match code.as_rsync() {
        1 => "syntax or usage error",
        3 => "errors selecting input/output files, dirs",
        5 => "error starting client-server protocol",
        11 => "error in file IO",
        12 => "error in rsync protocol data stream",
        14 => "error in IPC code",
        20 => "received SIGINT, SIGTERM, or SIGHUP",
        23 => "some files/attrs were not transferred (see previous errors)",
        24 => {
            return format!(
                "rsync warning: some files vanished before they could be transferred (code {status})"
            );
        }
        25 => "the --max-delete limit stopped deletions",
        30 => "timeout in data send/receive",
        127 => "remote command not found",
        _ => "unexplained error",
    };
    format!("rsync error: {description} (code {status})")
}
