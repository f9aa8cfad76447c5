//! Holds the dataplane's listening sockets while it restarts, like systemd's FileDescriptorStoreMax=, so that peers
//! that connect meanwhile wait instead of being refused. If the notify socket cannot be created, the node runs without
//! it.
use std::path::Path;
use std::process::Command;

use dwcp_sys::service::{Notification, Store};
use tokio::io::Interest;
use tokio::net::UnixDatagram;

use crate::exit::CliError;

pub(super) struct DataplaneStore {
    /// Two handles to the same socket: one to poll and one to read.
    store: Option<(UnixDatagram, Store)>,
}

impl DataplaneStore {
    /// Fails if another supervisor has bound the socket.
    pub(super) fn new(runtime: &Path) -> Result<Self, CliError> {
        let path = runtime.join("notify.sock");
        let store =
            Store::bind(&path).and_then(|store| Ok((UnixDatagram::from_std(store.socket()?)?, store)));
        if let Err(error) = &store {
            if error.kind() == std::io::ErrorKind::AddrInUse {
                return Err(super::taken(runtime));
            }
            let path = path.display();
            tracing::warn!(%path, %error, "listening sockets will not survive a restart of the dataplane");
        }
        Ok(Self { store: store.ok() })
    }

    /// Handles the dataplane's next message. Never returns if there is no store.
    pub(super) async fn keep(&mut self) {
        let Some((socket, store)) = &mut self.store else { return std::future::pending().await };
        match socket.async_io(Interest::READABLE, || store.receive()).await {
            // The supervisor tracks only whether a process is alive, so it ignores status messages.
            Ok(
                Notification::Kept(_)
                | Notification::Forgotten(_)
                | Notification::State(_)
                | Notification::Refused,
            ) => {}
            // Another read would fail again immediately.
            Err(_) => self.store = None,
        }
    }

    /// Passes the sockets of the previous dataplane process to the new one.
    pub(super) fn hand_over(&self, command: &mut Command) {
        if let Some((_, store)) = &self.store {
            store.hand_over(command);
        }
    }
}
