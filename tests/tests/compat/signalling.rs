//! This build arranges relayed connections with a release, as the relay, as the caller and as the target.
//!
//! The fixture is the signalling connection of `b` to the relay `a` in [`relay_state`], with the binds of `b`. First `b`
//! calls `c`, and then `c` calls `b`. Each test starts one member with this build, and plays the others.
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use dwcp_abi::wire::hello::OLDEST_PEER;
use dwcp_testkit::{TIMEOUT, until};

use crate::compat::node::{Node, RELAY, write};
use crate::compat::recording::{Recording, Side};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::swarm::identity_of;
use crate::compat::tls_peer::Lane;
use crate::compat::{current_binaries, relay_state};

pub(crate) const FIXTURE: &str = "signalling.txt";

#[test]
fn this_build_relays_between_released_members() {
    check_each_image_since(OLDEST_PEER, |release| {
        let recorded = Signals::load(release);
        relay_state::restore(release);
        let _relay = Node::start('a', &current_binaries());
        let [mut caller, mut target] = ['b', 'c'].map(|name| {
            let (mut lane, welcome) = connect(name, &recorded.hello);
            assert_eq!(welcome[6..9], recorded.welcome[6..9], "the Welcome");
            assert_ne!(welcome[WELCOME_SIGNALLING_BYTE] & SIGNALLING_BIT, 0);
            // The echo shows that the relay has registered the connection.
            lane.send(KEEPALIVE);
            assert_eq!(lane.receive().unwrap(), KEEPALIVE);
            lane
        });
        let bind = || {
            let mut leg = TcpStream::connect(PEER_PORT_OF_A).unwrap();
            leg.set_read_timeout(Some(TIMEOUT)).unwrap();
            leg.write_all(&recorded.caller_bind).unwrap();
            leg
        };

        caller.send(&recorded.request);
        assert_eq!(target.receive().unwrap(), with_ticket_of(&recorded.dial, &recorded.request));
        let target_leg = bind();
        assert_eq!(caller.receive().unwrap(), recorded.ready);
        let caller_leg = bind();
        for (mut from, mut to) in [(&caller_leg, &target_leg), (&target_leg, &caller_leg)] {
            from.write_all(b"data").unwrap();
            let mut received = [0; 4];
            to.read_exact(&mut received).unwrap();
            assert_eq!(&received, b"data");
        }
    });
}

