//! Streams: transfers whose data the calling process supplies or consumes. The data flows directly to or from the
//! dataplane, over a Unix socket in the same directory as control's. Streams therefore work only on the node itself.
//! [`dwcp_abi::ipc::StreamHello`] documents the protocol.
use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{
    STREAM_FRAME_BYTES_MAX, STREAM_HELLO_BYTES, STREAM_SOCKET, STREAM_TRAILER_BYTES, StreamDirection,
    StreamHello, StreamTrailer,
};
use dwcp_abi::wire::limit_to_readers;
use tokio::sync::oneshot;

use super::{Client, ClientError, Endpoint};
use crate::{Direction, PathText, STREAM_PATH, Transfer, TransferId, TransferOptions, TransferRequest};

/// The caller's side of a stream, which runs on a background thread.
#[derive(Debug)]
pub struct Streaming {
    ended: oneshot::Receiver<Result<u64, Broken>>,
}

/// What the caller knows about the data that it sends.
#[derive(Debug, Clone, Copy, Default)]
pub struct StreamOrigin {
    /// The permission bits of the new file. The default is 0666 less this process's umask.
    pub mode: Option<u32>,
    /// The reader fails unless the producer of its data has succeeded. The peer then does not keep the file that the
    /// stream replaces.
    pub is_checked: bool,
}

/// Which side of a stream failed.
#[derive(Debug)]
enum Broken {
    /// The caller's reader or writer.
    Program(io::Error),
    /// The connection to the dataplane. It closes when the transfer ends, and the transfer reports the reason.
    Dataplane(io::Error),
}

impl Streaming {
    /// Waits for the stream to end and returns its length. For a send, only the transfer's final state shows that the
    /// data has arrived. For a fetch, success means that the data is complete.
    ///
    /// # Errors
    /// The reader, the writer or the transfer failed.
    pub async fn end(self) -> io::Result<u64> {
        match self.ended.await {
            Ok(Ok(bytes)) => Ok(bytes),
            Ok(Err(Broken::Program(error) | Broken::Dataplane(error))) => Err(error),
            Err(_) => Err(io::Error::other("the stream's thread ended without a result")),
        }
    }

    /// The error of the reader or writer, if that ended the transfer. This does not wait, because a reader may block
    /// forever.
    #[must_use]
    pub fn failure(mut self) -> Option<io::Error> {
        match self.ended.try_recv() {
            Ok(Err(Broken::Program(error))) => Some(error),
            _ => None,
        }
    }

    /// Returns the reader's or writer's error if there is one, otherwise the transfer's `error`.
    fn reason(self, error: ClientError) -> ClientError {
        self.failure().map_or(error, ClientError::Stream)
    }
}

impl Client {
    /// Sends all data from `reader` as one file to the peer. The file gets its final name only once it is durable. If
    /// the reader fails, nothing is stored. If the transfer fails, the reader is dropped after its next read. A new file
    /// gets the mode 0666 less this process's umask.
    ///
    /// Dropping the future only stops the wait: the reader and the transfer continue on a separate thread. For a
    /// cancellable stream, use [`Client::bring`], which returns the transfer's ID, and [`Client::cancel_transfer`].
    ///
    /// # Errors
    /// [`ClientError::Stream`] if the reader failed, [`ClientError::Ended`] if the transfer failed, or any other
    /// [`ClientError`].
    pub async fn send_from(
        &self,
        reader: impl Read + Send + 'static,
        peer: &str,
        destination: PathText,
    ) -> Result<Transfer, ClientError> {
        let request = stream_request(Direction::Send, peer, PathText::stream(), destination);
        let (transfer, brought) = self.bring(&request, reader).await?;
        self.wait_for(transfer.id).await.map_err(|error| brought.reason(error))
    }

