//! Streams between two real nodes: `dwcp send -`, `dwcp fetch … -` and the client crate.
use std::fs::{self, File};
use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dwcp_api::PathText;
use dwcp_api::client::{Client, ClientError, Endpoint};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{Node, OutputInTime as _, process};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;

struct Fixture {
    directory: TempDir,
    west: Node,
    east: Node,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let west = Node::start("west", directory.path());
        let east = Node::start("east", directory.path());
        west.set_peer(&east, east.listen());
        east.set_peer(&west, "");
        Self { directory, west, east }
    }

    /// A shell with `$DWCP` for the first node.
    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-o", "pipefail", "-c", script]).env("DWCP", self.west.command_line());
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, script: &str) -> (i32, String, String) {
        let output = self.shell(script).output_in_time();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
    }

    fn data(&self, size: usize) -> Vec<u8> {
        let data = random_bytes((size / 4 + 1) * 4, 1);
        fs::write(self.directory.path().join("data"), &data).unwrap();
        data
    }

    fn arrived(&self) -> Vec<PathBuf> {
        fs::read_dir(self.east.incoming()).unwrap().map(|entry| entry.unwrap().path()).collect()
    }
}

#[test]
fn streams_are_sent_and_fetched() {
    let fixture = Fixture::new();
    let data = fixture.data(30_000_000);
    let (code, _, errors) = fixture.run(
        "mkdir tree && cp data tree/ && echo small > tree/small
        tar c tree | $DWCP send - east:incoming/tree.tar
        mkdir back && $DWCP fetch east:incoming/tree.tar - | tar x -C back && diff -r tree back/tree",
    );
    assert_eq!(code, 0, "{errors}");
    // A named pipe is sent as a stream too.
    let (code, _, errors) = fixture.run("mkfifo pipe; cat data > pipe & $DWCP send pipe east:incoming/");
    assert_eq!(code, 0, "{errors}");
    assert!(fs::read(fixture.east.incoming().join("pipe")).unwrap() == data);
    // The output of a failed command must not replace the existing file.
    let (code, _, errors) = fixture.run(
        "$DWCP send - east:incoming/dump -- cat tree/small || exit 9
        $DWCP send - east:incoming/dump -- bash -c 'cat data; exit 3'",
    );
    assert_eq!(code, 1, "{errors}");
    assert!(errors.contains("bash: it exited with code 3"), "{errors}");
    assert_eq!(fs::read(fixture.east.incoming().join("dump")).unwrap(), b"small\n");
    // A pipe hides the failure of its writer, so only a pipe keeps the version that it replaces.
    let kept = fixture.east.incoming().join(".dump.dwcp-previous");
    let (code, _, errors) = fixture.run("$DWCP send - east:incoming/dump -- echo good");
    assert_eq!((code, kept.exists()), (0, false), "{errors}");
    let (code, _, errors) = fixture.run("echo cut | $DWCP send - east:incoming/dump");
    assert_eq!(code, 0, "{errors}");
    assert_eq!(fs::read(kept).unwrap(), b"good\n");
    assert_eq!(fs::read(fixture.east.incoming().join("dump")).unwrap(), b"cut\n");
}

#[test]
fn broken_streams_fail_and_leave_no_file() {
    let fixture = Fixture::new();
    fixture.data(200_000_000);
    let (code, _, errors) = fixture.run("echo x | $DWCP send - east:incoming/");
    assert_eq!(code, 2, "{errors}");
    assert!(errors.contains("standard input has no name"), "{errors}");
    let (code, _, errors) = fixture.run("$DWCP fetch east:incoming/missing -");
    assert_ne!(code, 0);
    assert!(errors.contains("missing"), "{errors}");

    // Ctrl-C stops both processes of a pipeline. The resulting EOF must not count as the end of the stream.
    let mut endless = fixture.shell("(cat data; exec sleep 100) | $DWCP send - east:incoming/endless");
    let endless = std::os::unix::process::CommandExt::process_group(&mut endless, 0).spawn().unwrap();
    fixture.west.until("data moves", || {
        (fixture.west.transfer()?["counts"]["bytes_done"].as_u64() > Some(8_000_000)).then_some(())
    });
    killpg(Pid::from_raw(endless.id() as i32), Signal::SIGINT).unwrap();
    assert!(!endless.output_in_time().status.success());
    fixture.west.until("it is cancelled", || {
        let state = fixture.west.transfer()?["state"].as_str()?.to_owned();
        ["cancelled", "failed"].contains(&state.as_str()).then_some(())
    });
    fixture.west.until("nothing is left", || fixture.arrived().is_empty().then_some(()));

    // The reader closes the pipe early.
    fs::copy(fixture.directory.path().join("data"), fixture.east.incoming().join("data")).unwrap();
    let (code, _, errors) = fixture.run("$DWCP fetch east:incoming/data - | head -c 1000 > /dev/null");
    assert_ne!(code, 0);
    assert!(errors.contains("closed its end"), "{errors}");
}

#[test]
fn a_dataplane_that_is_killed_ends_the_stream() {
    let fixture = Fixture::new();
    let mut command =
        fixture.shell("cat <(head -c 20000000 /dev/urandom) - | $DWCP send - east:incoming/dump");
    let mut command: Child = command.stdin(Stdio::piped()).spawn().unwrap();
    fixture.west.until("data moves", || {
        (fixture.west.transfer()?["counts"]["bytes_done"].as_u64() > Some(8_000_000)).then_some(())
    });
    process::kill(fixture.west.dataplane());
    fixture.west.until("it has failed", || (fixture.west.transfer()?["state"] == "failed").then_some(()));
    // The writer in the pipeline may still be waiting for input.
    drop(command.stdin.take());
    let mut errors = String::new();
    command.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
    assert_eq!(command.output_in_time().status.code(), Some(1), "{errors}");
    assert!(errors.contains("can be read only once"), "{errors}");
    fixture.west.until("nothing is left", || fixture.arrived().is_empty().then_some(()));
}

/// Follows the example in the client's documentation.
#[test]
fn the_client_crate_sends_from_a_reader_and_fetches_into_a_writer() {
    let fixture = Fixture::new();
    let data = fixture.data(9_000_000);
    let path = |text: &str| PathText::new(text).unwrap();
    let client = Client::new(Endpoint::Unix(fixture.west.socket()), Duration::from_secs(60));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let source = File::open(fixture.directory.path().join("data")).unwrap();
        let transfer = client.send_from(source, "east", path("incoming/sent")).await.unwrap();
        assert_eq!(transfer.counts.bytes_done, data.len() as u64);
        let back = File::create(fixture.directory.path().join("back")).unwrap();
        let (_, back) = client.fetch_into(back, "east", path("incoming/sent")).await.unwrap();
        assert_eq!(back.metadata().unwrap().len(), data.len() as u64);

        let failed = client.send_from(Broken, "east", path("incoming/broken")).await.unwrap_err();
        assert!(matches!(&failed, ClientError::Stream(error) if error.to_string() == "no tape"), "{failed}");
        let failed = client.fetch_into(std::io::sink(), "east", path("incoming/missing")).await.unwrap_err();
        assert!(matches!(failed, ClientError::Ended(_)), "{failed}");
    });
    assert!(fs::read(fixture.directory.path().join("back")).unwrap() == data);
    fixture.east.until("only what is whole is left", || (fixture.arrived().len() == 1).then_some(()));
}

struct Broken;

impl Read for Broken {
    fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
        Err(std::io::Error::other("no tape"))
    }
}
