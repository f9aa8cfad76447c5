//! Bulk connections between real dataplanes are striped, whichever side sends.
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use dwcp_abi::ipc::PathClassification;
use dwcp_testkit::data::random_bytes;

use super::{Fixture, serve};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Shape, TIMEOUT};

/// Not a multiple of the frame size, so that misplaced frames are noticed.
const BLOCK_BYTES: usize = 1_000_003;

/// Writes the block repeatedly until `is_done`, and returns how often.
fn write_blocks(mut stream: TcpStream, block: &[u8], is_done: &AtomicBool) -> usize {
    let mut count = 0;
    while !is_done.load(Ordering::Relaxed) {
        stream.write_all(block).unwrap();
        count += 1;
    }
    stream.shutdown(Shutdown::Write).unwrap();
    count
}

/// Checks the blocks until the stream ends, and returns their number.
fn read_blocks(mut stream: TcpStream, block: &[u8]) -> usize {
    let (mut count, mut buffer) = (0, vec![0; block.len()]);
    while stream.peek(&mut [0]).unwrap() > 0 {
        stream.read_exact(&mut buffer).unwrap();
        assert!(buffer == block, "block {count} differs");
        count += 1;
    }
    count
}

/// The far node has no address for the near one, so for a download it must ask the near node to dial.
#[test]
fn uploads_and_downloads_get_stripe_lanes_and_survive_their_loss() {
    for is_upload in [true, false] {
        let (accepted, streams) = mpsc::channel();
        let target = serve(move |stream| accepted.send(stream).unwrap());
        let mut fixture = Fixture::new(Shape { encrypt: true, ..CLEAR }, &target, true);
        for node in [&mut fixture.near, &mut fixture.far] {
            // Loopback counts as a long path, and the limit saves CPU time.
            node.transport.links = PathClassification::Internet;
            (node.transport.min_streams, node.transport.max_streams) = (4, 4);
            node.transport.pacing_bytes_per_s = 20_000_000;
        }
        fixture.far.know(&[fixture.near.named("peer", "")]);
        let dial = fixture.proxy.address.clone();
        let named = fixture.far.named("peer", &dial);
        fixture.near.know(&[named]);
        let (client, server) = (fixture.connect(), streams.recv_timeout(TIMEOUT).unwrap());
        let (writer, reader) = if is_upload { (client, server) } else { (server, client) };
        reader.set_read_timeout(Some(TIMEOUT)).unwrap();
        let shared = Arc::new((random_bytes(BLOCK_BYTES, 5), AtomicBool::new(false)));
        let (of_writer, of_reader) = (Arc::clone(&shared), Arc::clone(&shared));
        let written = thread::spawn(move || write_blocks(writer, &of_writer.0, &of_writer.1));
        let read = thread::spawn(move || read_blocks(reader, &of_reader.0));
        let is_striped =
            |observed: &ObservedEvent| matches!(observed, ObservedEvent::TunnelPeer { lanes: 4.., .. });
        fixture.near.receive("stripe lanes", is_striped);
        let dialled = fixture.proxy.connections();
        fixture.proxy.cut(2);
        // A stripe lane that has received nothing yet does not count as lost, so the proxy counts the replacements.
        let proxy = &fixture.proxy;
        fixture.near.receive("new stripe lanes", |observed| {
            let has_lost = matches!(observed, ObservedEvent::TunnelPeer { lanes_lost: 1.., .. });
            has_lost && is_striped(observed) && proxy.connections() >= dialled + 2
        });
        shared.1.store(true, Ordering::Relaxed);
        assert_eq!(read.join().unwrap(), written.join().unwrap());
    }
}
