//! Carries TCP connections inside the link, for a far node whose port cannot be reached. The near dataplane dials a
//! loopback port of the command, and the far side connects to its own dataplane. The lanes stay encrypted end to end.
//!
//! Connections have no flow control of their own: one that is not read blocks the link. This is harmless, because the
//! near node uses a single lane on this route.
use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;

/// An event of the connection with this number.
#[derive(Debug)]
pub(super) enum Segment {
    Open(u32),
    Data(u32, Vec<u8>),
    Close(u32),
}

/// One side's relayed connections.
#[derive(Clone)]
pub(super) struct Relay {
    outgoing: mpsc::Sender<Segment>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The only address to which the other side may connect.
    target: Option<SocketAddr>,
    connections: HashMap<u32, mpsc::Sender<Vec<u8>>>,
}

impl Relay {
    pub(super) fn new(outgoing: mpsc::Sender<Segment>) -> Self {
        Self { outgoing, state: Arc::default() }
    }

    /// Forwards the other side's connections to this loopback port.
    pub(super) fn forward_to(&self, port: u16) {
        self.lock().target = Some((Ipv4Addr::LOCALHOST, port).into());
    }

    /// Opens a loopback port whose connections lead to the other side's target.
    pub(super) fn listen(&self) -> io::Result<SocketAddr> {
        let socket = socket()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let (listener, relay) = (socket.listen(CONNECTIONS_MAX as u32)?, self.clone());
        let address = listener.local_addr()?;
        tokio::spawn(async move {
            for number in 0..=u32::MAX {
                let Ok((stream, _)) = listener.accept().await else { return };
                let Some(incoming) = relay.register(number) else { continue };
                if relay.outgoing.send(Segment::Open(number)).await.is_ok() {
                    tokio::spawn(relay.clone().carry(number, async { Ok(stream) }, incoming));
                }
            }
        });
        Ok(address)
    }

    /// Handles a segment from the other side. Waits while the connection's queue is full.
    pub(super) async fn handle(&self, segment: Segment) {
        match segment {
            Segment::Open(number) => {
                let target = self.lock().target;
                if let Some(target) = target
                    && let Some(incoming) = self.register(number)
                {
                    let stream = async move { socket()?.connect(target).await };
                    tokio::spawn(self.clone().carry(number, stream, incoming));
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
        stream: impl Future<Output = io::Result<TcpStream>>,
        mut incoming: mpsc::Receiver<Vec<u8>>,
    ) {
        if let Ok(mut stream) = stream.await {
            let (mut reader, mut writer) = stream.split();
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
