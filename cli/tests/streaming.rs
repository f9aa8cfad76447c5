//! Tests streaming `send` and `fetch` against a fake dataplane.
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, channel};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Daemon, Ran, Request, answer, answer_events, event, fixture};

const CREATE: &str = "POST /api/v1/dwcp/transfers";
const EVENTS: &str = "GET /api/v1/dwcp/transfers/7/events";
const CANCEL: &str = "DELETE /api/v1/dwcp/transfers/7";
/// Size of a stream's handshake.
const HELLO_BYTES: usize = 13;
/// A program that prints its PID and then writes nothing more.
const QUIET: &str = "echo $$; exec sleep 60 2> /dev/null";

/// A node that accepts one transfer and sends `bytes` to the client. When the client hangs up, the transfer ends in
/// `state`, and the returned channel yields the client's data.
fn node(bytes: &'static [u8], state: &'static str) -> (Daemon, Receiver<Vec<u8>>) {
    let (brought, came) = channel();
    let (hung_up, end) = channel::<()>();
    let end = Mutex::new(end);
    let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &fixture("transfer.json")),
        EVENTS => {
            answer_events(stream);
            assert!(end.lock().unwrap().recv().is_err());
            event(stream, "finished", &ended(state));
        }
        other => panic!("unexpected request: {other}"),
    });
    let programs = UnixListener::bind(daemon.socket().with_file_name("streams.sock")).unwrap();
    std::thread::spawn(move || {
        let (mut program, _) = programs.accept().unwrap();
        program.read_exact(&mut [0; HELLO_BYTES]).unwrap();
        program.write_all(bytes).unwrap();
        let mut all = Vec::new();
        program.read_to_end(&mut all).unwrap();
        brought.send(all).unwrap();
        drop(hung_up);
    });
    (daemon, came)
}

/// Accepts a stream and returns its first frame and its connection.
fn first_frame(programs: &UnixListener) -> (String, UnixStream) {
    let (mut program, _) = programs.accept().unwrap();
    program.read_exact(&mut [0; HELLO_BYTES]).unwrap();
    let mut length = [0; 4];
    program.read_exact(&mut length).unwrap();
    let mut words = vec![0; u32::from_le_bytes(length) as usize];
    program.read_exact(&mut words).unwrap();
    (String::from_utf8(words).unwrap(), program)
}

fn ended(state: &str) -> String {
    fixture("transfer.json").trim().replace("\"running\"", &format!("\"{state}\""))
}

/// `/dev/stdin` means something else in the daemon.
#[test]
fn the_command_reads_its_own_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let dump = directory.path().join("dump.sql");
    std::fs::write(&dump, "all").unwrap();
    let (daemon, came) = node(b"", "done");
    let mut command = daemon.command(&["send", "/dev/stdin", "berlin:in/dump"]);
    let ran = Ran::of(command.stdin(File::open(&dump).unwrap()));
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let mode = (dump.metadata().unwrap().mode() & 0o777).to_le_bytes();
    assert_eq!(came.try_recv().unwrap(), [&b"\x03\0\0\0all\0\0\0\0\0"[..], &mode].concat());
    let request = daemon.requests.try_iter().find(|request| request.line == CREATE).unwrap();
    let body: serde_json::Value = serde_json::from_str(&request.body).unwrap();
    assert_eq!(body["sources"][0], "-");
    assert_eq!(body["destination"], "in/dump");
}

/// Without the final empty frame, the file does not get its name at the peer. The byte after it says that the program has
/// succeeded.
#[test]
fn program_output_is_complete_only_if_it_succeeds() {
    let part = b"\x03\0\0\0all";
    for (script, state, all, error) in [
        ("printf all", "done", &b"\x03\0\0\0all\0\0\0\0\x01"[..], None),
        ("printf all; exit 3", "failed", part, Some("dwcp: /bin/sh: it exited with code 3")),
        ("printf all; kill -KILL $$", "failed", part, Some("dwcp: /bin/sh: it was killed by SIGKILL")),
    ] {
        let (daemon, came) = node(b"", state);
        let ran = daemon.run(&["send", "-", "berlin:in/dump", "--", "/bin/sh", "-c", script]);
        assert_eq!(ran.code, i32::from(error.is_some()), "{}", ran.stderr);
        // A complete stream ends with the mode, which depends on the umask.
        let (came, mode_bytes) = (came.try_recv().unwrap(), if error.is_none() { 4 } else { 0 });
        assert_eq!(&came[..came.len() - mode_bytes], all, "{script}");
        assert!(ran.stderr.contains(error.unwrap_or_default()), "{}", ran.stderr);
    }
}