    /// Fetches one file from the peer into `writer`, and returns the writer. Each part is verified before it is
    /// written, but the file is known to be complete only when this returns. Dropping the future leaves the stream
    /// running, as with [`Client::send_from`].
    ///
    /// # Errors
    /// [`ClientError::Stream`] if the writer failed, [`ClientError::Ended`] if the transfer failed, or any other
    /// [`ClientError`]. The written data is then incomplete.
    pub async fn fetch_into<W: Write + Send + 'static>(
        &self,
        mut writer: W,
        peer: &str,
        source: PathText,
    ) -> Result<(Transfer, W), ClientError> {
        let request = stream_request(Direction::Fetch, peer, source, PathText::stream());
        let (give, back) = oneshot::channel();
        let work = move |connection: &UnixStream| -> Result<u64, Broken> {
            let bytes = drain(connection, &mut writer)?;
            // A caller that stopped waiting does not need the writer.
            drop(give.send(writer));
            Ok(bytes)
        };
        let (transfer, taken) = self.stream(&request, StreamDirection::Out, work).await?;
        let transfer = match self.wait_for(transfer.id).await {
            Ok(transfer) => transfer,
            Err(error) => return Err(taken.reason(error)),
        };
        taken.end().await.map_err(ClientError::Stream)?;
        let writer = back.await.map_err(|_| {
            ClientError::Stream(io::Error::other("the stream's thread ended without a result"))
        })?;
        Ok((transfer, writer))
    }

    /// Creates a transfer whose source is [`STREAM_PATH`], and supplies its data on a separate thread.
    ///
    /// # Errors
    /// [`ClientError::NotLocal`], [`ClientError::Stream`], and those of [`Client::create_transfer`].
    pub async fn bring(
        &self,
        request: &TransferRequest,
        reader: impl Read + Send + 'static,
    ) -> Result<(Transfer, Streaming), ClientError> {
        self.bring_with(request, reader, StreamOrigin::default()).await
    }

    /// As [`Client::bring`], for a caller that knows where the data comes from.
    ///
    /// # Errors
    /// As for [`Client::bring`].
    pub async fn bring_with(
        &self,
        request: &TransferRequest,
        reader: impl Read + Send + 'static,
        origin: StreamOrigin,
    ) -> Result<(Transfer, Streaming), ClientError> {
        let mode = origin.mode.unwrap_or_else(default_mode);
        let trailer = StreamTrailer { has_succeeded: origin.is_checked, mode };
        self.stream(request, StreamDirection::In, move |connection| feed(reader, connection, trailer)).await
    }

    /// Creates a transfer whose destination is [`STREAM_PATH`], and consumes its data on a separate thread.
    ///
    /// # Errors
    /// [`ClientError::NotLocal`], [`ClientError::Stream`], and those of [`Client::create_transfer`].
    pub async fn take(
        &self,
        request: &TransferRequest,
        writer: impl Write + Send + 'static,
    ) -> Result<(Transfer, Streaming), ClientError> {
        self.stream(request, StreamDirection::Out, move |connection| drain(connection, writer)).await
    }

    /// As [`Client::take`]. If `file` is a regular file, the group and others lose their access to it before the first
    /// write, unless they may read the source. The stream fails if that is not possible.
    ///
    /// # Errors
    /// As for [`Client::take`].
    pub async fn take_into_file(
        &self,
        request: &TransferRequest,
        file: File,
    ) -> Result<(Transfer, Streaming), ClientError> {
        if !file.metadata().map_err(ClientError::Stream)?.is_file() {
            return self.take(request, file).await;
        }
        let work = move |mut connection: &UnixStream| {
            let mut mode = [0; 4];
            connection.read_exact(&mut mode).map_err(Broken::Dataplane)?;
            protect(&file, u32::from_le_bytes(mode)).map_err(Broken::Program)?;
            drain(connection, file)
        };
        self.stream(request, StreamDirection::OutWithMode, work).await
    }

    async fn stream(
        &self,
        request: &TransferRequest,
        direction: StreamDirection,
        work: impl FnOnce(&UnixStream) -> Result<u64, Broken> + Send + 'static,
    ) -> Result<(Transfer, Streaming), ClientError> {
        let Endpoint::Unix(control) = &self.endpoint else { return Err(ClientError::NotLocal) };
        let socket = control.with_file_name(STREAM_SOCKET);
        let transfer = self.create_transfer(request).await?;
        match start(&socket, transfer.id, direction, work) {
            Ok(streaming) => Ok((transfer, streaming)),
            Err(error) => {
                // The transfer would wait for a stream that never comes. If cancelling fails too, the dataplane times
                // it out.
                drop(self.cancel_transfer(transfer.id).await);
                Err(ClientError::Stream(error))
            }
        }
    }
}

