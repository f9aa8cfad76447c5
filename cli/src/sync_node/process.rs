//! The remote shell that runs a far end, its link, and the explanation of its failures.
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dwcp_sync_node::NO_TERMINAL;
use dwcp_sync_node::link::{self, End, Event, LinkEnd};
use dwcp_sync_node::message::{Message, Prepared};
use tokio::process::Child;
use tokio::time::timeout;

use super::held_errors::{ErrorOutput, HeldErrors};
use super::login_failure::Exit;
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
            errors: shell.hold_errors(&mut child),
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
                Event::Ended(end) => return Err(self.handle_end(end).await),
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

    async fn handle_end(&mut self, end: End) -> CliError {
        let status = match end {
            End::Closed if !self.has_terminal => {
                timeout(EXIT_TIMEOUT, self.child.wait()).await.ok().and_then(Result::ok)
            }
            End::Closed | End::Silent | End::Version(_) | End::Malformed => None,
        };
        let Some(errors) = self.errors.take() else { return self.explain(end, status, None) };
        let mut output = errors.finish().await;
        let mut error = self.explain(end, status, Some(&output));
        if !matches!(error.code, Code::NoFarProgram | Code::NoFarNode) {
            output.flush();
        } else if !output.held.is_empty() {
            // Another program may take over. As a part of the message, the output appears only if none does. Its end has
            // the cause, and a banner may precede that.
            let text = &output.held[output.held.len().saturating_sub(EXCERPT_BYTES_MAX)..];
            error.message = format!("{}; it reported: {}", error.message, excerpt(text));
        }
        error
    }

    fn explain(&self, end: End, status: Option<ExitStatus>, errors: Option<&ErrorOutput>) -> CliError {
        let lost = |why: String| CliError::new(Code::Unreachable, why);
        let subject = self.subject();
        // The rest of the output is then the terminal's echo of the link, which would only confuse.
        if self.has_terminal {
            return lost(format!(
                "{subject} cannot start, because the remote shell has allocated a terminal"
            ))
            .with_hint("turn that off in the remote shell, as in -e 'ssh -T'");
        }
        match end {
            End::Closed => {}
            End::Silent => {
                let seconds = link::SILENCE_MAX.as_secs();
                return lost(format!("{subject} has not answered for {seconds} s")).with_hint(RESUME);
            }
            End::Version(version) => {
                return lost(format!("{subject} uses protocol version {version}, not {}", link::VERSION))
                    .with_hint("install the same version of dwcp at both ends");
            }
            End::Malformed => return self.unexpected(),
        }
        let ended = status.map_or_else(|| "it closed its output".to_owned(), |status| status.to_string());
        let shell = &self.shell;
        let (name, host, program) = (shell.name(), shell.host(), shell.program());
        if self.has_answered {
            return lost(format!("lost the connection to {host}: {name} ended ({ended})")).with_hint(RESUME);
        }
        let printed = self.noise.as_ref().map(|noise| format!("; it printed: {noise}")).unwrap_or_default();
        let exit = Exit {
            status: status.and_then(|status| status.code()),
            errors: errors.map(|errors| &errors.tail[..]),
            has_output: self.noise.is_some(),
        };
        if shell.has_failed_to_log_in(exit) {
            let message = format!("cannot log in to {host}: {name} failed ({ended}){printed}");
            return CliError::new(Code::LoginFailed, message)
                .with_hint(format!("check that `{name} {} true` works", shell.account()));
        }
        if exit.is_missing_program() {
            let message = format!("cannot run {program} on {host} ({ended}){printed}");
            return CliError::new(Code::NoFarProgram, message).with_hint(INSTALL);
        }
        let message = format!("{program} on {host} did not start a temporary node ({ended}){printed}");
        CliError::new(Code::NoFarNode, message).with_hint(format!(
            "the account must be allowed to run commands, and its dwcp must have `dwcp sync`; if it has no dwcp, {INSTALL}"
        ))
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
            errors.finish().await.flush();
        }
    }

    /// Keeps [`Self::stop`] from waiting for a far end that cannot be reached.
    pub(super) fn abandon(&mut self) {
        self.has_answered = false;
    }
}

/// The beginning of foreign text, quoted for a message.
fn excerpt(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(EXCERPT_BYTES_MAX)]).trim())
}

const EXCERPT_BYTES_MAX: usize = 400;
const INSTALL: &str = "add --install-remote or --rsync-fallback, or give its location with --dwcp-path";
const RESUME: &str = "run the command again to resume";
/// Longer than a node takes to stop.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
