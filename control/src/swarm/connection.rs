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
            let connected = UnixStream::connect(runtime.join(SOCKET)).await;
            if connected.is_ok() {
                lock(&self.table).handle_connected();
            }
            self.attempted.send_replace(());
            if let Ok(mut socket) = connected {
                let (reader, writer) = socket.split();
                let Err(error) = tokio::select! {
                    ended = self.send_commands(writer) => ended,
                    ended = self.receive_reports(reader) => ended,
                };
                tracing::debug!(component = "swarm", %error, "the connection to the swarm thread ended");
                lock(&self.table).handle_disconnected();
            }
            tokio::select! {
                () = tokio::time::sleep(RECONNECT_PAUSE) => {}
                () = self.reconnect.notified() => {}
            }
        }
    }

    /// Without a connection, waits for one more attempt. The node is ready as soon as the IPC thread has attached the
    /// dataplane, which may happen during the pause between two attempts.
    pub(super) async fn connect_now(&self) {
        let mut attempted = self.attempted.subscribe();
        if !lock(&self.table).is_connected() {
            self.reconnect.notify_one();
            // The caller's query reports a connection that is still missing.
            drop(tokio::time::timeout(ATTEMPT_TIMEOUT, attempted.changed()).await);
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
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;
    use crate::swarm::LocalPath;

    #[tokio::test]
    async fn a_query_reaches_a_dataplane_that_has_started_since_the_last_attempt() {
        let runtime = tempfile::tempdir().unwrap();
        let swarms = Swarms::default();
        let path = LocalPath { export: None, path: b"/".to_vec(), privileged: false, may_read: true };
        let queries = async {
            assert!(swarms.space(&path).await.is_err());
            let listener = UnixListener::bind(runtime.path().join(SOCKET)).unwrap();
            let receive = async {
                let (mut socket, _) = listener.accept().await.unwrap();
                (socket.read_u32_le().await.unwrap(), socket)
            };
            tokio::select! {
                biased;
                answer = swarms.space(&path) => panic!("the query has ended: {:?}", answer.err()),
                (length, _socket) = receive => assert!(length > 0),
            }
        };
        tokio::select! {
            () = swarms.run(runtime.path()) => unreachable!("it reconnects indefinitely"),
            () = queries => {}
        }
    }
}
