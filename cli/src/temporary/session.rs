//! The command's side of a pair: starts both `dwcp temporary-node` processes, exchanges their fingerprints, chooses the
//! route of the lanes, and watches the processes until the pair is closed.
use std::convert::Infallible;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dwcp_api::PathText;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::host::NO_TERMINAL;
use super::link::{self, End, Event, Link};
use super::message::{Listen, Message, Peer, Prepare, Prepared, Route};
use super::node::START_TIMEOUT;
use super::ssh::{Login, RemoteShell, SUBCOMMAND};
use super::{Access, route};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

/// What to start.
pub(super) struct Plan {
    context: Context,
    shell: Option<RemoteShell>,
    far: Prepare,
}

/// What the command needs to know about a running pair.
pub(super) struct Started {
    pub(super) context: Context,
    pub(super) peer: String,
    pub(super) read: Vec<PathText>,
    pub(super) write: Vec<PathText>,
}

impl Plan {
    pub(super) fn new(context: &Context, login: Option<&Login>, access: &Access) -> Result<Self, CliError> {
        let text = |path: &OsString| {
            // As in rsync, `host:` means the home directory.
            let bytes = if path.is_empty() && login.is_some() { b"." } else { path.as_bytes() };
            PathText::new(bytes).map_err(|error| CliError::usage(error.to_string()))
        };
        let far = Prepare {
            is_remote: login.is_some(),
            listen: if login.is_some() { route::ports()? } else { Listen::Loopback },
            removes_sources: access.removes_sources,
            read: access.read.iter().map(text).collect::<Result<_, _>>()?,
            write: access.write.iter().map(text).collect::<Result<_, _>>()?,
        };
        Ok(Self { context: context.clone(), shell: login.map(RemoteShell::new).transpose()?, far })
    }
}

/// Runs a pair until `stop` completes or the pair fails, which it passes to `report`.
pub(super) async fn run(
    mut plan: Plan,
    started: oneshot::Sender<Started>,
    mut stop: oneshot::Receiver<()>,
    report: impl FnOnce(CliError),
) {
    if let Some(shell) = &mut plan.shell {
        tokio::select! {
            _ = &mut stop => return,
            () = shell.read_configuration() => {}
        }
    }
    let spawn = |shell| Process::spawn(&plan.context, shell);
    let mut session = match spawn(plan.shell.clone()).and_then(|far| Ok((far, spawn(None)?))) {
        Ok((far, near)) => Session { plan, near, far },
        Err(error) => return report(error),
    };
    tokio::select! {
        _ = stop => {}
        Err(error) = session.serve(started) => report(error),
    }
    tokio::join!(session.near.stop(), session.far.stop());
}

struct Session {
    plan: Plan,
    near: Process,
    far: Process,
}

impl Session {
    async fn serve(&mut self, started: oneshot::Sender<Started>) -> Result<Infallible, CliError> {
        // If the command has stopped waiting, it also stops this session.
        drop(started.send(self.start().await?));
        tokio::select! {
            error = self.near.failure() => Err(error),
            error = self.far.failure() => Err(error),
        }
    }

