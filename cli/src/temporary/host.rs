//! The hidden subcommand `dwcp temporary-node`. It runs one temporary node as the messages on its standard input
//! direct, and removes the node when the link ends or a signal arrives.
use std::io::{self, IsTerminal as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use dwcp_api::PathText;
use dwcp_sys::socket::listen;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

use super::link::{Event, Link};
use super::message::{Listen, Message, Prepare, Prepared};
use super::node::Node;
use super::paths::NamedPaths;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::signals::Interrupts;

pub(crate) async fn run(context: &Context) -> Result<Code, CliError> {
    if io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "`dwcp temporary-node` is started by `dwcp sync` and {NO_TERMINAL}"
        ))
        .with_hint("if ssh is configured to request one, pass -e 'ssh -T'"));
    }
    let failed = |error| CliError::general(format!("cannot use standard input and output: {error}"));
    let mut link = open_link().map_err(failed)?;
    let (mut interrupts, mut hangup) = (Interrupts::new()?, signal(SignalKind::hangup()).map_err(failed)?);
    raise_file_limit();
    let mut node = None;
    let result = tokio::select! {
        result = serve(context, &mut link, &mut node) => result,
        _ = interrupts.next() => Err(CliError::general("it was stopped by a signal")),
        _ = hangup.recv() => Err(CliError::general("it was stopped by SIGHUP")),
    };
    if let Some(mut node) = node {
        node.stop().await;
    }
    let Err(CliError { message, hint, .. }) = result else { return Ok(Code::Ok) };
    let report = async {
        link.send(Message::Failed { message, hint }).await;
        // The command closes the link when it has the message.
        while !matches!(link.next().await, Event::Ended(_)) {}
    };
    drop(tokio::time::timeout(REPORT_TIMEOUT, report).await);
    Ok(Code::General)
}

/// Answers requests until the link ends. The caller owns the node, so that it can stop the node in every case.
async fn serve(context: &Context, link: &mut Link, node: &mut Option<Node>) -> Result<(), CliError> {
    loop {
        let event = match node {
            Some(node) => tokio::select! {
                event = link.next() => event,
                failure = node.failure() => return Err(failure),
            },
            None => link.next().await,
        };
        let answer = match (event, node.as_mut()) {
            (Event::Ended(_), _) => return Ok(()),
            (Event::Message(Message::Prepare(request)), None) => prepare(&request, link, node)?,
            (Event::Message(Message::Start(peer)), Some(node)) => {
                node.start(context, &peer).await?;
                Message::Ready
            }
            (Event::Message(Message::Echo), _) => Message::Echo,
            (Event::Message(_) | Event::Noise(_), _) => {
                return Err(CliError::general("it received unexpected input"));
            }
        };
        link.send(answer).await;
    }
}

fn prepare(request: &Prepare, link: &mut Link, node: &mut Option<Node>) -> Result<Message, CliError> {
    let (paths, listener) = (NamedPaths::resolve(request)?, bind(request.listen)?);
    let port =
        listener.as_ref().and_then(|listener| listener.local_addr().ok()).map_or(0, |bound| bound.port());
    if request.is_remote {
        link.start_heartbeats();
        link.relay.forward_to(port);
    }
    let node = node.insert(Node::prepare(paths, listener)?);
    let socket = PathText::new(node.socket().into_os_string().into_vec());
    Ok(Message::Prepared(Prepared {
        fingerprint: node.fingerprint.to_string(),
        socket: socket.map_err(|error| CliError::general(error.to_string()))?,
        port,
        ssh_address: ssh_address(),
        read: node.paths.read.clone(),
        write: node.paths.write.clone(),
    }))
}

fn bind(wanted: Listen) -> Result<Option<TcpListener>, CliError> {
    let bound = match wanted {
        Listen::Nowhere => return Ok(None),
        Listen::Loopback => listen::bind((Ipv4Addr::LOCALHOST, 0).into()),
        Listen::Ports(first, last) => {
            let at = |port| listen::bind((Ipv6Addr::UNSPECIFIED, port).into());
            (first..last).find_map(|port| at(port).ok()).map_or_else(|| at(last), Ok)
        }
    };
    bound.map(Some).map_err(|error| match wanted {
        Listen::Ports(first @ 1.., last) => {
            CliError::general(format!("cannot listen on any port from {first} to {last}: {error}"))
                .with_hint("choose other ports with DWCP_SYNC_PORTS")
        }
        _ => CliError::general(format!("cannot open a TCP port: {error}")),
    })
}

/// The server's address in `$SSH_CONNECTION`, which sshd sets to "CLIENT PORT SERVER PORT" (ssh(1)).
fn ssh_address() -> Option<IpAddr> {
    std::env::var("SSH_CONNECTION").ok()?.split(' ').nth(2)?.parse().ok()
}

/// Standard input and output are pipes or sockets, depending on the ssh server.
fn open_link() -> io::Result<Link> {
    let non_blocking = |stream: &dyn AsFd| -> io::Result<OwnedFd> {
        fcntl(stream.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        stream.as_fd().try_clone_to_owned()
    };
    let input = pipe::Receiver::from_owned_fd_unchecked(non_blocking(&io::stdin())?)?;
    Ok(Link::open(input, pipe::Sender::from_owned_fd_unchecked(non_blocking(&io::stdout())?)?))
}

/// A login session usually has a soft limit of 1024 open files, which lanes and files together can exceed.
fn raise_file_limit() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // With the old limit, the node still works for most transfers.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard.min(FILES_WANTED).max(soft), hard);
    }
}

/// The command looks for these words in the output of a far end of any version.
pub(super) const NO_TERMINAL: &str = "cannot use a terminal";
const FILES_WANTED: u64 = 65_536;
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
