//! Classifies failed connections for counters and callers, and builds operator messages with the peer, its address and
//! the fix. These are pure functions, used by [`super::event_loop`].
use std::net::{IpAddr, SocketAddr};

use dwcp_abi::wire::hello::{REFUSE_CLONE, REFUSE_VERSION};
use rustls::{AlertDescription, Error as TlsError};

use super::DialFailure;
use super::config::PeerEntry;
use super::counters::FailureKind;
use super::error::HandshakeError;
use super::record_reader::RecordReadError;
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// The context of a failed dial.
#[derive(Debug, Clone, Copy)]
pub(super) struct Dialled<'a> {
    pub(super) peer: &'a PeerEntry,
    pub(super) remote: SocketAddr,
    pub(super) own: Fingerprint,
}

/// Selects the counter for a failed handshake.
pub(super) fn failure_kind(error: &HandshakeError) -> FailureKind {
    match kind(error) {
        DialFailure::WrongIdentity
        | DialFailure::NotAccepted
        | DialFailure::Version
        | DialFailure::Cloned => FailureKind::Refused,
        DialFailure::TimedOut => FailureKind::TimedOut,
        DialFailure::NoPeer
        | DialFailure::Unresolved
        | DialFailure::NoUplink
        | DialFailure::NoRoute
        | DialFailure::Unreachable
        | DialFailure::Broken
        | DialFailure::Busy => FailureKind::Failed,
    }
}

/// Returns the kind and message of a dial that failed in its handshake.
pub(super) fn handshake_failed(dialled: Dialled<'_>, error: &HandshakeError) -> (DialFailure, String) {
    let Dialled { peer, remote, own } = dialled;
    let name = &peer.name;
    let failure = kind(error);
    let reason = match failure {
        DialFailure::WrongIdentity => format!(
            "{remote} is not the peer `{name}`: {error}, the configuration expects {}. Correct the peer's address, \
             or its identity if the node was reinstalled",
            peer.fingerprint
        ),
        DialFailure::NotAccepted => format!(
            "the peer `{name}` at {remote} does not know this node, or has revoked its invitation: accept a \
             new invitation from it, or run `dwcp peers add NAME ADDRESS {own}` there"
        ),
        DialFailure::Version => match error {
            HandshakeError::Outdated(_) => error.to_string(),
            other => format!("the peer `{name}` at {remote} speaks another protocol: {other}"),
        },
        DialFailure::Cloned => match error {
            HandshakeError::StaleIncarnation(stale) => cloned(name, remote.ip(), stale.other),
            other => format!("no lane to the peer `{name}` at {remote}: {other}. {CLONE_HINT}"),
        },
        DialFailure::NoPeer
        | DialFailure::Unresolved
        | DialFailure::NoUplink
        | DialFailure::NoRoute
        | DialFailure::Unreachable
        | DialFailure::TimedOut
        | DialFailure::Broken
        | DialFailure::Busy => format!(
            "no lane to the peer `{name}` at {remote}: {error}. Check that this is the address of its \
             dwcp-dataplane, and check its log"
        ),
    };
    (failure, reason)
}

/// Hint on how to add an unknown node as a peer.
pub(super) fn add_peer_hint(presented: &Fingerprint) -> String {
    format!("to accept it as a peer, run `dwcp peers add NAME ADDRESS {presented}`")
}

/// Message for two processes that use one peer's identity.
pub(super) fn cloned(name: &PeerName, one: IpAddr, other: IpAddr) -> String {
    format!("two nodes use the identity of the peer `{name}`, at {one} and at {other}. {CLONE_HINT}")
}

/// Message for a dial that timed out.
pub(super) fn timed_out(name: &PeerName, tried: &str, seconds: f32) -> String {
    format!(
        "no lane to the peer `{name}` at {tried} within {seconds} s. Check its address, the network and its \
         firewall, or raise transport.connect_timeout"
    )
}

/// Message for a handshake that has had no response yet.
pub(super) fn unanswered(remote: SocketAddr) -> String {
    format!(
        "{remote} accepts connections, but does not respond: the dwcp-dataplane there is starting or stuck, or \
         the address is wrong and belongs to another service"
    )
}

/// Message for a dial whose addresses all failed.
pub(super) fn unreachable(name: &PeerName, failures: &str) -> String {
    format!(
        "the peer `{name}` cannot be reached: {failures}. Check that dwcp-dataplane runs there and listens on \
         this address, and check the network"
    )
}

