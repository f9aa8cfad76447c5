//! Serves the pairing connections that the dataplane passes from the peer port. Their clients are not authenticated yet,
//! so their number and their time are bounded.
use std::collections::VecDeque;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dwcp_abi::wire::PAIRING_SOCKET;
use dwcp_cluster::pairing::Acceptance;
use dwcp_sys::fd_passing::{self, FdsError};
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixDatagram};
use tokio::task::JoinHandle;

use super::PairingHandle;

/// Opens the socket, and serves it until the process exits.
pub(crate) fn start(handle: &Arc<PairingHandle>) {
    let Some(roots) = &handle.node.files.roots else { return };
    match bind(&roots.runtime.join(PAIRING_SOCKET)) {
        Ok(socket) => drop(tokio::spawn(run(Arc::clone(handle), socket))),
        Err(error) => {
            tracing::error!(component = "pairing", %error, "cannot listen, so no node can accept an invitation")
        }
    }
}

fn bind(path: &Path) -> io::Result<UnixDatagram> {
    dwcp_sys::fs::remove_if_present(path)?;
    let socket = UnixDatagram::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(dwcp_sys::fs::PRIVATE))?;
    Ok(socket)
}

async fn run(handle: Arc<PairingHandle>, socket: UnixDatagram) {
    let mut connections: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let stream = match receive(&socket).await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(component = "pairing", %error, "a connection was lost");
                // The error may persist, for example without file descriptors.
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        // The oldest connection is closed instead of the new one, so that silent clients cannot lock a node out.
        if connections.len() >= CONNECTIONS_MAX
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        let handle = Arc::clone(&handle);
        connections.push_back(tokio::spawn(async move {
            if let Err(error) = serve(handle, stream).await {
                tracing::debug!(component = "pairing", %error, "a connection has failed");
            }
        }));
    }
}

async fn receive(socket: &UnixDatagram) -> io::Result<TcpStream> {
    let receive = || match fd_passing::receive(socket.as_fd(), &mut [0], 1) {
        Ok((_, descriptors)) => Ok(descriptors),
        Err(FdsError::System(error)) => Err(error),
        Err(error) => Err(io::Error::other(error)),
    };
    let descriptor = socket.async_io(Interest::READABLE, receive).await?.pop();
    let stream = std::net::TcpStream::from(descriptor.ok_or(io::ErrorKind::InvalidData)?);
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

async fn serve(handle: Arc<PairingHandle>, stream: TcpStream) -> io::Result<()> {
    let loading = Arc::clone(&handle);
    let own = tokio::task::spawn_blocking(move || loading.identity()).await?;
    let own = own.map_err(|error| io::Error::other(error.detail().to_owned()))?;
    let acceptance = Acceptance::read(stream, &own).await?;
    let (result, acceptance) =
        tokio::task::spawn_blocking(move || (handle.admit(&acceptance), acceptance)).await?;
    acceptance.respond(result).await
}

const CONNECTIONS_MAX: usize = 64;
const ERROR_PAUSE: Duration = Duration::from_millis(100);
