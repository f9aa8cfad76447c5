//! Carries lanes inside the link. The near side opens each connection, and the far side connects it to its [`Target`].
//!
//! Connections have no flow control of their own: one that is not read blocks the link. This is harmless, because the
//! near node uses a single lane on each link.
use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, UnixStream};
use tokio::sync::mpsc;

/// Where the far side leads the connections.
#[derive(Clone)]
pub(super) enum Target {
    /// Each becomes an attached lane of this process, whose socket is sent here.
    Lanes(mpsc::Sender<BlockingStream>),
    /// The socket of a node in another process.
    Socket(PathBuf),
    /// The node's port on loopback, for a near end without attached lanes.
    Port(u16),
}

/// An event of the connection with this number.
#[derive(Debug)]
pub(super) enum Segment {
    Open(u32),
    Data(u32, Vec<u8>),
    Close(u32),
}

/// One side's relayed connections.
#[derive(Clone)]
pub struct Relay {
    outgoing: mpsc::Sender<Segment>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Without one, the other side cannot open connections.
    target: Option<Target>,
    /// The number of the next connection that this side opens.
    next_number: u32,
    connections: HashMap<u32, mpsc::Sender<Vec<u8>>>,
}

impl Relay {
    pub(super) fn new(outgoing: mpsc::Sender<Segment>) -> Self {
        Self { outgoing, state: Arc::default() }
    }

    /// Accepts the other side's connections, and leads them to `target`.
    pub(super) fn forward_to(&self, target: Target) {
        self.lock().target = Some(target);
    }

    /// Opens a connection to the other side's target, and returns the socket for an attached lane.
    ///
    /// # Errors
    /// The system's error.
    pub async fn open(&self) -> io::Result<BlockingStream> {
        let (lane, stream) = socket_pair()?;
        self.announce(stream).await;
        Ok(lane)
    }

    /// Opens a loopback port whose connections lead to the other side's target.
    ///
    /// # Errors
    /// The system's error.
    pub fn listen(&self) -> io::Result<SocketAddr> {
        let socket = socket()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let (listener, relay) = (socket.listen(CONNECTIONS_MAX as u32)?, self.clone());
        let address = listener.local_addr()?;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                relay.announce(stream).await;
            }
        });
        Ok(address)
    }

    /// Carries a connection that this side has opened. If that is impossible, the connection is closed.
    async fn announce(&self, stream: impl AsyncRead + AsyncWrite + Send + 'static) {
        let number = self.lock().next_number;
        self.lock().next_number = number.wrapping_add(1);
        let Some(incoming) = self.register(number) else { return };
        if self.outgoing.send(Segment::Open(number)).await.is_ok() {
            tokio::spawn(self.clone().carry(number, Ok(stream), incoming));
        }
    }

    /// Connects a connection that the other side has opened, and carries it.
    async fn connect(self, number: u32, target: Target, incoming: mpsc::Receiver<Vec<u8>>) {
        match target {
            Target::Lanes(lanes) => {
                let pair = socket_pair();
                let stream = pair.and_then(|(lane, stream)| {
                    lanes.try_send(lane).map(|()| stream).map_err(io::Error::other)
                });
                self.carry(number, stream, incoming).await;
            }
            Target::Socket(path) => self.carry(number, UnixStream::connect(path).await, incoming).await,
            Target::Port(port) => {
                let stream = async { socket()?.connect((Ipv4Addr::LOCALHOST, port).into()).await };
                self.carry(number, stream.await, incoming).await;
            }
        }
    }

    /// Handles a segment from the other side. Waits while the connection's queue is full.
    pub(super) async fn handle(&self, segment: Segment) {
        match segment {
            Segment::Open(number) => {
                let target = self.lock().target.clone();
                if let Some(target) = target
                    && let Some(incoming) = self.register(number)
                {
                    tokio::spawn(self.clone().connect(number, target, incoming));
                } else {
                    drop(self.outgoing.send(Segment::Close(number)).await);
                }
            }
            Segment::Data(number, data) => {
                let queue = self.lock().connections.get(&number).cloned();
                if let Some(queue) = queue {
                    // This fails if the connection has just closed, which the other side is about to learn.
                    drop(queue.send(data).await);
                }
            }
            Segment::Close(number) => drop(self.lock().connections.remove(&number)),
        }
    }

    fn register(&self, number: u32) -> Option<mpsc::Receiver<Vec<u8>>> {
        let connections = &mut self.lock().connections;
        if connections.len() >= CONNECTIONS_MAX || connections.contains_key(&number) {
            return None;
        }
        let (queue, incoming) = mpsc::channel(QUEUE_LENGTH);
        connections.insert(number, queue);
        Some(incoming)
    }

    async fn carry(
        self,
        number: u32,
        stream: io::Result<impl AsyncRead + AsyncWrite>,
        mut incoming: mpsc::Receiver<Vec<u8>>,
    ) {
        if let Ok(stream) = stream {
            let (mut reader, mut writer) = tokio::io::split(stream);
            let send = async {
                let mut data = Vec::with_capacity(SEGMENT_BYTES);
                while reader.read_buf(&mut data).await.is_ok_and(|length| length > 0) {
                    let full = std::mem::replace(&mut data, Vec::with_capacity(SEGMENT_BYTES));
                    if self.outgoing.send(Segment::Data(number, full)).await.is_err() {
                        return;
                    }
                }
            };
            let receive = async {
                while let Some(data) = incoming.recv().await
                    && writer.write_all(&data).await.is_ok()
                {}
            };
            tokio::select! { () = send => {}, () = receive => {} }
        }
        drop(incoming);
        self.lock().connections.remove(&number);
        // If the link has ended, the other side closes all of its connections anyway.
        drop(self.outgoing.send(Segment::Close(number)).await);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a socket for a worker, and its other end for the relay.
fn socket_pair() -> io::Result<(BlockingStream, UnixStream)> {
    let (lane, stream) = BlockingStream::pair()?;
    stream.set_nonblocking(true)?;
    Ok((lane, UnixStream::from_std(stream)?))
}

/// A socket with small buffers, so that the dataplane feels the rate of the ssh connection and not that of loopback.
fn socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(2 * SEGMENT_BYTES as u32)?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

const CONNECTIONS_MAX: usize = 64;
const QUEUE_LENGTH: usize = 4;
const SEGMENT_BYTES: usize = 64 << 10;