#[test]
fn this_build_calls_and_is_called_through_a_released_relay() {
    check_each_image_since(OLDEST_PEER, |release| {
        let recorded = Signals::load(release);
        relay_state::restore(release);
        let listener = TcpListener::bind(PEER_PORT_OF_A).unwrap();
        let member = Node::start('b', &current_binaries());
        let (mut lane, hello) = accept(&listener);
        assert_eq!(hello[6..9], recorded.hello[6..9], "the Hello");
        lane.send(&recorded.welcome);

        lane.send(&recorded.dial);
        assert_eq!(until("the target binds", || poll_bind(&listener)), recorded.target_bind);

        call(&member, 'c');
        // The member has one request for each lane, and may bind them in any order.
        let mut expected = Vec::new();
        let bind = until("the caller binds", || {
            while let Some(signal) = lane.poll() {
                if signal[TAG] == KEEPALIVE[TAG] {
                    lane.send(&signal);
                    continue;
                }
                assert_eq!(signal, with_ticket_of(&recorded.request, &signal));
                lane.send(&with_ticket_of(&recorded.ready, &signal));
                expected.push(with_ticket_of(&recorded.caller_bind, &signal));
            }
            poll_bind(&listener)
        });
        assert!(expected.contains(&bind), "{bind:02x?}");
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    relay_state::restore(release);
    let [a, b, c] = ['a', 'b', 'c'].map(|name| Node::start(name, binaries));
    b.run(&format!("peers add a {RELAY} {}", a.identity()));
    // The restart ends the signalling connection to the previous address.
    drop(b);
    let listener = TcpListener::bind(RELAY).unwrap();
    let b = Node::start('b', binaries);
    let (mut to_member, hello) = accept(&listener);
    let (mut to_relay, welcome) = connect('b', &hello);
    to_member.send(&welcome);
    let mut recording = Recording::default();
    recording.push(Side::Dialler, hello);
    recording.push(Side::Acceptor, welcome);

    // Only one signal of each kind is passed on, so each bind answers the signal before it.
    call(&b, 'c');
    recording.push(Side::Dialler, pass_on(&mut to_member, &mut to_relay, REQUEST));
    recording.push(Side::Acceptor, pass_on(&mut to_relay, &mut to_member, READY));
    recording.push(Side::Dialler, until("the caller binds", || poll_bind(&listener)));
    call(&c, 'b');
    recording.push(Side::Acceptor, pass_on(&mut to_relay, &mut to_member, DIAL));
    recording.push(Side::Dialler, until("the target binds", || poll_bind(&listener)));
    recording.save(release, FIXTURE);
}

struct Signals {
    hello: Vec<u8>,
    welcome: Vec<u8>,
    request: Vec<u8>,
    ready: Vec<u8>,
    caller_bind: Vec<u8>,
    dial: Vec<u8>,
    target_bind: Vec<u8>,
}

impl Signals {
    fn load(release: &Release) -> Self {
        let mut messages = Recording::load(release, FIXTURE).messages.into_iter();
        let mut next = || messages.next().unwrap().bytes;
        Self {
            hello: next(),
            welcome: next(),
            request: next(),
            ready: next(),
            caller_bind: next(),
            dial: next(),
            target_bind: next(),
        }
    }
}

/// Makes `caller` request lanes to the member `target`.
fn call(caller: &Node, target: char) {
    write("file", "content");
    caller.run(&format!("send --detach file {target}:shared/"));
}

/// Dials the relay as the member `name`, and returns the connection and the relay's answer to `hello`.
fn connect(name: char, hello: &[u8]) -> (Lane, Vec<u8>) {
    let mut lane = Lane::connect(&identity_of(name), PEER_PORT_OF_A).unwrap().with_signals();
    lane.send(hello);
    let welcome = lane.receive().unwrap();
    (lane, welcome)
}

/// Accepts a signalling connection as the relay, and returns it with its `Hello`. Other lanes are closed.
fn accept(listener: &TcpListener) -> (Lane, Vec<u8>) {
    until("the member opens its signalling connection", || {
        let mut lane = Lane::accept(&identity_of('a'), listener).ok()?.with_signals();
        let hello = lane.receive().ok()?;
        (hello[HELLO_SIGNALLING_BYTE] & SIGNALLING_BIT != 0).then_some((lane, hello))
    })
}

/// The first bytes of the next connection, unless it starts with TLS.
fn poll_bind(listener: &TcpListener) -> Option<Vec<u8>> {
    let (mut socket, _) = listener.accept().ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut bind = vec![0; 4 + TICKET_BYTES];
    socket.read_exact(&mut bind).ok()?;
    (bind[0] != TLS_HANDSHAKE).then_some(bind)
}

/// Passes on and returns the next signal with this tag, and drops those before it.
fn pass_on(from: &mut Lane, to: &mut Lane, tag: u8) -> Vec<u8> {
    let signal = until(&format!("signal {tag} arrives"), || from.poll().filter(|signal| signal[TAG] == tag));
    to.send(&signal);
    signal
}

/// Signals and binds end with their ticket.
fn with_ticket_of(message: &[u8], other: &[u8]) -> Vec<u8> {
    [&message[..message.len() - TICKET_BYTES], &other[other.len() - TICKET_BYTES..]].concat()
}

const PEER_PORT_OF_A: &str = "127.0.0.1:9000";
/// The content type of a TLS connection's first record (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;
// The positions and values below are those of the release. They must not follow `dwcp-abi`.
const HELLO_SIGNALLING_BYTE: usize = 17;
const WELCOME_SIGNALLING_BYTE: usize = 15;
const SIGNALLING_BIT: u8 = 1 << 4;
/// The position of a signal's tag, which follows the 16-bit length.
const TAG: usize = 2;
const TICKET_BYTES: usize = 16;
const KEEPALIVE: &[u8] = &[2, 0, 1, 0];
const REQUEST: u8 = 3;
const DIAL: u8 = 4;
const READY: u8 = 5;
