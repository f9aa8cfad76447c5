//! Exit codes, fixed and documented, and the error that carries one to `main`.
use std::process::ExitCode;

use dwcp_api::client::{ClientError, Endpoint};
use dwcp_api::{Cause, CauseKind, Problem, TransferState};

/// Exit code of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// Success; for `status`: healthy.
    Ok = 0,
    /// A failure without a more specific code; for `status`: degraded.
    General = 1,
    /// Usage error; for `status`: unhealthy.
    Usage = 2,
    /// Cannot reach the daemon.
    Unreachable = 3,
    /// Timed out.
    Timeout = 4,
    /// The daemon refuses in its present state.
    Refused = 5,
    /// Some entries of a transfer, or some receivers of an order, failed.
    Partial = 6,
    /// Not permitted.
    Permission = 7,
    /// An order, or a change of one, has no result and may still take effect.
    InDoubt = 8,
    /// `--strict-deadline`: everything has arrived, but after the deadline.
    DeadlineMissed = 9,
    /// The command has stopped waiting, and the order continues.
    Unfinished = 10,
    /// `sync` under the name `rsync`: the destination cannot be written.
    FileIo = 11,
    /// The remote command has run, but has not started a temporary node.
    NoFarNode = 12,
    /// The remote shell cannot be started.
    NoRemoteShell = 14,
    /// `sync`: some entries failed. This code and the next three are rsync's.
    SyncPartial = 23,
    /// `sync`: source files vanished during the transfer.
    Vanished = 24,
    /// `sync`: `--max-delete` stopped the deletion.
    MaxDelete = 25,
    /// `sync`: `--timeout` has passed.
    SyncTimeout = 30,
    /// `sync` under the name `rsync`: the path of the destination does not lead to a directory. The exit status is 3.
    FileSelection = 31,
    /// Invalid configuration, as in sysexits.h.
    Configuration = 78,
    /// The remote shell cannot find or run the far end's program.
    NoFarProgram = 127,
    /// `sync`: ended by SIGHUP.
    HungUp = 129,
    /// Interrupted by Ctrl-C.
    Interrupted = 130,
    /// Terminated by SIGTERM.
    Terminated = 143,
    /// The remote shell cannot log in.
    LoginFailed = 255,
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> Self {
        Self::from(code.as_dwcp())
    }
}

impl Code {
    /// The exit status under DWCP's own names, which have one status for all failures of the remote shell.
    pub fn as_dwcp(self) -> u8 {
        match self {
            Self::NoFarNode | Self::NoRemoteShell | Self::NoFarProgram | Self::LoginFailed => {
                Self::Unreachable as u8
            }
            other => other as u8,
        }
    }

    /// The exit code after following a transfer to this state.
    pub fn of_transfer(state: TransferState) -> Self {
        match state {
            TransferState::Partial => Self::Partial,
            TransferState::Failed | TransferState::Cancelled => Self::General,
            TransferState::Queued
            | TransferState::Connecting
            | TransferState::Running
            | TransferState::Finishing
            | TransferState::Interrupted
            | TransferState::Paused
            | TransferState::Done => Self::Ok,
        }
    }
}

/// An error that ends the command.
#[derive(Debug)]
pub struct CliError {
    /// The exit code.
    pub code: Code,
    /// The error message. If it is empty, nothing is printed.
    pub message: String,
    /// A suggested fix, printed on a separate line.
    pub hint: Option<String>,
    /// The problem `type` of the daemon's response, for scripts.
    pub kind: Option<String>,
    /// The cause, if the error comes from a transfer or a system call.
    pub cause: Option<Box<Cause>>,
}

