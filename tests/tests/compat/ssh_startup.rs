//! `dwcp sync` starts its temporary nodes with a release at the other end of the remote shell, in both roles.
//!
//! The fixture holds the remote shell's arguments, and then the bytes that each end wrote to it during a push. Each test
//! plays one end with its own fingerprint in place of the recorded one, up to the handshake of the first lane.
//! A second fixture holds a push whose data stays inside the remote shell, on an attached lane.
use std::fs::{self, File};
use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_sys::identity::Identity;
use dwcp_testkit::{OutputInTime as _, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::compat::node::{ROOT, dwcp, exists, path, read, write, write_mock};
use crate::compat::outdated::FEATURES_OF_0_5;
use crate::compat::recording::{Recording, Side};
use crate::compat::releases::{Release, check_each_since};
use crate::compat::state::assert_contains;
use crate::compat::tls_peer::Lane;
use crate::compat::{current_binaries, transfer};

pub(crate) const FIXTURE: &str = "ssh-startup.txt";
pub(crate) const ATTACHED_FIXTURE: &str = "ssh-attached.txt";

#[test]
fn a_released_command_can_start_this_build_as_its_far_end() {
    check_each_since(OLDEST_PEER, |release| {
        let recorded = Startup::load(release, FIXTURE);
        let identity = Identity::generate().unwrap();
        let mut far = start_far_end(&recorded);
        let input = with_fingerprint(&only(&recorded.from_near, &[MESSAGE, HEARTBEAT]), &identity);
        far.0.stdin.as_mut().unwrap().write_all(&input).unwrap();

        let expected = messages(&recorded.from_far);
        let answers = wait_for_messages("from-far", expected.len());
        assert_eq!(answers[1..], expected[1..]);
        let prepared = &answers[0]["prepared"];
        for (field, value) in expected[0]["prepared"].as_object().unwrap() {
            match field.as_str() {
                // These differ from run to run.
                "fingerprint" | "socket" => assert!(prepared[field].is_string(), "{prepared}"),
                "port" => assert!(prepared[field].is_u64(), "{prepared}"),
                "attached" => assert_offer_covers(&prepared[field], value),
                // Only `dwcp vm` reads this. It needs the same version at both ends, and refuses any other by this number.
                "guest_protocol" => assert!(prepared[field].as_u64() >= value.as_u64(), "{prepared}"),
                _ => assert_eq!(prepared[field], *value, "{field}"),
            }
        }
        let mut lane = Lane::connect(&identity, &format!("127.0.0.1:{}", prepared["port"])).unwrap();
        let session = Recording::load(release, transfer::FIXTURE);
        lane.send(&session.sent_by(Side::Dialler)[0]);
        assert_eq!(lane.receive().unwrap()[6..9], session.sent_by(Side::Acceptor)[0][6..9], "the Welcome");
    });
}

#[test]
fn this_build_can_start_a_released_far_end() {
    check_each_since(OLDEST_PEER, |release| {
        let recorded = Startup::load(release, FIXTURE);
        let identity = Identity::generate().unwrap();
        let port = &messages(&recorded.from_far)[0]["prepared"]["port"];
        let listener = TcpListener::bind(format!("127.0.0.1:{port}")).unwrap();
        // The answer to `echo` would start the deadline for reaching the port, which a busy machine could miss.
        let mut answers = frames(&recorded.from_far);
        answers.retain(|frame| frame[0] < OPEN && !frame.ends_with(b"\"echo\""));
        write("from-far", with_fingerprint(&[GREETING, &answers.concat()].concat(), &identity));
        let shell = "echo \"$@\" > arguments; cat from-far; cat > from-near; exit";
        let _near = Process(push(&current_binaries(), shell).spawn().unwrap());

        // The command's first connection only checks that the port is open.
        let mut lane = until("the near node dials", || Lane::accept(&identity, &listener).ok());
        let session = Recording::load(release, transfer::FIXTURE);
        assert_eq!(lane.receive().unwrap()[6..9], session.sent_by(Side::Dialler)[0][6..9], "the Hello");
        assert_eq!(read("arguments"), recorded.arguments.as_bytes());
        let mut expected = messages(&recorded.from_near);
        // A second `echo` follows only the answer to the first.
        expected.dedup_by(|second, first| second == "echo" && first == "echo");
        let requests = wait_for_messages("from-near", expected.len());
        let fingerprint = &requests[1]["start"]["fingerprint"];
        assert_eq!(*fingerprint, lane.peer_fingerprint);
        expected[1]["start"]["fingerprint"] = fingerprint.clone();
        if let Some(offer) = expected[0]["prepare"].as_object_mut().unwrap().remove("attached") {
            assert_offer_covers(&requests[0]["prepare"]["attached"], &offer);
        }
        // The release ignores unknown fields, but fails on an unknown message.
        assert_eq!(requests.len(), expected.len(), "{requests:?}");
        for (request, expected) in requests.iter().zip(&expected) {
            assert_contains(request, expected, "request");
        }
    });
}

#[test]
fn a_released_command_can_push_to_this_build_on_an_attached_lane() {
    check_each_since(OLDEST_PEER, |release| {
        let recorded = Startup::load(release, ATTACHED_FIXTURE);
        let mut far = start_far_end(&recorded);
        let input = far.0.stdin.as_mut().unwrap();
        input.write_all(&only(&recorded.from_near, &[MESSAGE])).unwrap();
        wait_for_messages("from-far", 1);
        input.write_all(&only(&recorded.from_near, &[OPEN, DATA])[GREETING.len()..]).unwrap();
        until("the file arrives", || Path::new(&path("copy/file")).exists());
        assert_eq!(read("copy/file"), b"content");
    });
}

#[test]
fn an_outdated_command_is_told_to_upgrade() {
    check_each_since(OLDEST_PEER, |release| {
        let recorded = Startup::load(release, ATTACHED_FIXTURE);
        let mut far = start_far_end(&recorded);
        far.0.stdin.as_mut().unwrap().write_all(&outdated(&recorded.from_near)).unwrap();
        let answer = until("the far end answers", || {
            let written = read("from-far");
            (written.len() >= GREETING.len()).then(|| messages(&written).pop())?
        });
        assert_eq!(answer["failed"]["hint"], "upgrade dwcp on the host that runs this command", "{answer}");
    });
}

#[test]
fn an_outdated_far_end_is_refused_or_replaced_or_left_to_rsync() {
    check_each_since(OLDEST_PEER, |release| {
        write("outdated", outdated(&Startup::load(release, ATTACHED_FIXTURE).from_far));
        let far_end = format!("#!/bin/sh\ncat {ROOT}/outdated; cat > /dev/null\n");
        write_mock("dwcp", &far_end);
        let run = |options: &[&str]| {
            let mut command = push(&current_binaries(), "shift; exec sh -c \"$*\"");
            command.args(options).env("HOME", ROOT).env("PATH", format!("{ROOT}/mocks:/usr/bin:/bin"));
            let output = command.output_in_time();
            (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        let (code, errors) = run(&[]);
        assert!(code != Some(0) && errors.contains("upgrade dwcp on 127.0.0.1"), "{errors}");
        assert!(!exists("copy") && !exists(".cache/dwcp/dwcp-remote"));

        write_mock("rsync", "#!/bin/sh\ntouch rsync-has-run\n");
        let (code, errors) = run(&["--rsync-fallback"]);
        assert!(code == Some(0) && exists("rsync-has-run"), "{errors}");

        // A client has installed the outdated program with `--install-remote`.
        fs::create_dir_all(path(".cache/dwcp")).unwrap();
        fs::copy(path("mocks/dwcp"), path(".cache/dwcp/dwcp-remote")).unwrap();
        for is_replaced in [true, false] {
            let (code, errors) = run(&[]);
            assert!(code == Some(0) && errors.contains("installed") == is_replaced, "{errors}");
            assert_eq!(read("copy/file"), b"content");
        }
    });
}

/// One end's messages, with the feature bits of release 0.5.0 in its offer.
fn outdated(output: &[u8]) -> Vec<u8> {
    let mut bytes = GREETING.to_vec();
    for mut message in messages(output) {
        for offer in ["/prepare/attached/features", "/prepared/attached/features"] {
            if let Some(features) = message.pointer_mut(offer) {
                *features = FEATURES_OF_0_5.into();
            }
        }
        let text = message.to_string();
        bytes.extend(
            [MESSAGE, 0, 0, 0, 0].into_iter().chain((text.len() as u32).to_le_bytes()).chain(text.bytes()),
        );
    }
    bytes
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    record_push(binaries, &[]).save(release, FIXTURE);
}

pub(crate) fn record_attached(release: &Release, binaries: &Path) {
    record_push(binaries, &[("DWCP_SYNC_PORTS", "none")]).save(release, ATTACHED_FIXTURE);
}

fn record_push(binaries: &Path, variables: &[(&str, &str)]) -> Recording {
    let shell = "echo \"$@\" > arguments; shift; tee from-near | \"$@\" | tee from-far";
    let mut command = push(binaries, shell);
    command.envs(variables.iter().copied());
    let status = command.env("PATH", format!("{}:/usr/bin:/bin", binaries.display())).status().unwrap();
    assert!(status.success() && read("copy/file") == b"content");
    let mut recording = Recording::default();
    recording.push(Side::Dialler, read("arguments"));
    recording.push(Side::Dialler, read("from-near"));
    recording.push(Side::Acceptor, read("from-far"));
    recording
}

/// Starts this build with the recorded arguments. Its output goes to the file `from-far`.
fn start_far_end(recorded: &Startup) -> Process {
    let mut command = dwcp(&current_binaries());
    // The remote shell takes the host and the program, and passes the other arguments on.
    command.args(recorded.arguments.split_whitespace().skip(2)).current_dir(ROOT).env("TMPDIR", ROOT);
    let mut far = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    // The far end needs a pipe as its output. The thread ends with that process.
    let mut output = far.0.stdout.take().unwrap();
    let mut file = File::create(path("from-far")).unwrap();
    std::thread::spawn(move || std::io::copy(&mut output, &mut file));
    far
}

/// Asserts that an offer of attached lanes includes the release's. Only the instance differs from run to run.
fn assert_offer_covers(offer: &Value, released: &Value) {
    assert_eq!(offer["versions"][0], released["versions"][0], "the oldest version");
    let features = released["features"].as_u64().unwrap();
    assert_eq!(offer["features"].as_u64().unwrap() & features, features);
    assert_eq!(offer["chunk_length_max"], released["chunk_length_max"]);
    assert!(offer["instance"].is_u64(), "{offer}");
}

/// `dwcp sync` in [`ROOT`], with `script` as its remote shell.
pub(crate) fn sync_through(binaries: &Path, script: &str) -> Command {
    write("remote-shell", script);
    let mut command = dwcp(binaries);
    command.args(["sync", "-e", "sh remote-shell"]).current_dir(ROOT).env("TMPDIR", ROOT);
    command
}

fn push(binaries: &Path, script: &str) -> Command {
    write("tree/file", "content");
    let mut command = sync_through(binaries, script);
    command.args(["-a", "tree/", "127.0.0.1:copy/"]).stdout(Stdio::null());
    command
}

struct Startup {
    arguments: String,
    from_near: Vec<u8>,
    from_far: Vec<u8>,
}

impl Startup {
    fn load(release: &Release, fixture: &str) -> Self {
        let mut messages = Recording::load(release, fixture).messages.into_iter();
        let mut next = || messages.next().unwrap().bytes;
        Self { arguments: String::from_utf8(next()).unwrap(), from_near: next(), from_far: next() }
    }
}

/// A process that is asked to stop its temporary nodes when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).unwrap_or_default();
        drop(self.0.wait());
    }
}

/// Waits until one end has written at least `count` messages to `file`.
fn wait_for_messages(file: &str, count: usize) -> Vec<Value> {
    until(&format!("{file} has {count} messages"), || {
        let written = fs::read(path(file)).ok().filter(|bytes| bytes.len() >= GREETING.len())?;
        let messages = messages(&written);
        assert!(messages.iter().all(|message| message["failed"].is_null()), "{messages:?}");
        (messages.len() >= count).then_some(messages)
    })
}

/// The JSON messages in one end's output, without its heartbeats and lanes.
fn messages(output: &[u8]) -> Vec<Value> {
    let mut frames = frames(output);
    frames.retain(|frame| ![HEARTBEAT, OPEN, DATA, CLOSE].contains(&frame[0]));
    let parse = |frame: &&[u8]| {
        assert_eq!(frame[0], MESSAGE, "the kind of the frame");
        serde_json::from_slice(&frame[HEADER_BYTES..]).unwrap()
    };
    frames.iter().map(parse).collect()
}

/// One end's output with only the frames of these kinds.
fn only(output: &[u8], kinds: &[u8]) -> Vec<u8> {
    let mut frames = frames(output);
    frames.retain(|frame| kinds.contains(&frame[0]));
    [GREETING, &frames.concat()].concat()
}

/// The complete frames in one end's output.
fn frames(output: &[u8]) -> Vec<&[u8]> {
    let mut rest = output.strip_prefix(GREETING).expect("the output starts with the release's greeting");
    let mut frames = Vec::new();
    while let Some(length) = rest.get(5..HEADER_BYTES) {
        let length = u32::from_le_bytes(length.try_into().unwrap()) as usize;
        let Some((frame, after)) = rest.split_at_checked(HEADER_BYTES + length) else { break };
        frames.push(frame);
        rest = after;
    }
    frames
}

/// Replaces the only fingerprint in one end's output. All fingerprints have the same length.
fn with_fingerprint(output: &[u8], identity: &Identity) -> Vec<u8> {
    let fingerprint = identity.fingerprint().to_string();
    let start = output.windows(7).position(|window| window == b"sha256:").unwrap();
    [&output[..start], fingerprint.as_bytes(), &output[start + fingerprint.len()..]].concat()
}

// The link of the release. A frame's header has a kind, a 32-bit connection and a 32-bit length.
const GREETING: &[u8] = b"\0dwcp-temporary-node\0\x01";
const HEADER_BYTES: usize = 9;
const MESSAGE: u8 = 0;
const HEARTBEAT: u8 = 1;
const OPEN: u8 = 2;
const DATA: u8 = 3;
const CLOSE: u8 = 4;
