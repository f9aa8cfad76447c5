//! Transfers, tunnels and orders follow a change of their peer's address.
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use crate::pair::data::{assert_same, tree};
use crate::pair::node::{CLEAR, Node, TIMEOUT, pair};
use crate::pair::swarms::member::{Declaration, SOURCE, members, receiver};
use crate::pair::tunnels::{Fixture, echo};

/// The connector's limit on concurrent dials to one peer.
const DIAL_SLOTS: usize = 16;

#[test]
fn a_transfer_uses_a_corrected_address_in_its_first_attempt() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let mut silent = SilentAddress::new(&mut sender);
    sender.know(&[receiver.named("peer", &silent.address)]);
    let source = directory.path().join("tree");
    // The engine requests no more lanes than the job's size can keep busy.
    tree(&source, &[40_000_000]);
    sender.send(1, &[&source], "data/");
    silent.wait_for_dials(&mut sender, DIAL_SLOTS);

    sender.know(&[receiver.named("peer", receiver.address())]);
    let end = sender.end_of(1);
    end.assert_done();
    assert_eq!(end.attempt, 1);
    assert_same(&source, &receiver.export().join("tree"));
    silent.assert_dials_closed();
}

#[test]
fn an_order_uses_a_corrected_address() {
    let (_directory, [a, mut b]) = members(CLEAR);
    let mut silent = SilentAddress::new(&mut b.node);
    let correct = std::mem::replace(&mut b.peers[0].2, silent.address.clone());
    b.configure();
    let source = a.node.export().join("tree");
    tree(&source, &[1_000_000]);
    a.declare(Declaration { participants: &["b"], ..SOURCE });
    b.declare(receiver(&["a"]));
    silent.wait_for_dials(&mut b.node, DIAL_SLOTS);

    b.peers[0].2 = correct;
    b.configure();
    b.complete(1);
    assert_same(&source, &b.node.export().join("in/tree"));
    silent.assert_dials_closed();
}

#[test]
fn a_tunnelled_connection_survives_a_wrong_address_and_its_correction() {
    let mut fixture = Fixture::new(CLEAR, &echo(), true);
    let mut client = fixture.connect();
    assert_echoes(&mut client);

    // The first address still works, so the node dials the silent one only if it has closed its lanes.
    let mut silent = SilentAddress::new(&mut fixture.near);
    fixture.near.know(&[fixture.far.named("peer", &silent.address)]);
    silent.wait_for_dials(&mut fixture.near, 2);

    fixture.near.know(&[fixture.far.named("peer", fixture.far.address())]);
    assert_echoes(&mut client);
    silent.assert_dials_closed();
}

fn assert_echoes(client: &mut TcpStream) {
    client.write_all(b"hello").unwrap();
    let mut reply = [0; 5];
    client.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"hello");
}

/// An address that accepts connections and never answers.
struct SilentAddress {
    address: String,
    listener: TcpListener,
    dials: Vec<TcpStream>,
}

impl SilentAddress {
    /// Also changes the next configuration of `dialler`, so that its dials fill all slots and outlast the test.
    fn new(dialler: &mut Node) -> Self {
        dialler.transport.connect_timeout_ms = 600_000;
        dialler.transport.initial_streams = 2 * DIAL_SLOTS as u16;
        dialler.transport.max_streams = 2 * DIAL_SLOTS as u16;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self { address: listener.local_addr().unwrap().to_string(), listener, dials: Vec::new() }
    }

    fn wait_for_dials(&mut self, dialler: &mut Node, count: usize) {
        dialler.until("the silent address is dialled", |_| {
            self.accept();
            self.dials.len() >= count
        });
    }

    fn accept(&mut self) {
        self.dials.extend(self.listener.incoming().map_while(Result::ok));
    }

    fn assert_dials_closed(mut self) {
        self.accept();
        for mut dial in self.dials {
            dial.set_read_timeout(Some(TIMEOUT)).unwrap();
            io::copy(&mut dial, &mut io::sink()).expect("the node closes its dial to the old address");
        }
    }
}
