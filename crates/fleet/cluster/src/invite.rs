//! Joins that a member starts. The member sends an invitation to a node that is in no cluster, and the node accepts it
//! only if it is signed with the owner key in that node's `fleet.expect`.
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{CLUSTER_REASON_BYTES_MAX, ClusterFrameKind, ClusterInvite};
use dwcp_sys::identity::Fingerprint;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::encoding::to_vec;
use crate::error::ClusterError;
use crate::frame::{read_frame, write_frame, write_last_frame};
use crate::invitation::Invitation;
use crate::owner_key::OwnerKey;
use crate::paths::Connector;
use crate::signature::{Purpose, Statement};
use crate::text::{clean, printable};

/// The node that a member invites.
#[derive(Debug, Clone)]
pub struct Invitee {
    /// SHA-256 of its certificate, as the operator has confirmed it.
    pub fingerprint: [u8; 32],
    /// The `host:port` of its cluster listener.
    pub address: String,
    /// The name under which it joins; empty for its configured name.
    pub name: String,
}

/// An invitation that a member has sent to this node. That member waits for [`respond`](Self::respond).
#[derive(Debug)]
pub struct ReceivedInvitation {
    /// The invitation.
    pub invitation: Invitation,
    /// This node, as the member addressed it.
    pub invitee: Invitee,
    stream: TlsStream<TcpStream>,
}

impl ReceivedInvitation {
    /// Reports the result of the join to the member.
    pub async fn respond(mut self, result: Result<(), String>) {
        let (kind, reason) = match result {
            Ok(()) => (ClusterFrameKind::Admitted, String::new()),
            Err(reason) => (ClusterFrameKind::Refused, reason),
        };
        let sent =
            tokio::time::timeout(FRAME_TIMEOUT, write_last_frame(&mut self.stream, kind, reason.as_bytes()));
        // If the member is gone, it finds the result in the roster.
        drop(sent.await);
    }
}

/// Keeps a flag set until it is dropped, which also happens if its future is cancelled.
pub(crate) struct Raised<'a>(&'a tokio::sync::watch::Sender<bool>);

impl<'a> Raised<'a> {
    pub(crate) fn new(flag: &'a tokio::sync::watch::Sender<bool>) -> Self {
        flag.send_replace(true);
        Self(flag)
    }
}

impl Drop for Raised<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

/// Sends an invitation, and returns once the node has joined.
pub(crate) async fn send(
    connector: &Connector,
    key: &OwnerKey,
    invitation: &Invitation,
    invitee: &Invitee,
) -> Result<(), ClusterError> {
    let (name, address) = (invitee.name.as_bytes(), invitee.address.as_bytes());
    if printable(name).is_none() || printable(address).is_none() {
        return Err(ClusterError::Impossible("a name and an address are at most 128 printable bytes".into()));
    }
    let token = invitation.to_bytes();
    let mut invite = ClusterInvite { token: &token, name, address, signature: [0; 64] };
    invite.signature = key.0.sign(&statement(&invitee.fingerprint, &invite));
    let exchange = async {
        let mut stream = connector.connect(Fingerprint(invitee.fingerprint), &invitee.address).await?;
        write_frame(&mut stream, ClusterFrameKind::Invite, &to_vec(&invite)).await?;
        let response =
            tokio::time::timeout(JOIN_TIMEOUT, read_frame(&mut stream, CLUSTER_REASON_BYTES_MAX)).await;
        response.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))?
    };
    match exchange.await {
        Ok((ClusterFrameKind::Admitted, _)) => Ok(()),
        Ok((_, reason)) => {
            Err(ClusterError::Impossible(format!("the node did not join: {}", clean(&reason))))
        }
        Err(error) => {
            Err(ClusterError::Impossible(format!("cannot reach the node at {}: {error}", invitee.address)))
        }
    }
}

/// Accepts connections until one delivers an invitation for the node `own` that is signed with `owner_key`.
pub(crate) async fn receive(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    own: [u8; 32],
    owner_key: [u8; 32],
) -> ReceivedInvitation {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((stream, _)) = accepted else {
                    // Probably out of file descriptors; closing connections will free some.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                };
                // Close the open connections instead of the new one, so that silent clients cannot lock a member out.
                if connections.len() >= CONNECTIONS_MAX {
                    connections.shutdown().await;
                }
                let read = read_invitation(stream, acceptor.clone(), own, owner_key);
                connections.spawn(tokio::time::timeout(FRAME_TIMEOUT, read));
            }
            Some(finished) = connections.join_next() => {
                if let Ok(Ok(Some(received))) = finished {
                    return received;
                }
            }
        }
    }
}

async fn read_invitation(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    own: [u8; 32],
    owner_key: [u8; 32],
) -> Option<ReceivedInvitation> {
    let mut stream = acceptor.accept(stream).await.ok()?;
    let (ClusterFrameKind::Invite, body) = read_frame(&mut stream, INVITE_BYTES_MAX).await.ok()? else {
        return None;
    };
    let invite = ClusterInvite::decode(&body).ok()?;
    if !statement(&own, &invite).is_signed_by(&owner_key, &invite.signature) {
        let reason = b"its fleet.expect names another owner key";
        write_last_frame(&mut stream, ClusterFrameKind::Refused, reason).await.ok()?;
        return None;
    }
    let invitee = Invitee { fingerprint: own, address: clean(invite.address), name: clean(invite.name) };
    Some(ReceivedInvitation { invitation: Invitation::from_bytes(invite.token)?, invitee, stream })
}

fn statement(node: &[u8; 32], invite: &ClusterInvite<'_>) -> Statement {
    Statement::new(Purpose::Invite, &[node, invite.token, invite.name, invite.address])
}

const INVITE_BYTES_MAX: usize = 4096;
const CONNECTIONS_MAX: usize = 64;
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the node's own timeouts for a join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(135);
