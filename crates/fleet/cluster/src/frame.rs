//! Reads and writes the length-prefixed frames that members and joining nodes exchange.
use std::time::Duration;

use dwcp_abi::wire::{
    CLUSTER_FRAME_HEADER_BYTES, CLUSTER_REASON_BYTES_MAX, ClusterFrameKind, cluster_frame_header,
    read_cluster_frame_header,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Reads one frame of at most `bytes_max` bytes.
pub(crate) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> std::io::Result<(ClusterFrameKind, Vec<u8>)> {
    let mut header = [0; CLUSTER_FRAME_HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let (kind, length) = parse_header(&header, bytes_max)?;
    // The buffer grows as data arrives, so a length field alone allocates nothing.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body).await?;
    if body.len() < length { Err(std::io::ErrorKind::UnexpectedEof.into()) } else { Ok((kind, body)) }
}

/// Like [`read_frame`], but fails if no bytes arrive for `silence_max`. A long frame on a slow link may take longer.
pub(crate) async fn read_frame_unless_silent(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
    silence_max: Duration,
) -> std::io::Result<(ClusterFrameKind, Vec<u8>)> {
    let mut header = [0; CLUSTER_FRAME_HEADER_BYTES];
    tokio::time::timeout(silence_max, stream.read_exact(&mut header)).await??;
    let (kind, length) = parse_header(&header, bytes_max)?;
    let mut rest = stream.take(length as u64);
    let mut body = Vec::new();
    while body.len() < length {
        if tokio::time::timeout(silence_max, rest.read_buf(&mut body)).await?? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((kind, body))
}

fn parse_header(
    header: &[u8; CLUSTER_FRAME_HEADER_BYTES],
    bytes_max: usize,
) -> std::io::Result<(ClusterFrameKind, usize)> {
    let parsed = read_cluster_frame_header(header).ok().filter(|(_, length)| *length <= bytes_max);
    parsed.ok_or_else(|| std::io::ErrorKind::InvalidData.into())
}

/// Writes and flushes one frame.
pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    kind: ClusterFrameKind,
    body: &[u8],
) -> std::io::Result<()> {
    let header = cluster_frame_header(kind, body.len()).map_err(|_| std::io::ErrorKind::InvalidData)?;
    stream.write_all(&header).await?;
    stream.write_all(body).await?;
    stream.flush().await
}

/// Writes a final frame and shuts the connection down. The reason for a refusal is truncated to its limit.
pub(crate) async fn write_last_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    kind: ClusterFrameKind,
    body: &[u8],
) -> std::io::Result<()> {
    let bytes_max = if kind == ClusterFrameKind::Refused { CLUSTER_REASON_BYTES_MAX } else { usize::MAX };
    write_frame(stream, kind, &body[..body.len().min(bytes_max)]).await?;
    stream.shutdown().await
}
