//! The thread that runs the near node of a pair. It starts the far node, exchanges their fingerprints, and then serves
//! the command's transfers and the nodes' lanes until the pair is closed.
use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_api::{CauseKind, PathText};
use dwcp_sync_node::link::MessageSender;
use dwcp_sync_node::message::{LaneOffer, Listen, Message, Peer, Prepare, Route};
use dwcp_sync_node::{NamedPaths, Node, Setup, is_empty_destination, storage_concurrency};
use dwcp_sys::roots::memory::Memory;
use dwcp_vm::libvirt::{PROTOCOL, Response};
use tokio::sync::{mpsc, oneshot, watch};

use super::backlog::Backlog;
use super::jobs::{self, Activity, Submission};
use super::lanes::{Answers, Lanes};
use super::node_error;
use super::process::Process;
use super::ssh::{Login, RemoteShell};
use super::{Access, route, silence};
use crate::context::Context;
use crate::exit::{CliError, Code};

/// What to start.
pub(super) struct SessionSetup {
    context: Context,
    shell: Option<RemoteShell>,
    far: Prepare,
    has_lane_count: bool,
    needs_guests: bool,
}

/// What the command needs to know about a running pair.
pub(super) struct Started {
    pub(super) peer: String,
    pub(super) read: Vec<PathText>,
    pub(super) write: Vec<PathText>,
    /// The far node's feature bits, if it has attached lanes.
    pub(super) features: u64,
    /// The near node's state directory.
    pub(super) state: PathBuf,
    pub(super) providers: dwcp_sync_node::Providers,
    /// It is set for `dwcp vm`.
    pub(super) guests: Option<Box<Guests>>,
}

/// The command's access to the link, for `dwcp vm`.
pub(super) struct Guests {
    pub(super) requests: MessageSender,
    pub(super) responses: watch::Receiver<Option<Response>>,
    pub(super) arrivals: watch::Receiver<()>,
}

/// The session's ends of its channels to the command.
pub(super) struct Channels {
    pub(super) started: oneshot::Sender<Started>,
    pub(super) submissions: mpsc::Receiver<Submission>,
}

impl SessionSetup {
    pub(super) fn new(context: &Context, login: Option<&Login>, access: &Access) -> Result<Self, CliError> {
        let text = |path: &OsString| {
            // As in rsync, `host:` means the home directory.
            let bytes = if path.is_empty() && login.is_some() { b"." } else { path.as_bytes() };
            PathText::new(bytes).map_err(|error| CliError::usage(error.to_string()))
        };
        let far = Prepare {
            is_remote: login.is_some(),
            listen: if login.is_some() { route::ports()? } else { Listen::Nowhere },
            removes_sources: access.removes_sources,
            read: access.read.iter().map(text).collect::<Result<_, _>>()?,
            write: access.write.iter().map(text).collect::<Result<_, _>>()?,
            attached: None,
            open_files: None,
            heartbeat_ms: access
                .heartbeat
                .map(|interval| interval.as_millis() as u64)
                .or(silence::heartbeat_ms(context)),
            sockets: access.sockets.clone(),
            storage_concurrency: storage_concurrency::from_environment().map_err(node_error)?,
            always_compresses: access.always_compresses,
            prints_notes: context.prints_notes(),
            counterpart: access.counterpart.clone(),
            is_destination_empty: access.is_destination_empty,
            // If the tokens cannot be read, the far end repeats its refusal.
            confirmed: login.and_then(|_| Memory::of_user().relayed_tokens().ok()).unwrap_or_default(),
        };
        let mut shell = login.map(RemoteShell::new).transpose()?;
        if let Some(shell) = &mut shell {
            // The programs that use the tunnels must be stopped first.
            shell.outlives_interrupt = !access.sockets.is_empty();
        }
        Ok(Self {
            context: context.clone(),
            shell,
            far,
            has_lane_count: access.has_lane_count,
            needs_guests: access.needs_guests,
        })
    }

    /// The settings that all nodes in this process share.
    fn node_setup(&self) -> Setup {
        Setup {
            storage_concurrency: self.far.storage_concurrency,
            always_compresses: self.far.always_compresses,
            ..Setup::default()
        }
    }
}

