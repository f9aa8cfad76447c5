//! The start of a non-voter's connection: its `Follow` frame with its receipt and its stamp, and the voter's answers.
//!
//! A member closes a connection on an unknown frame kind, but ignores a known one that it does not expect. The frames of
//! this module therefore use kinds that otherwise never travel in their direction.
use std::time::Duration;

use dwcp_abi::wire::{ClusterFrameKind, cluster_frame_header};
use tokio::io::AsyncRead;

use crate::excerpt::receipt::Receipt;
use crate::excerpt::supplement::{SUPPLEMENT_STAMP, Supplement};
use crate::frame::read_frame;

/// Encodes the first frames of a non-voter. They must be written together, so that they share a TLS record.
pub(crate) fn opening(request: &[u8], receipt: Option<&Receipt>, supplement: &Supplement) -> Vec<u8> {
    let frame = |kind, body: &[u8]| {
        let header = cluster_frame_header(kind, body.len()).expect("these frames are far below the limit");
        [&header, body].concat()
    };
    let receipt = receipt.map(Receipt::encode).unwrap_or_default();
    [
        frame(ClusterFrameKind::Follow, request),
        frame(RECEIPT, &receipt),
        frame(SUPPLEMENT_STAMP, &supplement.encoded_stamp()),
    ]
    .concat()
}

/// Reads the receipt after a `Follow` frame. Returns `None` if the non-voter has none.
pub(crate) async fn read_receipt(stream: &mut (impl AsyncRead + Unpin)) -> Option<Receipt> {
    Receipt::decode(&read_opening_frame(stream, RECEIPT).await?)
}

/// Reads the body of the next frame of an [`opening`]. Returns `None` if the non-voter's version does not send it.
pub(crate) async fn read_opening_frame(
    stream: &mut (impl AsyncRead + Unpin),
    expected: ClusterFrameKind,
) -> Option<Vec<u8>> {
    let frame = tokio::time::timeout(RECEIPT_TIMEOUT, read_frame(stream, OPENING_FRAME_BYTES_MAX)).await;
    frame.ok()?.ok().filter(|(kind, _)| *kind == expected).map(|(_, body)| body)
}

/// From a non-voter: a [`Receipt`], or nothing.
const RECEIPT: ClusterFrameKind = ClusterFrameKind::Proof;
/// From a non-voter: a [`Request`](crate::excerpt::request::Request).
pub(crate) const REQUEST: ClusterFrameKind = ClusterFrameKind::Address;
/// From a voter: a [compressed](crate::compression) frame.
pub(crate) const COMPRESSED: ClusterFrameKind = ClusterFrameKind::Invite;
/// From the only voter: its sealed keys.
pub(crate) const SEALED_KEYS: ClusterFrameKind = ClusterFrameKind::Admitted;
/// From a voter that is being restored: an empty request for the whole excerpt and the whole supplement.
pub(crate) const EXCERPT_REQUEST: ClusterFrameKind = ClusterFrameKind::Identify;
/// The bodies of `Refused` frames that do not mean a removal. Only a non-voter that has sent a receipt gets them.
pub(crate) const REFUSED_OUTDATED: &[u8] = b"outdated";
pub(crate) const REFUSED_RESTORING: &[u8] = b"restoring";
/// A `Follow` frame has the keys of up to 128 voters.
pub(crate) const OPENING_FRAME_BYTES_MAX: usize = 8192;
/// A receipt arrives together with its `Follow` frame, so this time does not depend on the network.
const RECEIPT_TIMEOUT: Duration = Duration::from_millis(100);