    async fn start(&mut self) -> Result<Started, CliError> {
        let shell = self.plan.shell.clone().filter(|_| self.plan.far.listen != Listen::Loopback);
        // The lookup runs during the login.
        let named = shell.map(|shell| tokio::spawn(route::look_up(shell)));
        self.far.link.send(Message::Prepare(self.plan.far.clone())).await;
        self.near.link.send(Message::Prepare(Prepare::default())).await;
        let near = self.near.prepared().await?;
        let is_remote = self.plan.far.is_remote;
        let route = if is_remote { Route::Direct } else { Route::SameHost };
        let client = Peer { name: "client".to_owned(), fingerprint: near.fingerprint, address: None, route };
        self.far.link.send(Message::Start(client)).await;
        let far = self.far.prepared().await?;
        let name =
            self.plan.shell.as_ref().map_or_else(|| "local".to_owned(), |shell| peer_name(&shell.host()));
        let mut peer = Peer { name, fingerprint: far.fingerprint.clone(), address: None, route };
        let context = self.plan.context.with_socket(near.socket.as_path().to_owned());
        peer.address = match named {
            Some(named) => self.probe(&far, named).await?,
            None => (!is_remote).then_some((Ipv4Addr::LOCALHOST, far.port).into()),
        };
        let mut connected = match peer.address {
            Some(_) => self.connect(&context, &peer).await?,
            None => Err("it is closed or filtered".to_owned()),
        };
        if let (Err(reason), Some(shell)) = (&connected, &self.plan.shell) {
            if self.plan.far.listen != Listen::Loopback {
                context.note(&format!(
                    "note: cannot use port {} of {} ({reason}), so the data travels inside {}, which is slower on \
                     long paths; DWCP_SYNC_PORTS selects the ports",
                    far.port,
                    shell.host(),
                    shell.name()
                ));
            }
            let address = self.far.link.relay.listen();
            let address =
                address.map_err(|error| CliError::general(format!("cannot open a TCP port: {error}")))?;
            peer = Peer { address: Some(address), route: Route::InsideSsh, ..peer };
            connected = self.connect(&context, &peer).await?;
        }
        if let Err(reason) = connected {
            return Err(CliError::new(
                Code::Unreachable,
                format!("the temporary nodes cannot connect: {reason}"),
            ));
        }
        Ok(Started { context, peer: peer.name, read: far.read, write: far.write })
    }

    /// Finds an address at which the far node's port is open. The deadline follows from the RTT of ssh.
    async fn probe(
        &mut self,
        far: &Prepared,
        named: JoinHandle<Vec<SocketAddr>>,
    ) -> Result<Option<SocketAddr>, CliError> {
        if !route::is_possible_port(self.plan.far.listen, far.port) {
            return Ok(None);
        }
        let ssh_address = far.ssh_address.filter(|address| route::is_other_host(*address));
        let sent = Instant::now();
        self.far.link.send(Message::Echo).await;
        let deadline = async {
            self.far.echo().await?;
            tokio::time::sleep(route::grace(sent.elapsed())).await;
            Ok(None)
        };
        let named = async { named.await.unwrap_or_default() };
        tokio::select! {
            biased;
            address = route::first_reachable(far.port, ssh_address, named) => Ok(address),
            expired = deadline => expired,
        }
    }

    /// Starts the near node and pings the far one. An open port does not prove that the far node is behind it, or that
    /// a firewall lets TLS pass. The inner error is the reason why the ping failed.
    async fn connect(&mut self, context: &Context, peer: &Peer) -> Result<Result<(), String>, CliError> {
        self.near.is_ready = false;
        self.near.link.send(Message::Start(peer.clone())).await;
        tokio::try_join!(self.near.ready(), self.far.ready())?;
        let client = context.client_with_timeout(START_TIMEOUT)?;
        let first_sent = Instant::now();
        loop {
            let sent = Instant::now();
            let response = client.ping(&peer.name).await;
            let has_failed = !response.as_ref().is_ok_and(|response| response.error.is_none());
            // Only the direct route crosses a firewall. On the others, a ping times out if a node is short of CPU time.
            let is_starved = has_failed && peer.route != Route::Direct && sent.elapsed() >= SLOW_PING_MIN;
            if !is_starved || first_sent.elapsed() >= START_TIMEOUT {
                return Ok(response?.error.map_or(Ok(()), Err));
            }
        }
    }
}

/// A `dwcp temporary-node`, or the remote shell that runs one.
struct Process {
    context: Context,
    shell: Option<RemoteShell>,
    child: Child,
    link: Link,
    /// Text that the login printed before the greeting.
    noise: Option<String>,
    /// That text shows that the remote shell has allocated a terminal.
    has_terminal: bool,
    has_answered: bool,
    is_ready: bool,
}

impl Process {
    fn spawn(context: &Context, shell: Option<RemoteShell>) -> Result<Self, CliError> {
        let command = shell.as_ref().map_or_else(local_command, |shell| Ok(shell.command()));
        let child =
            command.and_then(|mut command| command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn());
        let mut child = child.map_err(|error| match &shell {
            Some(shell) => CliError::new(Code::Unreachable, format!("cannot run {}: {error}", shell.name()))
                .with_hint("install an ssh client, or name another remote shell with -e"),
            None => CliError::general(format!("cannot start a temporary node: {error}")),
        })?;
        let (Some(input), Some(output)) = (child.stdout.take(), child.stdin.take()) else {
            unreachable!("both streams are piped");
        };
        let mut link = Link::open(input, output);
        if shell.is_some() {
            link.start_heartbeats();
        }
        Ok(Self {
            context: context.clone(),
            shell,
            child,
            link,
            noise: None,
            has_terminal: false,
            has_answered: false,
            is_ready: false,
        })
    }

