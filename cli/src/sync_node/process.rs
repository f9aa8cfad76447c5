//! The remote shell that runs a far end, its link, and the explanation of its failures.
use std::process::Stdio;
use std::time::Duration;

use dwcp_sync_node::NO_TERMINAL;
use dwcp_sync_node::link::{self, End, Event, LinkEnd};
use dwcp_sync_node::message::{Message, Prepared};
use tokio::process::Child;
use tokio::time::timeout;

use super::held_errors::{HeldErrors, Hold};
use super::ssh::RemoteShell;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

/// How a terminal echoes the last byte of the first request's length, and the start of that request.
const ECHOED_REQUEST: &str = r#"^@{"prepare""#;

/// A running remote shell.
pub(super) struct Process {
    context: Context,
    shell: RemoteShell,
    errors: Option<HeldErrors>,
    child: Child,
    pub(super) link: LinkEnd,
    /// Text that the login printed before the greeting.
    noise: Option<String>,
    /// That text shows that the remote shell has allocated a terminal.
    has_terminal: bool,
    has_answered: bool,
}

impl Process {
    pub(super) fn spawn(context: &Context, shell: RemoteShell) -> Result<Self, CliError> {
        let child = shell.command().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.map_err(|error| {
            CliError::system(Code::NoRemoteShell, &format!("run {}", shell.name()), &error)
                .with_hint("install an ssh client, or name another remote shell with -e")
        })?;
        let (Some(input), Some(output)) = (child.stdout.take(), child.stdin.take()) else {
            unreachable!("both streams are piped");
        };
        let mut link = LinkEnd::open(input, output);
        link.start_heartbeats(link::HEARTBEAT_INTERVAL);
        Ok(Self {
            context: context.clone(),
            errors: child.stderr.take().zip(shell.hold()).map(|(pipe, hold)| HeldErrors::new(pipe, hold)),
            shell,
            child,
            link,
            noise: None,
            has_terminal: false,
            has_answered: false,
        })
    }

    pub(super) async fn prepared(&mut self) -> Result<Prepared, CliError> {
        match self.receive().await? {
            Message::Prepared(prepared) => Ok(prepared),
            _ => Err(self.unexpected()),
        }
    }

    /// Waits for the next message. If this future is dropped, the end of the link may go unnoticed.
    pub(super) async fn receive(&mut self) -> Result<Message, CliError> {
        loop {
            match self.link.next().await {
                Event::Noise(text) => {
                    // A terminal may take a byte of the first request for ^C, which kills the far end before it can
                    // complain. Only the echo of that request then reveals the terminal.
                    self.has_terminal = [NO_TERMINAL, ECHOED_REQUEST]
                        .iter()
                        .any(|sign| String::from_utf8_lossy(&text).contains(sign));
                    self.noise = Some(excerpt(&text));
                }
                Event::Ended(end) => {
                    let error = self.explain(end).await;
                    return Err(self.add_held_errors(error).await);
                }
                Event::Message(Message::Failed { message, hint }) => {
                    let error = CliError::general(format!("{}: {}", self.subject(), plain(&message)));
                    return Err(CliError { hint: hint.as_deref().map(plain), ..error });
                }
                Event::Message(message) => {
                    if let Some(noise) = self.noise.take() {
                        self.context.note(&format!("note: ignored text that the login printed: {noise}"));
                    }
                    self.has_answered = true;
                    self.errors.iter_mut().for_each(HeldErrors::release);
                    return Ok(message);
                }
            }
        }
    }

    /// If another program may take over after this error, the remote shell's output becomes part of the message, so it
    /// appears only if none does.
    async fn add_held_errors(&mut self, mut error: CliError) -> CliError {
        let Some(errors) = self.errors.take() else { return error };
        let may_fall_back = error.code == Code::NoFarProgram
            || error.code == Code::NoFarNode && self.shell.hold() == Some(Hold::UntilAnswer);
        if !may_fall_back {
            errors.flush().await;
            return error;
        }
        let text = errors.take().await;
        if !text.is_empty() {
            error.message = format!("{}; it reported: {}", error.message, excerpt(&text));
        }
        error
    }

    async fn explain(&mut self, end: End) -> CliError {
        let lost = |why: String| CliError::new(Code::Unreachable, why);
        let subject = self.subject();
        // The rest of the output is then the terminal's echo of the link, which would only confuse.
        if self.has_terminal {
            return lost(format!(
                "{subject} cannot start, because the remote shell has allocated a terminal"
            ))
            .with_hint("turn that off in the remote shell, as in -e 'ssh -T'");
        }
        let status = match end {
            End::Closed => timeout(EXIT_TIMEOUT, self.child.wait()).await.ok().and_then(Result::ok),
            End::Silent => {
                let seconds = link::SILENCE_MAX.as_secs();
                return lost(format!("{subject} has not answered for {seconds} s")).with_hint(RESUME);
            }
            End::Version(version) => {
                return lost(format!("{subject} uses protocol version {version}, not {}", link::VERSION))
                    .with_hint("install the same version of dwcp at both ends");
            }
            End::Malformed => return self.unexpected(),
        };
        let ended = status.map_or_else(|| "it closed its output".to_owned(), |status| status.to_string());
        let shell = &self.shell;
        let (name, host, program) = (shell.name(), shell.host(), shell.program());
        if self.has_answered {
            return lost(format!("lost the connection to {host}: {name} ended ({ended})")).with_hint(RESUME);
        }
        let printed = self.noise.as_ref().map(|noise| format!("; it printed: {noise}")).unwrap_or_default();
        match status.and_then(|status| status.code()) {
            // These are the codes of ssh(1) itself, of a POSIX shell, and of our own usage errors.
            Some(255) | None => CliError::new(
                Code::LoginFailed,
                format!("cannot log in to {host}: {name} failed ({ended}){printed}"),
            )
            .with_hint(format!("check that `{name} {} true` works", shell.account())),
            Some(126 | 127) => CliError::new(
                Code::NoFarProgram,
                format!("cannot run {program} on {host} ({ended}){printed}"),
            )
            .with_hint("add --install-remote or --rsync-fallback, or give its location with --dwcp-path"),
            Some(_) => CliError::new(
                Code::NoFarNode,
                format!("{program} on {host} did not start a temporary node ({ended}){printed}"),
            )
            .with_hint("the account must be allowed to run commands, and its dwcp must have `dwcp sync`"),
        }
    }

    fn unexpected(&self) -> CliError {
        let printed = self.noise.as_ref().map(|noise| format!(": {noise}")).unwrap_or_default();
        CliError::new(Code::Unreachable, format!("unexpected output instead of {}{printed}", self.subject()))
            .with_hint(
                "make sure that the account's shell start-up files print nothing in a non-interactive login",
            )
    }

    fn subject(&self) -> String {
        format!("the temporary node on {}", self.shell.host())
    }

    /// Closes the link, which makes the node stop, and waits for that. A remote shell that is still logging in, or
    /// whose connection hangs, gets SIGTERM when this thread exits.
    pub(super) async fn stop(&mut self) {
        self.link.close_output();
        if self.has_answered {
            drop(timeout(EXIT_TIMEOUT, self.child.wait()).await);
        }
        if let Some(errors) = self.errors.take() {
            errors.flush().await;
        }
    }

    /// Keeps [`Self::stop`] from waiting for a far end that cannot be reached.
    pub(super) fn abandon(&mut self) {
        self.has_answered = false;
    }
}

/// The beginning of foreign text, quoted for a message.
fn excerpt(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(200)]).trim())
}

const RESUME: &str = "run the command again to resume";
/// Longer than a node takes to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
