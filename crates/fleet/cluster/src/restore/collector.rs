//! Answers on the cluster port during a restore. The non-voters keep dialling it, so this also reaches those behind NAT.
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFollow, ClusterFrameKind};
use dwcp_sys::identity::{Fingerprint, Identity};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::survey::{StateCopy, Survey};
use crate::error::ClusterError;
use crate::escrow::ReplicaKeys;
use crate::excerpt::Excerpt;
use crate::excerpt::receiver::Receiver;
use crate::excerpt::supplement::{SUPPLEMENT, SUPPLEMENT_STAMP, Supplement};
use crate::follow::{
    EXCERPT_REQUEST, OPENING_FRAME_BYTES_MAX, REFUSED_RESTORING, read_opening_frame, read_receipt,
};
use crate::frame::{read_frame, read_frame_unless_silent, write_frame, write_last_frame};
use crate::member::listener;
use crate::routes::SILENCE_MAX;
use crate::state_machine::SNAPSHOT_BYTES_MAX;
use crate::tls::Tls;

/// Adds the members' answers to `survey` until all have answered, or for the time `wait`.
pub(super) async fn collect(
    listen: SocketAddr,
    node: Identity,
    survey: Survey,
    wait: Duration,
) -> Result<Survey, ClusterError> {
    let listener = listener::bind(listen).await?;
    let acceptor = Tls::new(&node).acceptor()?;
    let collector = Arc::new(Collector {
        node,
        acceptor,
        survey: Mutex::new(survey),
        downloads: Semaphore::new(DOWNLOADS_MAX),
    });
    let started = Instant::now();
    let mut connections = JoinSet::new();
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn(Arc::clone(&collector).serve(stream));
            }
            Some(result) = connections.join_next() => {
                tracing::debug!(component = "acp", ?result, "a connection ended during the restore");
            }
            _ = ticks.tick() => {
                if started.elapsed() >= wait || started.elapsed() >= WAIT_MIN && collector.survey().is_complete() {
                    break;
                }
            }
        }
    }
    connections.shutdown().await;
    Ok(std::mem::take(&mut *collector.survey()))
}

struct Collector {
    node: Identity,
    acceptor: TlsAcceptor,
    survey: Mutex<Survey>,
    downloads: Semaphore,
}

impl Collector {
    async fn serve(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        let mut stream = timeout(SILENCE_MAX, self.acceptor.accept(stream)).await??;
        let presented = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
        let holder = Fingerprint::of_certificate(presented.ok_or(ErrorKind::PermissionDenied)?).0;
        let (kind, body) = timeout(SILENCE_MAX, read_frame(&mut stream, OPENING_FRAME_BYTES_MAX)).await??;
        if kind != ClusterFrameKind::Follow {
            return Err(ErrorKind::InvalidData.into());
        }
        let request = ClusterFollow::decode(&body).map_err(|_| ErrorKind::InvalidData)?;
        self.survey().add_claim(holder, request.version);
        // A member without a receipt cannot prove its excerpt, and may take a refusal for its removal.
        let Some(receipt) = read_receipt(&mut stream).await else { return Ok(()) };
        let unsealed = ReplicaKeys::unseal(&receipt.sealed_keys, &self.node);
        let stamp = read_opening_frame(&mut stream, SUPPLEMENT_STAMP).await;
        let keys = self.survey().add_receipt(holder, &receipt, unsealed);
        let offer = stamp.and_then(|stamp| self.survey().add_stamp(holder, &stamp, unsealed));
        // A member that finds no free slot calls again within seconds.
        let slot = if keys.is_some() || offer.is_some() { self.downloads.try_acquire().ok() } else { None };
        let Some(_slot) = slot else {
            return write_last_frame(&mut stream, ClusterFrameKind::Refused, REFUSED_RESTORING).await;
        };
        write_frame(&mut stream, EXCERPT_REQUEST, &[]).await?;
        let (excerpt, _) = download(&mut stream, ClusterFrameKind::Excerpt).await?;
        if let Some(keys) = keys {
            let (state, anchor) =
                Receiver::verify(&keys.cluster, &holder, keys.public(), &excerpt, &receipt.proof)
                    .map_err(io::Error::other)?;
            self.survey().add_copy(StateCopy::new(keys, holder, state, anchor), &receipt);
        }
        if let Some(offer) = offer {
            let (entries, stamp) = download(&mut stream, SUPPLEMENT).await?;
            let supplement = Supplement::new(entries, &stamp).filter(|it| it.stamp == Some(offer.stamp));
            let state = supplement.and_then(|it| it.open(&offer.keys)).ok_or(ErrorKind::InvalidData)?;
            self.survey().supplements.add(offer, state);
        }
        Ok(())
    }

    fn survey(&self) -> MutexGuard<'_, Survey> {
        self.survey.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the frames of the kind `changes`. Returns their entries, and the body of the frame that ends them.
async fn download(
    stream: &mut TlsStream<TcpStream>,
    changes: ClusterFrameKind,
) -> io::Result<(Excerpt, Vec<u8>)> {
    let mut excerpt = Excerpt::default();
    let mut bytes_left = SNAPSHOT_BYTES_MAX;
    loop {
        let (kind, body) = read_frame_unless_silent(stream, bytes_left, SILENCE_MAX).await?;
        if kind != changes {
            return Ok((excerpt, body));
        }
        bytes_left -= body.len();
        excerpt.apply_frame(&body).ok_or(ErrorKind::InvalidData)?;
    }
}

/// Every running member calls within this time. An old excerpt may list few members, so their answers alone must not end
/// the wait.
const WAIT_MIN: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONNECTIONS_MAX: usize = 256;
const DOWNLOADS_MAX: usize = 4;
