//! Storage that stops responding holds up only the transfers that use it. The tests freeze an ext4 image or stop a FUSE
//! server (bindfs), which stands for an NFS server in failover.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::{Outcome, TunnelState};
use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::{EXT4_NEEDS, FUSE_NEEDS, Mount};
use dwcp_testkit::{Need, address, require};
use tempfile::TempDir;

use crate::pair::data::{assert_same, tree};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, Shape, TIMEOUT, pair, whole};
use crate::pair::swarms::member::{Declaration, SOURCE, members, receiver};
use crate::pair::tunnels::echo;

const EPOLL: Shape = Shape { backend: 2, ..CLEAR };
/// A size that exceeds a worker's buffers and socket buffers combined.
const LARGE_BYTES: usize = 64 << 20;

/// Two nodes with a tunnelled connection. Transfers are slow until [`Fixture::set_rate`] lifts the limit.
struct Fixture {
    near: Node,
    far: Node,
    tunnel: TcpStream,
    directory: TempDir,
}

impl Fixture {
    fn new(shape: Shape, needs: &[Need]) -> Option<Self> {
        if !require(needs) {
            return None;
        }
        let (directory, mut near, mut far) = pair(shape);
        let (entrance, target) = (address(), echo());
        let (host, port) = target.rsplit_once(':').unwrap();
        far.allow = vec![(host.to_owned(), port.parse().unwrap())];
        near.tunnels = vec![(entrance.clone(), target.clone())];
        far.know(&[near.named("peer", "")]);
        near.know(&[far.named("peer", far.address())]);
        near.receive("the listener", |observed| {
            matches!(observed, ObservedEvent::Tunnel { state: TunnelState::Listening, .. })
        });
        let tunnel = TcpStream::connect(entrance).unwrap();
        tunnel.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut fixture = Self { near, far, tunnel, directory };
        fixture.assert_tunnel_works();
        fixture.set_rate(2_000_000);
        Some(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Limits what the near node sends, in bytes per second; 0 = no limit.
    fn set_rate(&mut self, bytes_per_s: u64) {
        self.near.transport.pacing_bytes_per_s = bytes_per_s;
        self.near.know(&[self.far.named("peer", self.far.address())]);
    }

    fn assert_tunnel_works(&mut self) {
        let mut echoed = [0; 4];
        self.tunnel.write_all(b"ping").unwrap();
        self.tunnel.read_exact(&mut echoed).unwrap();
        assert_eq!(&echoed, b"ping");
    }

    /// Asserts that the workers still run, and that the tunnel and another transfer between the same nodes work.
    fn assert_unaffected(&mut self) {
        self.near.refresh_stats();
        self.far.refresh_stats();
        self.assert_tunnel_works();
        let source = self.path("other");
        tree(&source, &[10, 70_000, 12_000_000]);
        self.near.send(9, &[&source], "data/");
        self.near.end_of(9).assert_done();
        assert_same(&source, &self.far.export().join("other"));
    }

    /// Asserts that a job succeeds in its first attempt, and that no stall is reported any more.
    fn assert_recovers(&mut self, job: u64) {
        let end = self.near.end_of(job);
        end.assert_done();
        assert_eq!(end.attempt, 1);
        for node in [&mut self.near, &mut self.far] {
            node.until("the stall is over", |node| stalled(node).is_empty());
        }
        self.assert_tunnel_works();
    }
}

fn stalled(node: &mut Node) -> Vec<String> {
    whole(|| node.control().link.node.stalls()).lines().map(|line| line.name.to_owned()).collect()
}

fn await_stall(node: &mut Node, location: &str) {
    node.until("the stall is reported", |node| stalled(node).iter().any(|stalled| stalled == location));
}

fn stall_the_destination(shape: Shape, needs: &[Need], mount: fn(&Path, PathBuf) -> Mount) {
    let Some(mut fixture) = Fixture::new(shape, needs) else { return };
    let mount = mount(&fixture.path("backing"), fixture.far.export().join("mount"));
    let (source, small) = (fixture.path("large"), fixture.path("small"));
    fs::write(&source, random_bytes(LARGE_BYTES, 1)).unwrap();
    tree(&small, &[100_000; 40]);
    fixture.near.send(1, &[&source], "data/mount/");
    fixture.near.progress_of(1);
    mount.freeze();
    fixture.set_rate(0);
    await_stall(&mut fixture.far, "export data");
    fixture.near.send(2, &[&small], "data/mount/");
    fixture.assert_unaffected();
    assert_eq!(stalled(&mut fixture.far), ["export data"]);
    mount.thaw();
    fixture.assert_recovers(1);
    fixture.assert_recovers(2);
    assert!(fs::read(&source).unwrap() == fs::read(mount.path.join("large")).unwrap());
    assert_same(&small, &mount.path.join("small"));
}

#[test]
fn a_frozen_destination_holds_up_only_its_transfers_with_io_uring() {
    stall_the_destination(CLEAR, EXT4_NEEDS, Mount::ext4);
}

#[test]
fn a_frozen_destination_holds_up_only_its_transfers_with_epoll() {
    stall_the_destination(EPOLL, EXT4_NEEDS, Mount::ext4);
}

#[test]
fn a_destination_whose_server_hangs_holds_up_only_its_transfers() {
    stall_the_destination(Shape { workers: 2, encrypt: true, ..CLEAR }, FUSE_NEEDS, Mount::fuse);
}

fn stall_the_source(shape: Shape) {
    let Some(mut fixture) = Fixture::new(shape, FUSE_NEEDS) else { return };
    let mount = Mount::fuse(&fixture.path("backing"), fixture.path("mount"));
    let content = random_bytes(LARGE_BYTES, 1);
    fs::write(fixture.path("backing/large"), &content).unwrap();
    let source = mount.path.join("large");
    fixture.near.send(1, &[&source], "data/");
    fixture.near.progress_of(1);
    mount.freeze();
    fixture.set_rate(0);
    await_stall(&mut fixture.near, source.to_str().unwrap());
    fixture.assert_unaffected();
    mount.thaw();
    fixture.assert_recovers(1);
    assert!(fs::read(fixture.far.export().join("large")).unwrap() == content);
}

#[test]
fn a_source_whose_server_hangs_holds_up_only_its_transfer_with_io_uring() {
    stall_the_source(CLEAR);
}

#[test]
fn a_source_whose_server_hangs_holds_up_only_its_transfer_with_epoll() {
    stall_the_source(EPOLL);
}

#[test]
fn a_fetch_from_an_export_that_cannot_be_opened_holds_up_nothing_else() {
    let Some(mut fixture) = Fixture::new(CLEAR, FUSE_NEEDS) else { return };
    fixture.near.transport.connect_timeout_ms = 600_000;
    fixture.set_rate(0);
    fixture.far.transport.connect_timeout_ms = 600_000;
    fixture.far.know(&[fixture.near.named("peer", "")]);
    let mount = Mount::fuse(&fixture.path("backing"), fixture.far.export());
    fs::write(fixture.path("backing/file"), b"content").unwrap();
    mount.freeze();
    let (file, program) = (fixture.path("file"), fixture.path("unused"));
    fixture.near.fetch(1, &["data/file"], &file);
    // The thread of a stream opens the file itself, not only the export's directory.
    fixture.near.tree = TreeOptions::STREAM;
    fixture.near.fetch(2, &["data/missing"], &program);
    await_stall(&mut fixture.far, "export data");
    fixture.far.refresh_stats();
    fixture.assert_tunnel_works();
    mount.thaw();
    fixture.assert_recovers(1);
    assert_eq!(fs::read(file).unwrap(), b"content");
    assert_eq!(fixture.near.end_of(2).outcome, Outcome::Failed);
}

#[test]
fn a_stalled_destination_holds_up_only_its_own_order() {
    if !require(EXT4_NEEDS) {
        return;
    }
    let (directory, [a, mut b]) = members(CLEAR);
    let mount = Mount::ext4(&directory.path().join("image"), b.node.export().join("frozen"));
    let source = a.node.export().join("tree");
    tree(&source, &[4 << 20]);
    a.declare(Declaration { participants: &["b"], ..SOURCE });
    a.lease(1, 500_000);
    b.declare(Declaration { path: "frozen/", ..receiver(&["a"]) });
    b.status(1, "the first piece", |status| status.pieces_held > 0);
    mount.freeze();
    a.lease(1, 0);
    a.declare(Declaration { order: 2, participants: &["b"], ..SOURCE });
    b.declare(Declaration { order: 2, ..receiver(&["a"]) });
    b.complete(2);
    b.status(1, "the stalled order is still reported", |status| status.pieces_held < status.pieces);
    mount.thaw();
    b.complete(1);
    assert_same(&source, &mount.path.join("tree"));
}
