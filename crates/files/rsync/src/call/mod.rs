//! What a program that calls rsync expects around the transfer itself: a final error line in the log, rsync's exit codes,
//! and the installed rsync for everything that is not a transfer between two DWCP nodes. `main` calls this before and
//! after `dwcp sync`. It works on the words of the command line, because it also handles lines that do not parse.
mod installed;
mod line;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{Args, Command};
use dwcp_terminal::exit::{CliError, Code};
use dwcp_terminal::output::{self, plain};

use crate::output::{LogFile, last_line, marked, rsync_status};
use crate::plan::{HandedOver, Place};
use crate::{mode, words};
use line::Line;

/// One call of `dwcp sync`, under any name.
pub struct Call {
    /// The arguments without the program's name and without `sync`.
    words: Vec<OsString>,
    /// Defines the options that `dwcp` accepts with any subcommand.
    add_global_options: fn(Command) -> Command,
    check: Check,
}

/// Decides whether the installed rsync may run a transfer.
type Check = fn(HandedOver) -> Result<(), CliError>;

impl Call {
    /// Returns `None` if the arguments, which start with the program's name, are for another subcommand.
    /// `Global` defines the options of all subcommands, whose values must not be taken for operands.
    pub fn of<Global: Args>(arguments: &[OsString], check: Check) -> Option<Self> {
        let position = words::subcommand(arguments).filter(|position| arguments[*position] == "sync")?;
        Some(Self {
            words: [&arguments[1..position], &arguments[position + 1..]].concat(),
            add_global_options: Global::augment_args,
            check,
        })
    }

    /// Replaces this process with the installed rsync if the command line involves rsync's own protocol.
    pub fn hand_over_protocol(&self) -> Result<(), CliError> {
        // Most command lines have no such word, and are not worth a second analysis.
        let is_candidate =
            |word: &OsString| word == "--server" || word == "--daemon" || Place::is_daemon(word);
        if !self.words.iter().any(is_candidate) {
            return Ok(());
        }
        let line = Line::of(&self.words, self.add_global_options);
        // A client or a service manager expects rsync itself here. It gets no note, because rsync would print none.
        if mode::is_rsync() && (line.has("server") || line.has("daemon")) {
            return Err(installed::run(&line, None));
        }
        match line.operands().find(|operand| Place::is_daemon(operand)) {
            Some(operand) if line.allows_fallback() => {
                let reason = format!("'{}' names an rsync daemon", plain(&operand.to_string_lossy()));
                self.check_local_end(&line)?;
                Err(installed::run(&line, Some(&reason)))
            }
            // The parser refuses the line.
            Some(_) | None => Ok(()),
        }
    }

    fn check_local_end(&self, line: &Line) -> Result<(), CliError> {
        line.understood(self.add_global_options).as_ref().and_then(HandedOver::of).map_or(Ok(()), self.check)
    }

    /// Reports how the command has ended, and returns its exit code. If the far end has no usable DWCP, the installed rsync may
    /// replace this process instead.
    pub fn end(&self, ended: Result<Code, CliError>, is_json: bool) -> ExitCode {
        let mut failure = ended.map_or_else(|failure| failure, |code| CliError::new(code, ""));
        if failure.code == Code::Ok {
            return ExitCode::SUCCESS;
        }
        let line = Line::of(&self.words, self.add_global_options);
        // These codes arise only before a transfer has started, so nothing has been changed yet.
        if matches!(failure.code, Code::NoFarProgram | Code::NoFarNode) && line.allows_fallback() {
            match self.check_local_end(&line) {
                Ok(()) => {
                    let reason = if failure.needs_upgrade() {
                        "the far end's DWCP is too old"
                    } else {
                        "the far end has no DWCP"
                    };
                    let obstacle = installed::run(&line, Some(reason));
                    failure.message = format!("{}, and {}", failure.message, obstacle.message);
                }
                Err(refusal) => failure = refusal,
            }
        }
        // clap ends its errors with a usage line, which is that of `dwcp` if the table of options has refused one.
        if let Some((tips, _)) = failure.hint.as_deref().and_then(|hint| hint.split_once("Usage: ")) {
            let tips = tips.lines().filter(|tip| !tip.is_empty()).map(str::trim);
            failure.hint =
                Some(Vec::from_iter(tips.chain(["`dwcp sync --help` lists the options"])).join("; "));
        }
        let status = if mode::is_rsync() { rsync_status(failure.code) } else { failure.code.as_dwcp() };
        let fix = failure.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        let cause = (!failure.message.is_empty())
            .then(|| marked(&format!("{}{fix}", failure.message), failure.cause.as_deref(), failure.code));
        let lines = cause.into_iter().chain([last_line(failure.code, status)]);
        if mode::is_rsync() && !is_json {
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
