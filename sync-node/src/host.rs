//! The far end: `dwcp temporary-node` or `dwcp-remote temporary-node`. It runs one temporary node as the messages on its
//! standard input direct, and removes the node when the link ends or a signal arrives.
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_api::PathText;
use dwcp_dataplane::sync_node::Confinement;
use dwcp_sys::roots::memory::Memory;
use dwcp_sys::socket::listen;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::guests::GuestThread;
use crate::link::{Event, HEARTBEAT_INTERVAL, LinkEnd};
use crate::message::{LaneOffer, Listen, Message, Peer, Prepare, Prepared};
use crate::relay::Target;
use crate::{
    Failure, NamedPaths, Node, Rings, Setup, confinement, home, is_empty_destination, join,
    storage_concurrency,
};

/// Serves the near end on standard input and output. `arguments` are the options of a forced command, or
/// [`crate::HOME_OPTION`].
///
/// # Errors
/// The node cannot start or has failed. If the near end has been told why, the message is empty.
pub async fn serve(arguments: &[OsString]) -> Result<(), Failure> {
    let (home, arguments) = home::parse(arguments);
    let confinement = confinement::parse(arguments, home.as_deref())?;
    if io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "`dwcp temporary-node` is started by `dwcp sync` and {NO_TERMINAL}"
        ))
        .with_hint("if ssh is configured to request one, pass -e 'ssh -T'"));
    }
    let failed = |error| Failure::general(format!("cannot use standard input and output: {error}"));
    let mut link = open_link().map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
    let result = tokio::select! {
        result = answer(&mut link, confinement, home.as_deref()) => result,
        _ = interrupt.recv() => Err(Failure::general("it was stopped by SIGINT")),
        _ = terminate.recv() => Err(Failure::general("it was stopped by SIGTERM")),
        _ = hangup.recv() => Err(Failure::general("it was stopped by SIGHUP")),
    };
    let Err(Failure { message, hint, .. }) = result else { return Ok(()) };
    let report = async {
        link.send(Message::Failed { message, hint }).await;
        // The command closes the link when it has the message.
        while !matches!(link.next().await, Event::Ended(_)) {}
    };
    drop(tokio::time::timeout(REPORT_TIMEOUT, report).await);
    Err(Failure::general(""))
}

/// Answers requests until the link ends. The first one decides whether this process runs a node or joins one.
async fn answer(
    link: &mut LinkEnd,
    confinement: Option<Confinement>,
    home: Option<&Path>,
) -> Result<(), Failure> {
    match link.next().await {
        Event::Message(Message::Prepare(request)) => {
            prepare(&request, confinement, home, link).await?.serve(link).await
        }
        Event::Message(Message::Join { socket }) => {
            link.relay.forward_to(join::target(socket.as_path())?);
            link.start_heartbeats(HEARTBEAT_INTERVAL);
            link.send(Message::Ready).await;
            if matches!(link.next().await, Event::Ended(_)) { Ok(()) } else { Err(unexpected()) }
        }
        Event::Ended(_) => Ok(()),
        Event::Message(_) | Event::Noise(_) => Err(unexpected()),
    }
}

/// The far node.
struct Host {
    node: Node,
    rings: Rings,
    /// The near node's offer, if this node has accepted it.
    offer: Option<LaneOffer>,
    /// The sockets of new attached lanes, from this link and from those that have joined.
    lanes: mpsc::Receiver<UnixStream>,
    /// It is `None` under a forced command, whose client must not reach libvirt.
    guests: Option<GuestThread>,
}

impl Host {
    async fn serve(mut self, link: &mut LinkEnd) -> Result<(), Failure> {
        let mut has_peer = false;
        loop {
            let event = tokio::select! {
                event = link.next() => event,
                Some(socket) = self.lanes.recv(), if has_peer => {
                    if let Some(offer) = self.offer {
                        self.node.attach_far(socket, offer);
                    }
                    continue;
                }
                () = replaced(self.guests.as_ref()) => return Ok(()),
                failure = self.rings.drain() => return Err(failure),
                failure = self.node.failure() => return Err(failure),
            };
            match event {
                Event::Ended(_) => return Ok(()),
                Event::Message(Message::Start(peer)) if !has_peer => {
                    // The far node never dials, so the client cannot direct it to another host.
                    self.node.set_peer(&Peer { address: None, ..peer })?;
                    has_peer = true;
                    link.send(Message::Ready).await;
                }
                Event::Message(Message::GuestRequest(request)) => {
                    self.guests.as_mut().ok_or_else(unexpected)?.submit(request, link)?;
                }
                Event::Message(Message::Echo) => link.send(Message::Echo).await,
                Event::Message(_) | Event::Noise(_) => return Err(unexpected()),
            }
        }
    }
}

async fn replaced(guests: Option<&GuestThread>) {
    match guests {
        Some(guests) => guests.replaced().await,
        None => std::future::pending().await,
    }
}