/// Runs a pair until `stop` completes or the pair fails, which it passes to `report`.
pub(super) async fn run(
    mut plan: SessionSetup,
    channels: Channels,
    mut stop: oneshot::Receiver<()>,
    report: impl FnOnce(CliError),
) {
    let Some(mut shell) = plan.shell.take() else {
        return tokio::select! {
            _ = stop => {}
            Err(error) = serve_local(&plan, channels) => report(error),
        };
    };
    tokio::select! {
        _ = &mut stop => return,
        () = shell.read_configuration() => {}
    }
    let mut far = match Process::spawn(&plan.context, shell.clone()) {
        Ok(far) => far,
        Err(error) => return report(error),
    };
    let backlog = Backlog::default();
    tokio::select! {
        _ = stop => {}
        Err(error) = serve_remote(&plan, shell, &mut far, channels, &backlog) => report(error),
    }
    if backlog.is_lasting() {
        far.abandon();
    }
    far.stop().await;
}

/// Runs both nodes in this process.
async fn serve_local(plan: &SessionSetup, channels: Channels) -> Result<Infallible, CliError> {
    let paths = NamedPaths::resolve(&plan.far, None, None).map_err(node_error)?;
    let local_sources = Some(Arc::default());
    let (near, mut near_rings) =
        Node::start(Setup { local_sources: local_sources.clone(), ..plan.node_setup() })
            .map_err(node_error)?;
    if paths.write.first().is_some_and(|destination| is_empty_destination(destination.as_path())) {
        near.note_empty_destination();
    }
    let started = Started {
        peer: "local".to_owned(),
        read: paths.read.clone(),
        write: paths.write.clone(),
        features: near.offer().features(),
        state: near.state(),
        providers: near.providers(),
        guests: None,
    };
    let (far, mut far_rings) =
        Node::start(Setup { paths, local_sources, ..plan.node_setup() }).map_err(node_error)?;
    near.set_peer(&peer(&started.peer, far.fingerprint(), Route::SameHost)).map_err(node_error)?;
    far.set_peer(&peer(CLIENT, near.fingerprint(), Route::SameHost)).map_err(node_error)?;
    near.connect_locally(&far).map_err(node_error)?;
    // If the command has stopped waiting, it also stops this session.
    drop(channels.started.send(started));
    let activity = watch::Sender::default();
    tokio::select! {
        result = jobs::serve(&near, &mut near_rings, channels.submissions, &activity) => result,
        failure = far_rings.drain() => Err(node_error(failure)),
        failure = near.failure() => Err(node_error(failure)),
        failure = far.failure() => Err(node_error(failure)),
    }
}

