//! Tests streams and their outcomes against a scripted node, which serves one connection at a time on control's and the
//! dataplane's sockets.
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::Duration;

use dwcp_abi::ipc::{STREAM_HELLO_BYTES, STREAM_SOCKET};

use super::{answer, unique};
use crate::client::{Client, ClientError, Endpoint};
use crate::{PathText, TransferId, TransferState};

struct Node {
    directory: PathBuf,
    control: UnixListener,
    streams: UnixListener,
}

impl Node {
    /// Accepts the next request, which must start with `expected`.
    fn asked(&self, expected: &str) -> UnixStream {
        let (connection, _) = self.control.accept().unwrap();
        let request = read_request(&connection);
        assert!(request.starts_with(expected), "{request}");
        connection
    }

    fn accept_transfer(&self) {
        let answer = answer("201 Created", "application/json", &transfer("queued", ""));
        self.asked("POST /api/v1/dwcp/transfers ").write_all(answer.as_bytes()).unwrap();
    }

    /// Accepts a transfer and its stream connection.
    fn program(&self) -> UnixStream {
        self.accept_transfer();
        let (mut program, _) = self.streams.accept().unwrap();
        program.read_exact(&mut [0; STREAM_HELLO_BYTES]).unwrap();
        program
    }

    fn reports(&self) -> UnixStream {
        let mut connection = self.asked("GET /api/v1/dwcp/transfers/7/events ");
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";
        connection.write_all(head.as_bytes()).unwrap();
        connection
    }

    fn report_end(&self, state: &str, error: &str) {
        let event = format!("event: finished\ndata: {}\n\n", transfer(state, error));
        // A single write, because the client hangs up as soon as it sees the final event.
        let chunk = format!("{:x}\r\n{event}\r\n", event.len());
        self.reports().write_all(chunk.as_bytes()).unwrap();
    }

    /// Simulates a restart of control.
    fn restart_control(&mut self) {
        let socket = self.directory.join("s");
        std::fs::remove_file(&socket).unwrap();
        self.control = UnixListener::bind(socket).unwrap();
    }
}

/// Returns the request line. The body is read too, because unread data would reset the connection.
fn read_request(connection: &UnixStream) -> String {
    let mut reader = BufReader::new(connection);
    let (mut request, mut length) = (String::new(), 0_usize);
    reader.read_line(&mut request).unwrap();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        if line.trim().is_empty() {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    reader.read_exact(&mut vec![0; length]).unwrap();
    request
}

fn transfer(state: &str, error: &str) -> String {
    format!(
        r#"{{"schema":"dwcp.transfer/1","id":7,"direction":"send","peer":"berlin","sources":["-"],
        "destination":"in/tape","options":{{}},"state":"{state}","attempt":1,"scanned":true,"lanes":1,
        "counts":{{"entries_done":1,"entries_total":1,"bytes_done":3,"bytes_total":3,"bytes_wire":3,
        "bytes_resent":0,"failures":0}},"rate_bytes_per_s":0,"created_at":"2026-11-21T09:50:00.000Z",
        "elapsed_seconds":1.0,"error":"{error}","failures":[]}}"#
    )
    .replace('\n', "")
}

/// Runs a client call against a node that follows `script`.
async fn ask<T>(script: impl FnOnce(Node) + Send + 'static, question: impl AsyncFnOnce(Client) -> T) -> T {
    let directory = std::env::temp_dir().join(format!("dwcp-api-{}-{}", std::process::id(), unique()));
    std::fs::create_dir(&directory).unwrap();
    let bind = |name: &str| UnixListener::bind(directory.join(name)).unwrap();
    let node = Node { directory: directory.clone(), control: bind("s"), streams: bind(STREAM_SOCKET) };
    // The thread is not joined: if the client deviates from the script, the test's assertions fail.
    std::thread::spawn(move || script(node));
    let client = Client::new(Endpoint::Unix(directory.join("s")), Duration::from_secs(60));
    let result = question(client).await;
    std::fs::remove_dir_all(directory).unwrap();
    result
}

fn path() -> PathText {
    PathText::new("in/tape").unwrap()
}

