//! Reads and writes the length-prefixed frames that members and joining nodes exchange.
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
    let invalid = |_| std::io::Error::from(std::io::ErrorKind::InvalidData);
    let (kind, length) = read_cluster_frame_header(&header).map_err(invalid)?;
    if length > bytes_max {
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    // The buffer grows as data arrives, so a length field alone allocates nothing.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body).await?;
    if body.len() < length { Err(std::io::ErrorKind::UnexpectedEof.into()) } else { Ok((kind, body)) }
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