impl CliError {
    /// An error without a hint or a cause.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, kind: None, cause: None }
    }

    /// An error without a more specific code.
    pub fn general(message: impl Into<String>) -> Self {
        Self::new(Code::General, message)
    }

    /// An error in the command line.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::Usage, message)
    }

    /// Adds a suggested fix.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Converts a failure to observe a job. The `hint` must say what becomes of the job.
    pub fn unobserved(hint: &str) -> impl Fn(ClientError) -> Self {
        move |error| Self::from(error).with_fate(hint)
    }

    /// Replaces the hint with one that says what becomes of a job. The advice for a missing right still applies.
    pub fn with_fate(self, fate: &str) -> Self {
        let hint = match &self.hint {
            Some(advice) if self.code == Code::Permission => format!("{advice}; {fate}"),
            Some(_) | None => fate.to_owned(),
        };
        self.with_hint(hint)
    }

    /// The failure of a system call that tried to `action`.
    pub fn system(code: Code, action: &str, error: &std::io::Error) -> Self {
        let cause = dwcp_outcome::Cause::new(CauseKind::Io, "").with_errno(error.raw_os_error());
        Self::new(code, format!("cannot {action}: {error}")).with_cause(Some(&Cause::from(&cause)))
    }

    /// Sets the cause.
    pub fn with_cause(mut self, cause: Option<&Cause>) -> Self {
        self.cause = cause.cloned().map(Box::new);
        self
    }

    /// Whether a program that the command needs is too old.
    pub fn needs_upgrade(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.kind == dwcp_api::CauseKind::NeedsUpgrade)
    }

    /// Adds the type of the daemon's problem.
    pub fn with_kind(mut self, problem: &Problem) -> Self {
        self.kind = Some(problem.kind.clone());
        self
    }
}

/// clap's message ends at the first blank line. If a subcommand is missing, clap prints only the list of subcommands.
impl From<clap::Error> for CliError {
    fn from(error: clap::Error) -> Self {
        let text = error.to_string();
        let parts = text.strip_prefix("error: ").and_then(|parts| parts.split_once("\n\n"));
        let (message, hint) = parts.unwrap_or(("a subcommand is missing", text.as_str()));
        Self::usage(message).with_hint(hint.trim())
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match &error {
            ClientError::Unreachable { endpoint: Endpoint::Https(_), .. } => {
                Self::new(Code::Unreachable, message)
                    .with_hint("run `dwcp cert check` on that node to see whether it serves HTTPS")
            }
            ClientError::Unreachable { .. } => Self::new(Code::Unreachable, message).with_hint(IS_IT_RUNNING),
            ClientError::Permission { .. } => Self::new(Code::Permission, message)
                .with_hint("use sudo; `dwcp --addr http://127.0.0.1:8080 status` shows a summary to every user"),
            ClientError::Certificate { fingerprint, .. } => {
                Self::new(Code::Unreachable, message).with_hint(format!(
                    "if `dwcp cert show` at that node prints the same fingerprint, accept it: --trust {fingerprint}"
                ))
            }
            ClientError::Https(_) => Self::usage(message),
            ClientError::Timeout { .. } => Self::new(Code::Timeout, message)
                .with_hint("wait longer with --timeout, or see `dwcp doctor`"),
            ClientError::Lost(_) | ClientError::Gone { .. } => Self::new(Code::Unreachable, message),
            ClientError::NotLocal => Self::usage(message),
            ClientError::Refused(problem) if problem.kind == Problem::UNAUTHENTICATED => {
                let failure = Self::new(Code::Permission, message).with_kind(problem);
                failure.with_hint("pass a file with one of these to --credentials")
            }
            ClientError::Refused(problem) => {
                Self::new(code_of_problem(problem), message).with_kind(problem)
            }
            ClientError::Status { status } => Self::new(code_of_status(*status), message),
            ClientError::Decode(_)
            | ClientError::Schema { .. }
            | ClientError::TooLong { .. }
            | ClientError::Utf8
            | ClientError::Output(_)
            | ClientError::Stream(_)
            | ClientError::Ended(_)
            | ClientError::Address(_) => Self::general(message),
        }
    }
}

fn code_of_problem(problem: &Problem) -> Code {
    match problem.kind.as_str() {
        Problem::UNKNOWN_PEER => Code::Usage,
        Problem::REFUSED => Code::Refused,
        Problem::IN_DOUBT => Code::InDoubt,
        Problem::PERMISSION => Code::Permission,
        _ => code_of_status(problem.status),
    }
}

fn code_of_status(status: u16) -> Code {
    match status {
        400 | 413 | 415 | 422 => Code::Usage,
        401 | 403 => Code::Permission,
        408 | 504 => Code::Timeout,
        409 | 423 | 429 | 503 => Code::Refused,
        _ => Code::General,
    }
}

const IS_IT_RUNNING: &str = "is it running? start it with `systemctl start dwcp` or `dwcp server`, diagnose it with `dwcp doctor`, or select \
 another daemon with --socket or --addr";