/// Shortens the message of a dial that served another dial, whose own message ends with the hint.
pub(super) fn without_hint(reason: &str) -> &str {
    reason.split_once(". Check ").map_or(reason, |(cause, _)| cause)
}

/// Joins the messages of all paths to a peer. Only the last one keeps its hint.
pub(crate) fn on_all_paths(name: &PeerName, reasons: &[String]) -> String {
    let prefix = format!("the peer `{name}` cannot be reached: ");
    let parts = reasons.iter().enumerate().map(|(index, reason)| {
        let reason = if index + 1 < reasons.len() { without_hint(reason) } else { reason };
        if index == 0 { reason } else { reason.strip_prefix(&prefix).unwrap_or(reason) }
    });
    parts.collect::<Vec<_>>().join("; ")
}

/// Message for a dial between two members without an address.
pub(crate) fn no_route(name: &PeerName) -> String {
    format!(
        "the peer `{name}` and this node both only dial out, and the cluster has no relay: run `dwcp config set \
         fleet.relay=RATE` on a member that both can reach"
    )
}

/// Message for a failed DNS lookup.
pub(super) fn unresolved(peer: &PeerEntry, why: &str) -> String {
    format!(
        "the address `{}` of the peer `{}` cannot be resolved: {why}. It must be host:port; check the name and this \
         host's resolver",
        peer.address, peer.name
    )
}

/// Message for a dial to a peer that is not configured.
pub(crate) fn no_peer(name: &PeerName) -> String {
    format!(
        "the peer `{name}` is not in the configuration: add it with `dwcp peers add NAME ADDRESS FINGERPRINT`"
    )
}

/// Message for a dial to a peer without an address.
pub(crate) fn no_address(name: &PeerName) -> String {
    format!(
        "the peer `{name}` has no address, and is not connected: add an address (`dwcp peers add NAME ADDRESS \
         FINGERPRINT`), or add this node on the peer with `--stay-connected`"
    )
}

/// Whether the responder may not be the peer, so that its other addresses are worth trying.
pub(super) fn may_be_elsewhere(error: &HandshakeError) -> bool {
    matches!(
        error,
        HandshakeError::Identity { .. }
            | HandshakeError::Stream(RecordReadError::NotTls)
            | HandshakeError::Alpn
    )
}

fn kind(error: &HandshakeError) -> DialFailure {
    match error {
        HandshakeError::Identity { .. } => DialFailure::WrongIdentity,
        HandshakeError::Version { .. } | HandshakeError::Outdated(_) => DialFailure::Version,
        HandshakeError::Refused { code, .. } if *code == REFUSE_VERSION => DialFailure::Version,
        HandshakeError::Refused { code, .. } if *code == REFUSE_CLONE => DialFailure::Cloned,
        HandshakeError::StaleIncarnation(stale) if stale.is_clone() => DialFailure::Cloned,
        HandshakeError::Tls(TlsError::AlertReceived(alert)) if REFUSALS.contains(alert) => {
            DialFailure::NotAccepted
        }
        HandshakeError::Io(_)
        | HandshakeError::Stream(
            RecordReadError::Io(_)
            | RecordReadError::Closed
            | RecordReadError::NotTls
            | RecordReadError::TooLong,
        )
        | HandshakeError::Tls(_)
        | HandshakeError::Alpn
        | HandshakeError::Decode(_)
        | HandshakeError::Protocol(_)
        | HandshakeError::StaleIncarnation(_)
        | HandshakeError::Refused { .. }
        | HandshakeError::Secrets(_)
        | HandshakeError::Rdma(_) => DialFailure::Broken,
    }
}

/// The fix for two nodes with one identity.
const CLONE_HINT: &str = "One is a clone of the other: stop it, or give it a new identity (stop it, delete `identity.pem` in its state \
 directory, start it, and add the fingerprint from `dwcp identity` on its peers). A machine that was restored \
 from a snapshot only has to wait a minute";

/// Alerts about this node's certificate (RFC 8446 §6.2); a DWCP node sends the first.
const REFUSALS: [AlertDescription; 4] = [
    AlertDescription::AccessDenied,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateUnknown,
    AlertDescription::UnknownCA,
];