#[tokio::test]
async fn a_peer_refusal_is_reported_for_any_reader() {
    let (quiet, _other_end) = UnixStream::pair().unwrap();
    let readers: [Box<dyn Read + Send>; 2] = [Box::new(io::repeat(0)), Box::new(quiet)];
    for reader in readers {
        let refuse = |node: Node| {
            drop(node.program());
            node.report_end("failed", "it is read-only");
        };
        let sent = ask(refuse, async move |client| client.send_from(reader, "berlin", path()).await).await;
        let Err(ClientError::Ended(transfer)) = &sent else { panic!("{sent:?}") };
        assert_eq!(transfer.error.as_deref(), Some("it is read-only"));
    }
}

#[derive(Debug)]
struct Full;

impl Read for Full {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("no tape"))
    }
}

impl Write for Full {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::Error::other("disk full"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends `bytes` to the client, and fails the transfer when the client hangs up.
fn fail_with_the_program(bytes: &'static [u8]) -> impl FnOnce(Node) + Send + 'static {
    move |node| {
        let mut program = node.program();
        program.write_all(bytes).unwrap();
        program.read_to_end(&mut Vec::new()).unwrap();
        node.report_end("failed", "the program has ended");
    }
}

#[tokio::test]
async fn reader_and_writer_errors_are_reported() {
    let script = fail_with_the_program(b"");
    let sent = ask(script, async |client| client.send_from(Full, "berlin", path()).await).await;
    assert!(matches!(&sent, Err(ClientError::Stream(error)) if error.to_string() == "no tape"), "{sent:?}");
    let script = fail_with_the_program(b"\x03\0\0\0all");
    let fetched = ask(script, async |client| client.fetch_into(Full, "berlin", path()).await).await;
    let is_reason = matches!(&fetched, Err(ClientError::Stream(error)) if error.to_string() == "disk full");
    assert!(is_reason, "{fetched:?}");
}

#[tokio::test]
async fn the_client_reconnects_after_a_control_restart() {
    let script = |mut node: Node| {
        let mut came = Vec::new();
        node.program().read_to_end(&mut came).unwrap();
        // The last four bytes are the mode, which depends on the umask.
        assert_eq!(&came[..came.len() - 4], b"\x03\0\0\0all\0\0\0\0\0");
        // The connection breaks in the middle of a report.
        node.reports().write_all(b"fff\r\nevent: progress").unwrap();
        node.restart_control();
        node.report_end("done", "");
    };
    let sent = ask(script, async |client| client.send_from(&b"all"[..], "berlin", path()).await).await;
    assert_eq!(sent.unwrap().state, TransferState::Done);
}

#[tokio::test]
async fn the_first_request_is_retried_too() {
    let script = |node: Node| {
        drop(node.asked("GET /api/v1/dwcp/transfers/7/events "));
        node.report_end("done", "");
    };
    let ended = ask(script, async |client| client.wait_for(TransferId(7)).await).await;
    assert_eq!(ended.unwrap().state, TransferState::Done);
}

#[tokio::test]
async fn fetch_returns_only_after_all_data_is_written() {
    let script = |node: Node| {
        let mut program = node.program();
        node.report_end("done", "");
        program.write_all(b"\x03\0\0\0all\0\0\0\0").unwrap();
    };
    let fetched = ask(script, async |client| client.fetch_into(Vec::new(), "berlin", path()).await).await;
    let (transfer, written) = fetched.unwrap();
    assert_eq!((transfer.state, written.as_slice()), (TransferState::Done, &b"all"[..]));
}

#[tokio::test]
async fn no_transfer_waits_for_a_program_that_cannot_come() {
    // Nothing listens there, and no connection is attempted.
    let elsewhere = Client::new(Endpoint::Tcp("127.0.0.1:1".to_owned()), Duration::from_secs(60));
    let refused = elsewhere.send_from(io::empty(), "berlin", path()).await;
    assert!(matches!(refused, Err(ClientError::NotLocal)), "{refused:?}");

    let (cancelled, heard) = channel();
    let script = move |node: Node| {
        std::fs::remove_file(node.directory.join(STREAM_SOCKET)).unwrap();
        node.accept_transfer();
        let mut connection = node.asked("DELETE /api/v1/dwcp/transfers/7 ");
        cancelled.send(()).unwrap();
        let answer = answer("202 Accepted", "application/json", &transfer("cancelled", ""));
        connection.write_all(answer.as_bytes()).unwrap();
    };
    let sent = ask(script, async |client| client.send_from(io::empty(), "berlin", path()).await).await;
    assert!(matches!(sent, Err(ClientError::Stream(_))), "{sent:?}");
    heard.try_recv().unwrap();
}
