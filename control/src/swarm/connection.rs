//! Keeps a connection to the dataplane's swarm socket, and moves commands and reports between it and the table.
use std::io;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::swarm::{MESSAGE_BYTES_MAX, Report, SOCKET};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};

use super::Swarms;
use crate::util::lock;

impl Swarms {
    /// Connects to the socket in the runtime directory, and reconnects indefinitely.
    pub(crate) async fn run(&self, runtime: &Path) {
        loop {
            // The IPC thread reports a missing dataplane.
            if let Ok(mut socket) = UnixStream::connect(runtime.join(SOCKET)).await {
                lock(&self.table).handle_connected();
                let (reader, writer) = socket.split();
                let Err(error) = tokio::select! {
                    ended = self.send_commands(writer) => ended,
                    ended = self.receive_reports(reader) => ended,
                };
                tracing::debug!(component = "swarm", %error, "the connection to the swarm thread ended");
                lock(&self.table).handle_disconnected();
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn send_commands(&self, mut writer: WriteHalf<'_>) -> io::Result<std::convert::Infallible> {
        loop {
            let commands = lock(&self.table).take_commands();
            writer.write_all(&commands).await?;
            self.wake.notified().await;
        }
    }

    async fn receive_reports(&self, reader: ReadHalf<'_>) -> io::Result<std::convert::Infallible> {
        let (mut reader, mut message) = (BufReader::new(reader), Vec::new());
        loop {
            let length = reader.read_u32_le().await? as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(io::ErrorKind::InvalidData.into());
            }
            message.resize(length, 0);
            reader.read_exact(&mut message).await?;
            let report = Report::decode(&message).map_err(io::Error::other)?;
            if lock(&self.table).handle_report(&report) {
                self.changed.send_replace(());
            }
        }
    }
}

const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