/// Starts the node, and tells the near end how to reach it.
async fn prepare(
    request: &Prepare,
    confinement: Option<Confinement>,
    home: Option<&Path>,
    link: &mut LinkEnd,
) -> Result<Host, Failure> {
    // A command with tunnels makes no offer. The handshakes of its lanes check its version.
    if request.sockets.is_empty() && !request.attached.is_some_and(LaneOffer::is_current) {
        return Err(Failure::general(format!("it needs DWCP {OLDEST_PEER} or later at both ends"))
            .with_hint("upgrade dwcp on the host that runs this command"));
    }
    let storage_concurrency =
        request.storage_concurrency.map(|limit| storage_concurrency::granted(limit, confinement.as_ref()));
    let guests = confinement.is_none().then(GuestThread::default);
    // A confirmation also affects the account's other jobs, so a confined client cannot give one.
    let confirmed = if confinement.is_none() { &request.confirmed[..] } else { &[] };
    for token in confirmed {
        let failed = |error| Failure::general(format!("cannot store the confirmation {token}: {error}"));
        Memory::of_user().confirm(token).map_err(failed)?;
    }
    let is_confined = confinement.is_some();
    let paths = NamedPaths::resolve(request, confinement, home)?;
    // The paths of a confined client are not those of this host.
    let is_destination_empty = !is_confined
        && paths.write.first().is_some_and(|destination| is_empty_destination(destination.as_path()));
    let offer = request.attached.filter(|offer| Node::accepts(*offer));
    // Attached lanes do not pass through loopback.
    let needs_no_port = offer.is_some() && request.listen == Listen::Loopback;
    let listener = bind(if needs_no_port { Listen::Nowhere } else { request.listen })?;
    let port =
        listener.as_ref().and_then(|listener| listener.local_addr().ok()).map_or(0, |bound| bound.port());
    let read = paths.read.clone();
    let write = paths.write.clone();
    let setup = Setup {
        paths,
        listener,
        local_sources: None,
        omits_directory: false,
        storage_concurrency,
        always_compresses: request.always_compresses,
        forwarded_sockets: Vec::new(),
        served_sockets: request.sockets.clone(),
        counterpart: request.counterpart.clone(),
    };
    let (node, mut rings) = Node::start(setup)?;
    if request.prints_notes {
        rings.enable_notes();
    }
    node.set_peer_open_files(request.open_files);
    if request.is_destination_empty {
        node.note_empty_destination();
    }
    let (new_lanes, lanes) = mpsc::channel(WAITING_LANES_MAX);
    if offer.is_some() {
        // Without this socket, the near end uses only its first ssh connection.
        drop(join::listen(&node.socket(), new_lanes.clone()));
        link.relay.forward_to(Target::Lanes(new_lanes));
    } else {
        link.relay.forward_to(Target::Port(port));
    }
    if request.is_remote {
        link.start_heartbeats(request.heartbeat_ms.map_or(HEARTBEAT_INTERVAL, Duration::from_millis));
    }
    let socket = PathText::new(node.socket().into_os_string().into_vec());
    let prepared = Prepared {
        fingerprint: node.fingerprint().to_owned(),
        socket: socket.map_err(|error| Failure::general(error.to_string()))?,
        port,
        ssh_address: ssh_address(),
        read,
        write,
        attached: offer.map(|_| node.offer()),
        open_files: Some(dwcp_sys::limits::open_files()),
        heartbeat_ms: request.heartbeat_ms,
        guest_protocol: guests.as_ref().map(|_| dwcp_vm::libvirt::PROTOCOL),
        is_destination_empty,
    };
    link.send(Message::Prepared(prepared)).await;
    Ok(Host { node, rings, offer, lanes, guests })
}

fn unexpected() -> Failure {
    Failure::general("it received unexpected input")
}

fn bind(wanted: Listen) -> Result<Option<TcpListener>, Failure> {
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
            Failure::general(format!("cannot listen on any port from {first} to {last}: {error}"))
                .with_hint("choose other ports with DWCP_SYNC_PORTS")
        }
        _ => Failure::general(format!("cannot open a TCP port: {error}")),
    })
}

/// The server's address in `$SSH_CONNECTION`, which sshd sets to "CLIENT PORT SERVER PORT" (ssh(1)).
fn ssh_address() -> Option<IpAddr> {
    std::env::var("SSH_CONNECTION").ok()?.split(' ').nth(2)?.parse().ok()
}

/// Standard input and output are pipes or sockets, depending on the ssh server.
fn open_link() -> io::Result<LinkEnd> {
    let non_blocking = |stream: &dyn AsFd| -> io::Result<OwnedFd> {
        fcntl(stream.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        stream.as_fd().try_clone_to_owned()
    };
    let input = pipe::Receiver::from_owned_fd_unchecked(non_blocking(&io::stdin())?)?;
    Ok(LinkEnd::open(input, pipe::Sender::from_owned_fd_unchecked(non_blocking(&io::stdout())?)?))
}

/// The argument that starts a far end.
pub const SUBCOMMAND: &str = "temporary-node";
/// The command looks for these words in the output of a far end of any version.
pub const NO_TERMINAL: &str = "cannot use a terminal";
const WAITING_LANES_MAX: usize = 8;
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
