//! The listener for other members: takes their messages, and admits nodes that bring a token.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CLUSTER_FRAME_HEADER_BYTES, CLUSTER_REASON_BYTES_MAX, ClusterAbout, ClusterAdmitted, ClusterFrameKind,
    ClusterJoin, ReplicatedCommand, cluster_frame_header, read_cluster_frame_header,
};
use dwcp_consensus::{ReplicaId, Wire};
use dwcp_sys::identity::Fingerprint;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::driver::Request;
use super::links::prepare;
use super::state::Outcome;
use super::{Answer, ClusterError, Running, candidate};

/// Secrets that admit a node, each once and for an hour.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    /// By the secret's digest: nobody who reads this memory gets in.
    valid: Mutex<BTreeMap<[u8; 32], Instant>>,
}

impl Tokens {
    pub(super) fn add(&self, secret: &[u8; 16]) {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.retain(|_, made| made.elapsed() < TOKEN_LIFE);
        while valid.len() >= TOKENS_MAX {
            valid.pop_first();
        }
        valid.insert(*blake3::hash(secret).as_bytes(), Instant::now());
    }

    fn holds(&self, secret: &[u8; 16]) -> bool {
        let valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.get(blake3::hash(secret).as_bytes()).is_some_and(|made| made.elapsed() < TOKEN_LIFE)
    }

    fn take(&self, secret: &[u8; 16]) -> bool {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        let made = valid.remove(blake3::hash(secret).as_bytes());
        made.is_some_and(|made| made.elapsed() < TOKEN_LIFE)
    }
}

/// Listens for other members; `[::]` includes IPv4.
pub(super) async fn bind(address: SocketAddr) -> Result<TcpListener, ClusterError> {
    let listener = dwcp_sys::socket::listen::bind(address).and_then(TcpListener::from_std);
    listener.map_err(|error| ClusterError::Listen { address, error })
}

/// Serves until the task is ended.
pub(super) async fn serve(listener: TcpListener, acceptor: TlsAcceptor, running: Arc<Running>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of descriptors: they come back when connections end.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (acceptor, running) = (acceptor.clone(), Arc::clone(&running));
        let is_crowded = running.inlets.knock();
        tokio::spawn(async move {
            if let Err(error) = one(stream, acceptor, &running, is_crowded).await {
                tracing::debug!(component = "acp", %error, "connection of a member ended");
            }
        });
    }
}

async fn one(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    running: &Running,
    is_crowded: oneshot::Receiver<()>,
) -> std::io::Result<()> {
    prepare(&stream)?;
    let Greeted { mut stream, shown, guest } = tokio::select! {
        greeted = tokio::time::timeout(GREETING_TIMEOUT, greet(stream, acceptor, running)) => {
            greeted.map_err(|_| std::io::ErrorKind::TimedOut)??
        }
        _ = is_crowded => return Ok(()),
    };
    let member = match guest {
        Guest::Member(member) => member,
        Guest::Candidate(body) => return admit(&mut stream, running, &shown, &body).await,
    };
    let fingerprint = Fingerprint::of_certificate(&shown);
    let mut is_replaced = running.inlets.connect(member);
    loop {
        let (kind, body) = tokio::select! {
            frame = read_frame(&mut stream, usize::MAX) => frame?,
            _ = &mut is_replaced => return Ok(()),
        };
        match kind {
            // It was let go meanwhile, or admitted anew.
            _ if running.links.member(&fingerprint) != Some(member) => break,
            ClusterFrameKind::Message => hear(running, member, body).await,
            ClusterFrameKind::State => {
                if let Some(place) = running.inlets.enter_news(member) {
                    running.states.take((member, body, place));
                }
            }
            ClusterFrameKind::Join => return admit(&mut stream, running, &shown, &body).await,
            ClusterFrameKind::Admitted | ClusterFrameKind::Refused => break,
        }
    }
    Err(std::io::ErrorKind::PermissionDenied.into())
}

/// Who came, by the certificate that was shown.
struct Greeted {
    stream: TlsStream<TcpStream>,
    shown: CertificateDer<'static>,
    guest: Guest,
}

enum Guest {
    Member(ReplicaId),
    /// Asks to be one.
    Candidate(Vec<u8>),
}