#[test]
fn a_missing_program_creates_no_transfer() {
    let daemon = Daemon::start(|request: &Request, _| panic!("unexpected request: {}", request.line));
    let ran = daemon.run(&["send", "-", "berlin:in/dump", "--", "/no/such/program"]);
    assert_eq!(ran.code, 2, "{}", ran.stderr);
    assert!(ran.stderr.contains("/no/such/program cannot be started: No such file"), "{}", ran.stderr);
}

/// The program writes nothing more, so SIGPIPE does not kill it.
#[test]
fn a_program_ends_with_its_transfer() {
    let (fail, failed) = channel::<()>();
    let failed = Mutex::new(failed);
    let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &fixture("transfer.json")),
        EVENTS => {
            answer_events(stream);
            failed.lock().unwrap().recv().unwrap();
            event(stream, "finished", &ended("failed"));
        }
        other => panic!("unexpected request: {other}"),
    });
    let programs = UnixListener::bind(daemon.socket().with_file_name("streams.sock")).unwrap();
    let dataplane = std::thread::spawn(move || {
        let frame = first_frame(&programs);
        fail.send(()).unwrap();
        frame
    });
    let ran = daemon.run(&["send", "-", "berlin:in/dump", "--", "/bin/sh", "-c", QUIET]);
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    let (number, _program) = dataplane.join().unwrap();
    assert!(!Path::new("/proc").join(number.trim()).exists(), "{number} still runs");
}

/// Kubernetes and `kill` signal only the command, not its process group.
#[test]
fn a_program_ends_with_a_command_that_is_terminated() {
    let (cancel, cancelled) = channel::<()>();
    let (cancel, cancelled) = (Mutex::new(cancel), Mutex::new(cancelled));
    let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &fixture("transfer.json")),
        EVENTS => {
            answer_events(stream);
            cancelled.lock().unwrap().recv().unwrap();
            event(stream, "finished", &ended("cancelled"));
        }
        CANCEL => {
            answer(stream, "202 Accepted", &fixture("transfer.json"));
            cancel.lock().unwrap().send(()).unwrap();
        }
        other => panic!("unexpected request: {other}"),
    });
    let programs = UnixListener::bind(daemon.socket().with_file_name("streams.sock")).unwrap();
    let mut command = daemon.command(&["send", "-", "berlin:in/dump", "--", "/bin/sh", "-c", QUIET]);
    let command = command.spawn().unwrap();
    let (number, _program) = first_frame(&programs);
    kill(Pid::from_raw(i32::try_from(command.id()).unwrap()), Signal::SIGTERM).unwrap();
    let ran = Ran::from(command.wait_with_output().unwrap());
    assert_eq!(ran.code, 143, "{}", ran.stderr);
    assert!(!Path::new("/proc").join(number.trim()).exists(), "{number} still runs");
}

#[test]
fn a_full_disk_here_is_the_reason() {
    let (daemon, _came) = node(b"\x03\0\0\0all", "failed");
    let mut command = daemon.command(&["fetch", "berlin:in/dump", "-"]);
    let ran = Ran::of(command.stdout(File::options().write(true).open("/dev/full").unwrap()));
    assert_eq!(ran.code, 1, "{}", ran.stderr);
    assert!(ran.stderr.contains("standard output: No space left on device"), "{}", ran.stderr);
}

#[test]
fn a_directory_as_stdin_creates_no_transfer() {
    let daemon = Daemon::start(|request: &Request, _| panic!("unexpected request: {}", request.line));
    let mut command = daemon.command(&["send", "-", "berlin:in/dump"]);
    let ran = Ran::of(command.stdin(File::open("/").unwrap()));
    assert_eq!(ran.code, 2, "{}", ran.stderr);
    assert!(ran.stderr.contains("standard input cannot be read: Is a directory"), "{}", ran.stderr);
    assert_eq!(daemon.requests.try_iter().count(), 0);
}
