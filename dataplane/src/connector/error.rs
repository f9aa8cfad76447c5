//! Handshake errors.
use std::io;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::hello::{OLDEST_PEER, VersionRange};
use dwcp_sys::rdma::RdmaError;

use super::incarnation::StaleIncarnation;
use super::record_reader::RecordReadError;
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;
use crate::tls_record::RecordError;

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Stream(#[from] RecordReadError),
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("the other end is {presented}")]
    Identity { presented: Fingerprint },
    #[error("the other end does not speak `dwcp/1` over TLS")]
    Alpn,
    #[error("handshake: {0}")]
    Decode(#[from] CodecError),
    #[error("handshake: {0}")]
    Protocol(&'static str),
    #[error("no version in common: this node speaks {ours}, the other end {theirs}")]
    Version { ours: VersionRange, theirs: VersionRange },
    #[error("the peer `{0}` runs a version of DWCP before {OLDEST_PEER}: upgrade `{0}`")]
    Outdated(PeerName),
    #[error(transparent)]
    StaleIncarnation(#[from] StaleIncarnation),
    #[error("refused by the other end: {text}")]
    Refused { code: u16, text: String },
    #[error("secrets: {0}")]
    Secrets(#[from] RecordError),
    #[error("RDMA: {0}")]
    Rdma(#[from] RdmaError),
}