/// Finds out who it is. A stranger has little time and little to say.
async fn greet(stream: TcpStream, acceptor: TlsAcceptor, running: &Running) -> std::io::Result<Greeted> {
    let mut stream = acceptor.accept(stream).await?;
    let shown = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
    let shown = shown.cloned().ok_or(std::io::ErrorKind::PermissionDenied)?;
    if let Some(member) = running.links.member(&Fingerprint::of_certificate(&shown)) {
        return Ok(Greeted { stream, shown, guest: Guest::Member(member) });
    }
    if let Ok((ClusterFrameKind::Join, body)) = read_frame(&mut stream, JOIN_BYTES_MAX).await {
        return Ok(Greeted { stream, shown, guest: Guest::Candidate(body) });
    }
    // A member that was let go while it was away goes on as before until it hears of it.
    if running.links.has_plan() {
        answer(&mut stream, ClusterFrameKind::Refused, b"this node is no member").await?;
        // What it still says would take the answer away if nobody listened.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Err(std::io::ErrorKind::PermissionDenied.into())
}

/// Hands a message to the driver.
async fn hear(running: &Running, from: ReplicaId, bytes: Vec<u8>) {
    running.links.counters.received.fetch_add(1, Ordering::Relaxed);
    let place = running.inlets.enter(from, bytes.len()).await;
    if running.inbox.try_send(Request::Message { from, bytes: bytes.into(), place }).is_err() {
        // The driver has ended.
        running.links.counters.dropped.fetch_add(1, Ordering::Relaxed);
    }
}

/// One frame of at most so many bytes.
pub(super) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> std::io::Result<(ClusterFrameKind, Vec<u8>)> {
    let mut header = [0; CLUSTER_FRAME_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let invalid = |_| std::io::Error::from(std::io::ErrorKind::InvalidData);
    let (kind, length) = read_cluster_frame_header(&header).map_err(invalid)?;
    if length > bytes_max {
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    // Grown as it comes: a length alone allocates nothing.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body).await?;
    if body.len() < length { Err(std::io::ErrorKind::UnexpectedEof.into()) } else { Ok((kind, body)) }
}

async fn admit(
    stream: &mut TlsStream<TcpStream>,
    running: &Running,
    certificate: &[u8],
    body: &[u8],
) -> std::io::Result<()> {
    let (kind, body) = match judge(running, certificate, body).await {
        Ok(body) => (ClusterFrameKind::Admitted, body),
        Err(reason) => {
            let fingerprint = Fingerprint::of_certificate(certificate);
            tracing::warn!(component = "acp", %fingerprint, reason, "node not admitted");
            (ClusterFrameKind::Refused, reason.into_bytes())
        }
    };
    let most = if kind == ClusterFrameKind::Refused { CLUSTER_REASON_BYTES_MAX } else { usize::MAX };
    answer(stream, kind, &body[..body.len().min(most)]).await
}

/// The last word of this end.
async fn answer(
    stream: &mut TlsStream<TcpStream>,
    kind: ClusterFrameKind,
    body: &[u8],
) -> std::io::Result<()> {
    let header = cluster_frame_header(kind, body.len()).map_err(|_| std::io::ErrorKind::InvalidData)?;
    stream.write_all(&header).await?;
    stream.write_all(body).await?;
    stream.shutdown().await
}

/// Has the node admitted by all, and waits for the epoch that it is a member of.
async fn judge(running: &Running, certificate: &[u8], body: &[u8]) -> Result<Vec<u8>, String> {
    let join = ClusterJoin::decode(body).map_err(|error| format!("this is no request to join: {error}"))?;
    // Only asked where this member is: the token stays good.
    if join.about.is_empty() && running.tokens.holds(&join.secret) {
        let address = running.address().map(String::into_bytes);
        return address.ok_or_else(|| "the others let this member go: ask another one".into());
    }
    if !running.tokens.take(&join.secret) {
        return Err(
            "the token is unknown, used or older than an hour: make one (`dwcp cluster token`)".into()
        );
    }
    let about = ClusterAbout::decode(join.about).map_err(|error| error.to_string())?;
    dial_back(running, certificate, about.address).await?;
    let keys = (join.signing, join.random);
    // One that missed the answer counts already, and without it there may be no majority to ask.
    let shown = running.links.member(&Fingerprint::of_certificate(certificate));
    let counts = running.view().plan.is_some_and(|plan| {
        plan.members.iter().any(|member| Some(member.replica) == shown && member.keys == keys)
    });
    let answer = match shown.filter(|_| counts) {
        Some(replica) => Ok(Answer::Outcome(Outcome::Admitted(replica))),
        None => running.submit(&ReplicatedCommand::Admit(candidate::shown(&join, certificate)), None).await,
    };
    let replica = match answer {
        Ok(Answer::Outcome(Outcome::Admitted(replica))) => replica,
        Ok(Answer::Outcome(Outcome::Impossible(why))) => return Err(why.into()),
        Ok(Answer::Outcome(Outcome::Wanted(support))) => {
            return Err(format!("{support} (`dwcp cluster token`, and join there within five minutes)"));
        }
        Ok(_) => return Err("the cluster answered something else".into()),
        Err(error) => return Err(error.to_string()),
    };
    let anchor = running
        .epoch_with(replica, keys)
        .await
        .ok_or("the cluster admitted the node, but began no epoch with it in time")?;
    let mut answer = vec![0; 64];
    let admitted = ClusterAdmitted { cluster: running.cluster, replica: replica.0 };
    let length = admitted.encode(&mut answer).map_err(|error| error.to_string())?;
    answer.truncate(length);
    answer.extend(anchor.encoded());
    let name = String::from_utf8_lossy(about.name).into_owned();
    tracing::info!(component = "acp", name, replica = replica.0, "node admitted");
    Ok(answer)
}

/// Whether the node is where it says. One that nobody can speak to would count all the same, and a cluster of two could
/// not even remove it.
async fn dial_back(running: &Running, certificate: &[u8], address: &[u8]) -> Result<(), String> {
    let fingerprint = Fingerprint::of_certificate(certificate);
    // A member that lost its records, or the answer, counts already.
    if running.links.member(&fingerprint).is_some() {
        return Ok(());
    }
    let address = crate::jobs::clean(address);
    running.links.try_reach(fingerprint, &address).await.map_err(|error| {
        format!(
            "this member does not reach the node at {address}: {error}. Open that port to the members, or name an \
             address that they reach (--address HOST:PORT), and join with a new token (`dwcp cluster token`)"
        )
    })
}

const TOKEN_LIFE: Duration = Duration::from_secs(3600);
const TOKENS_MAX: usize = 64;
/// For handshake and first words.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_BYTES_MAX: usize = 4096;
