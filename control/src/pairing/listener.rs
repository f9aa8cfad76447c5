//! Serves the pairing connections that the dataplane passes from the peer port. Their clients are not authenticated yet,
//! so their number and their time are bounded.
use std::cmp::Reverse;
use std::net::IpAddr;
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
use tokio::sync::Semaphore;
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
    let mut connections: Vec<(IpAddr, JoinHandle<()>)> = Vec::new();
    let threads = Arc::new(Semaphore::new(THREADS_MAX));
    loop {
        let (source, stream) = match receive(&socket).await.and_then(|it| Ok((it.peer_addr()?.ip(), it))) {
            Ok(received) => received,
            // The client has reset the connection already. A pause would let such clients delay the others.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => continue,
            Err(error) => {
                tracing::debug!(component = "pairing", %error, "a connection was lost");
                // The error may persist, for example without file descriptors.
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            let sources: Vec<IpAddr> = connections.iter().map(|(source, _)| *source).collect();
            connections.remove(oldest_of_busiest(&sources)).1.abort();
        }
        let serving = serve(Arc::clone(&handle), Arc::clone(&threads), stream);
        let task = tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::debug!(component = "pairing", %error, "a connection has failed");
            }
        });
        connections.push((source, task));
    }
}

/// The connection to close for a new one, so that neither silent clients nor one busy host can lock a node out.
fn oldest_of_busiest(sources: &[IpAddr]) -> usize {
    let count = |index: &usize| sources.iter().filter(|source| **source == sources[*index]).count();
    (0..sources.len()).min_by_key(|index| Reverse(count(index))).unwrap_or(0)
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

async fn serve(handle: Arc<PairingHandle>, threads: Arc<Semaphore>, stream: TcpStream) -> io::Result<()> {
    let loading = Arc::clone(&handle);
    let own = run_blocking(&threads, move || loading.identity()).await?;
    let own = own.map_err(|error| io::Error::other(error.detail().to_owned()))?;
    let acceptance = Acceptance::read(stream, &own).await?;
    let (result, acceptance) =
        run_blocking(&threads, move || (handle.admit(&acceptance), acceptance)).await?;
    acceptance.respond(result).await
}

/// Closing a connection does not stop its blocking call, so the call itself holds the permit.
async fn run_blocking<T: Send + 'static>(
    threads: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let permit = Arc::clone(threads).acquire_owned().await.map_err(io::Error::other)?;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    Ok(task.await?)
}

const THREADS_MAX: usize = 2;
const CONNECTIONS_MAX: usize = 64;
const ERROR_PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_host_loses_its_own_oldest_connection() {
        let [one, busy] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        assert_eq!(oldest_of_busiest(&[one, busy, busy]), 1);
        assert_eq!(oldest_of_busiest(&[one, busy]), 0);
    }
}