    async fn prepared(&mut self) -> Result<Prepared, CliError> {
        match self.receive().await? {
            Message::Prepared(prepared) => Ok(prepared),
            _ => Err(self.unexpected()),
        }
    }

    async fn ready(&mut self) -> Result<(), CliError> {
        while !self.is_ready {
            self.receive().await?;
        }
        Ok(())
    }

    async fn echo(&mut self) -> Result<(), CliError> {
        while self.receive().await? != Message::Echo {}
        Ok(())
    }

    /// Completes when the node or its link fails.
    async fn failure(&mut self) -> CliError {
        loop {
            if let Err(error) = self.receive().await {
                return error;
            }
        }
    }

    async fn receive(&mut self) -> Result<Message, CliError> {
        loop {
            match self.link.next().await {
                Event::Noise(text) => {
                    self.has_terminal = String::from_utf8_lossy(&text).contains(NO_TERMINAL);
                    self.noise = Some(excerpt(&text));
                }
                Event::Ended(end) => return Err(self.explain(end).await),
                Event::Message(Message::Failed { message, hint }) => {
                    let error = CliError::general(format!("{}: {}", self.subject(), plain(&message)));
                    return Err(CliError { hint: hint.as_deref().map(plain), ..error });
                }
                Event::Message(message) => {
                    if let Some(noise) = self.noise.take() {
                        self.context.note(&format!("note: ignored text that the login printed: {noise}"));
                    }
                    self.has_answered = true;
                    self.is_ready |= message == Message::Ready;
                    return Ok(message);
                }
            }
        }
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
        let Some(shell) = &self.shell else { return CliError::general(format!("{subject} ended ({ended})")) };
        let (name, host, program) = (shell.name(), shell.host(), shell.program());
        if self.has_answered {
            return lost(format!("lost the connection to {host}: {name} ended ({ended})")).with_hint(RESUME);
        }
        let printed = self.noise.as_ref().map(|noise| format!("; it printed: {noise}")).unwrap_or_default();
        match status.and_then(|status| status.code()) {
            // These are the codes of ssh(1) itself, of a POSIX shell, and of our own usage errors.
            Some(255) | None => lost(format!("cannot log in to {host}: {name} failed ({ended}){printed}"))
                .with_hint(format!("check that `{name} {host} true` works")),
            Some(126 | 127) => lost(format!("cannot run {program} on {host} ({ended}){printed}"))
                .with_hint("install dwcp there, or give its location with --dwcp-path"),
            Some(_) => lost(format!("{program} on {host} did not start a temporary node ({ended}){printed}"))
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
        match &self.shell {
            Some(shell) => format!("the temporary node on {}", shell.host()),
            None => "the local temporary node".to_owned(),
        }
    }

    /// Closes the link, which makes the node stop, and waits for that. A remote shell that is still logging in, or
    /// whose connection hangs, gets SIGTERM when this thread exits.
    async fn stop(&mut self) {
        self.link.close_output();
        if self.shell.is_none() || self.has_answered {
            drop(timeout(EXIT_TIMEOUT, self.child.wait()).await);
        }
    }
}

fn local_command() -> std::io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    // In its own process group, it survives a signal to the command's group and can clean up. Setting argv[0] prevents
    // the multicall rewrite.
    command.arg0("dwcp").arg(SUBCOMMAND).process_group(0);
    Ok(command)
}

/// A valid peer name that resembles the host's.
fn peer_name(host: &str) -> String {
    let name: String =
        host.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect();
    let name = name.trim_start_matches(['.', '-']);
    if name.is_empty() { "remote".to_owned() } else { name[..name.len().min(64)].to_owned() }
}

/// The beginning of foreign text, quoted for a message.
fn excerpt(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(200)]).trim())
}

const RESUME: &str = "run the command again to resume";
/// A ping that fails after this time has timed out.
const SLOW_PING_MIN: Duration = Duration::from_secs(4);
/// Longer than a node takes to stop its daemons.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
