//! Binds TCP listeners. If an address is in use, the error is logged once and the bind is retried while the Unix socket
//! keeps serving.
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;

use crate::node::Node;

/// A listener's address and the names used in its log messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    /// Such as `HTTPS`.
    pub(super) what: &'static str,
    /// The configuration key that sets the address.
    pub(super) key: &'static str,
}

impl Endpoint {
    /// Tries to bind once, and logs a failure.
    pub(super) async fn bind(self, node: &Node) -> Option<TcpListener> {
        match bind_tcp(self.address) {
            Ok(listener) => Some(listener),
            Err(error) => {
                let Self { address, what, key } = self;
                let line = format!(
                    "{what} cannot listen on {address}: {error}. `ss -ltnp` shows which process has the port; \
                     free it, or set {key}"
                );
                tracing::error!(component = "http", "{line}; retrying in the background");
                node.note_error("control", "listener", &line);
                None
            }
        }
    }

    /// Returns `first` if it is bound, otherwise retries until the bind succeeds.
    pub(super) async fn wait(self, first: Option<TcpListener>) -> TcpListener {
        if let Some(listener) = first {
            return listener;
        }
        loop {
            tokio::time::sleep(RETRY).await;
            if let Ok(listener) = bind_tcp(self.address) {
                let (address, what) = (self.address.to_string(), self.what);
                tracing::info!(component = "http", address, "{what} is now listening");
                return listener;
            }
        }
    }
}

/// Listens on `address`; `[::]` includes IPv4.
pub(super) fn bind_tcp(address: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::from_std(dwcp_sys::socket::listen::bind(address)?)
}

/// The local address, or an empty string if not bound yet.
pub(super) fn address_of(listener: Option<&TcpListener>) -> String {
    let address = listener.and_then(|listener| listener.local_addr().ok());
    address.map_or_else(String::new, |address| address.to_string())
}

const RETRY: Duration = Duration::from_secs(2);