/// Connects to the dataplane and attaches to the transfer.
fn start(
    socket: &Path,
    id: TransferId,
    direction: StreamDirection,
    work: impl FnOnce(&UnixStream) -> Result<u64, Broken> + Send + 'static,
) -> io::Result<Streaming> {
    let mut connection = UnixStream::connect(socket)?;
    let hello = StreamHello { magic: StreamHello::MAGIC, direction, job: id.0 };
    let mut bytes = [0; STREAM_HELLO_BYTES];
    hello.encode(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    connection.write_all(&bytes)?;
    let (done, ended) = oneshot::channel();
    // Not a runtime thread: a reader may never return, and must not block the process from exiting.
    std::thread::Builder::new().name(format!("stream-{id}")).spawn(move || {
        // The caller may have stopped waiting. Send the result before closing the connection, so that it is available
        // by the time the transfer fails.
        let _ = done.send(work(&connection));
        drop(connection);
    })?;
    Ok(Streaming { ended })
}

fn stream_request(
    direction: Direction,
    peer: &str,
    source: PathText,
    destination: PathText,
) -> TransferRequest {
    let (peer, sources, options) = (peer.to_owned(), vec![source], TransferOptions::default());
    TransferRequest { direction, peer, sources, destination, options }
}

/// The mode of a file that this process would create. umask(2) cannot read the mask without changing it for all threads,
/// so the file is private if `/proc` is not mounted.
fn default_mode() -> u32 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let umask =
        status.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("Umask:")?.trim(), 8).ok());
    0o666 & !umask.unwrap_or(0o077)
}

/// Makes a file no more readable than a source with this mode.
fn protect(file: &File, source_mode: u32) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode() & 0o7777;
    let limited = limit_to_readers(mode, source_mode);
    if limited == mode {
        return Ok(());
    }
    file.set_permissions(Permissions::from_mode(limited)).map_err(|error| {
        let text = format!(
            "the file has mode {mode:04o} and its source {source_mode:04o}, and the mode cannot be changed: {error}; \
             create the file with `umask 077`, or pipe the data through `cat`"
        );
        io::Error::new(error.kind(), text)
    })
}

fn feed(mut reader: impl Read, mut connection: &UnixStream, trailer: StreamTrailer) -> Result<u64, Broken> {
    let (mut buffer, mut all) = (vec![0; 4 + BUFFER_BYTES], 0);
    loop {
        let count = match reader.read(&mut buffer[4..]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            other => other.map_err(Broken::Program)?,
        };
        if count == 0 {
            // A length of 0 marks the end of the data.
            let mut end = [0; 4 + STREAM_TRAILER_BYTES];
            trailer.encode(&mut end[4..]).expect("the buffer has room for a trailer");
            connection.write_all(&end).map_err(Broken::Dataplane)?;
            return Ok(all);
        }
        buffer[..4].copy_from_slice(&(count as u32).to_le_bytes());
        connection.write_all(&buffer[..4 + count]).map_err(Broken::Dataplane)?;
        all += count as u64;
    }
}

fn drain(mut connection: &UnixStream, mut writer: impl Write) -> Result<u64, Broken> {
    let (mut buffer, mut all) = (vec![0; STREAM_FRAME_BYTES_MAX], 0);
    loop {
        let mut length = [0; 4];
        connection.read_exact(&mut length).map_err(Broken::Dataplane)?;
        let length = u32::from_le_bytes(length) as usize;
        if length == 0 {
            writer.flush().map_err(Broken::Program)?;
            return Ok(all);
        }
        let payload = buffer.get_mut(..length);
        let payload = payload.ok_or_else(|| Broken::Dataplane(io::ErrorKind::InvalidData.into()))?;
        connection.read_exact(payload).map_err(Broken::Dataplane)?;
        writer.write_all(payload).map_err(Broken::Program)?;
        all += length as u64;
    }
}

/// A quarter of the largest pipe buffer (pipe(7), `pipe-max-size`), which keeps the number of system calls low.
const BUFFER_BYTES: usize = 256 * 1024;

const _: () = assert!(BUFFER_BYTES <= STREAM_FRAME_BYTES_MAX && !STREAM_PATH.is_empty());