async fn serve_remote(
    plan: &SessionSetup,
    shell: RemoteShell,
    far: &mut Process,
    channels: Channels,
    backlog: &Backlog,
) -> Result<Infallible, CliError> {
    // The lookup and the start of the near node run during the login.
    let login_started = Instant::now();
    let named = (plan.far.listen != Listen::Loopback).then(|| tokio::spawn(route::look_up(shell.clone())));
    let (near, mut rings) = Node::start(Setup {
        omits_directory: shell.login.changes_user,
        forwarded_sockets: plan.far.sockets.clone(),
        ..plan.node_setup()
    })
    .map_err(node_error)?;
    if plan.far.prints_notes {
        rings.enable_notes();
    }
    let open_files = Some(dwcp_sys::limits::open_files());
    // An attached lane carries only jobs. Tunnels need dialled lanes, which pass through ssh if the port is closed.
    let attached = plan.far.sockets.is_empty().then(|| near.offer());
    far.link.send(Message::Prepare(Prepare { attached, open_files, ..plan.far.clone() })).await;
    far.link.send(Message::Start(peer(CLIENT, near.fingerprint(), Route::Direct))).await;
    let prepared = far.prepared().await?;
    if attached.is_some() && !prepared.attached.is_some_and(LaneOffer::is_current) {
        return Err(outdated(&shell.host()));
    }
    if plan.needs_guests && prepared.guest_protocol != Some(PROTOCOL) {
        return Err(no_guests(&shell.host(), prepared.guest_protocol));
    }
    near.set_peer_open_files(prepared.open_files);
    if prepared.is_destination_empty {
        near.note_empty_destination();
    }
    let peer = peer(&peer_name(&shell.host()), &prepared.fingerprint, Route::Direct);
    let responses = watch::Sender::default();
    let started = Started {
        guests: plan.needs_guests.then(|| {
            Box::new(Guests {
                requests: far.link.sender(),
                responses: responses.subscribe(),
                arrivals: far.link.arrivals.clone(),
            })
        }),
        peer: peer.name.clone(),
        read: prepared.read.clone(),
        write: prepared.write.clone(),
        features: prepared.attached.map_or(0, |offer| offer.features()),
        state: near.state(),
        providers: near.providers(),
    };
    let activity = watch::Sender::<Activity>::default();
    let answers = watch::Sender::<Answers>::default();
    let silent = silence::exceeded(
        plan.context.timeout_or(Duration::MAX),
        far.link.arrivals.clone(),
        activity.subscribe(),
    );
    let draining = backlog.watch(far.link.sender(), activity.subscribe(), answers.subscribe());
    let lanes = Lanes {
        context: &plan.context,
        node: &near,
        shell,
        relay: far.link.relay.clone(),
        peer,
        // In a pull, the lane count of `Nearby` would override the user's.
        short_route: if plan.has_lane_count { Route::Direct } else { Route::Nearby },
        listen: plan.far.listen,
        far: prepared,
        login: login_started.elapsed(),
        activity: activity.subscribe(),
        answers: answers.subscribe(),
    };
    tokio::select! {
        // The echo must enter the link before any data, or it would measure a queue.
        biased;
        result = listen(far, &answers, &responses) => result,
        result = lanes.run(named, || drop(channels.started.send(started))) => result,
        result = jobs::serve(&near, &mut rings, channels.submissions, &activity) => result,
        failure = near.failure() => Err(node_error(failure)),
        never = draining => Ok(never),
        error = silent => {
            far.abandon();
            Err(error)
        }
    }
}

/// The error for a far end that speaks an earlier protocol. Its code lets another program or the installed rsync take over.
fn outdated(host: &str) -> CliError {
    CliError::new(Code::NoFarNode, format!("{host} runs a version of DWCP before {OLDEST_PEER}"))
        .with_hint(format!("upgrade dwcp on {host}, or add --install-remote"))
        .with_cause(Some(&CauseKind::NeedsUpgrade.into()))
}

/// The error for a far end that is confined, or has another version of the requests of `dwcp vm`.
fn no_guests(host: &str, protocol: Option<u32>) -> CliError {
    let message = format!("the far end on {host} does not serve this version of `dwcp vm`");
    let error = CliError::new(Code::Refused, message)
        .with_hint("install this version of dwcp there, and use a key without `--restrict`");
    if protocol.is_some_and(|protocol| protocol > PROTOCOL) {
        return error;
    }
    error.with_cause(Some(&CauseKind::NeedsUpgrade.into()))
}

/// Measures the RTT of ssh, and publishes the far end's answers until it fails.
async fn listen(
    far: &mut Process,
    answers: &watch::Sender<Answers>,
    responses: &watch::Sender<Option<Response>>,
) -> Result<Infallible, CliError> {
    let sent = Instant::now();
    far.link.send(Message::Echo).await;
    loop {
        match far.receive().await? {
            Message::Ready => answers.send_modify(|answers| answers.is_ready = true),
            Message::Echo => answers.send_modify(|answers| {
                answers.rtt.get_or_insert_with(|| sent.elapsed());
                answers.echoes += 1;
            }),
            Message::GuestResponse(response) => drop(responses.send_replace(Some(*response))),
            _ => {}
        }
    }
}

fn peer(name: &str, fingerprint: &str, route: Route) -> Peer {
    Peer { name: name.to_owned(), fingerprint: fingerprint.to_owned(), address: None, route }
}

/// A valid peer name that resembles the host's.
fn peer_name(host: &str) -> String {
    let name: String =
        host.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect();
    let name = name.trim_start_matches(['.', '-']);
    if name.is_empty() { "remote".to_owned() } else { name[..name.len().min(64)].to_owned() }
}

/// The near node's name at the far node.
const CLIENT: &str = "client";
