//! Nodes that all know each other, with the test acting as control on their swarm sockets.
use std::collections::HashMap;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::IPC_VERSION;
use dwcp_abi::ipc::swarm::{
    Command, Lease, LocalPath, PartDeclaration, PartReport, PartState, Report, Role, SOCKET, Totals, Versions,
};
use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_outcome::{list, released};
use dwcp_sys::ipc::{receive_message, send_message};
use dwcp_testkit::address;
use tempfile::TempDir;

use crate::pair::node::{Named, Node, Shape, TIMEOUT, connect};

const NAMES: [&str; 3] = ["a", "b", "c"];

pub(crate) struct Member {
    pub(crate) node: Node,
    socket: UnixStream,
    /// The name, fingerprint and address of each peer.
    pub(crate) peers: Vec<(&'static str, [u8; 32], String)>,
    statuses: HashMap<u8, Status>,
    pub(crate) totals: Totals,
    /// The members that any part has reported as banned.
    pub(crate) banned: Vec<String>,
    /// The encoded results of the current query, and its end.
    results: Vec<Vec<u8>>,
    done: Option<(ErrorCode, String)>,
}

pub(crate) type Status = PartReport<'static>;

/// What differs between the parts of the tests. Paths are below the node's export.
#[derive(Clone, Copy)]
pub(crate) struct Declaration<'a> {
    pub(crate) order: u8,
    pub(crate) attempt: u32,
    pub(crate) role: Role,
    pub(crate) path: &'a str,
    /// `None` = the manifest is signed by `a`.
    pub(crate) root: Option<[u8; 32]>,
    pub(crate) participants: &'a [&'a str],
    pub(crate) is_stored: bool,
    pub(crate) is_paused: bool,
    pub(crate) forwards: bool,
    pub(crate) weight: u8,
}

/// The part of `a`, which sends `tree` to `b` and `c`.
pub(crate) const SOURCE: Declaration<'static> = Declaration {
    order: 1,
    attempt: 0,
    role: Role::Source,
    path: "tree",
    root: None,
    participants: &["b", "c"],
    is_stored: false,
    is_paused: false,
    forwards: true,
    weight: 1,
};

pub(crate) const fn receiver<'a>(participants: &'a [&'a str]) -> Declaration<'a> {
    Declaration { role: Role::Receiver, path: "in/", participants, ..SOURCE }
}

/// Starts the nodes `a`, `b` and `c`, or the first `N` of them.
pub(crate) fn members<const N: usize>(shape: Shape) -> (TempDir, [Member; N]) {
    let directory = TempDir::new().unwrap();
    let nodes: [Node; N] =
        std::array::from_fn(|index| Node::start(&directory.path().join(NAMES[index]), shape, &address()));
    let all: Vec<_> = nodes
        .iter()
        .zip(NAMES)
        .map(|(node, name)| (name, node.attached().fingerprint, node.address().to_owned()))
        .collect();
    let members = nodes.map(|node| {
        let peers = all.iter().filter(|peer| peer.2 != node.address()).cloned().collect();
        let (socket, statuses, totals, banned, results) =
            (open(&node), HashMap::new(), Totals::default(), Vec::new(), Vec::new());
        let mut member = Member { node, socket, peers, statuses, totals, banned, results, done: None };
        member.configure();
        member
    });
    (directory, members)
}

fn open(node: &Node) -> UnixStream {
    let socket = connect(&node.root.join("run").join(SOCKET));
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    send_message(&socket, &Command::Version(IPC_VERSION)).unwrap();
    socket
}

impl Member {
    /// Applies the node's settings and its peers.
    pub(crate) fn configure(&mut self) {
        let named = self.peers.iter().map(|(name, fingerprint, address)| Named {
            name,
            fingerprint: *fingerprint,
            address,
        });
        self.node.know(&named.collect::<Vec<_>>());
    }

    /// Acts as a new control process.
    pub(crate) fn reconnect(&mut self) {
        self.socket = open(&self.node);
        self.statuses.clear();
    }

    /// Closes the swarm socket, as a control that crashes does.
    pub(crate) fn disconnect(&mut self) {
        self.socket.shutdown(std::net::Shutdown::Both).unwrap();
    }

    pub(crate) fn restart(&mut self) {
        self.node.restart();
        self.configure();
        self.reconnect();
    }

    pub(crate) fn send(&self, command: &Command<'_>) {
        send_message(&self.socket, command).unwrap();
    }

    pub(crate) fn declare(&self, declaration: Declaration<'_>) {
        let Declaration {
            order,
            attempt,
            role,
            path,
            root,
            participants,
            is_stored,
            is_paused,
            forwards,
            weight,
        } = declaration;
        let source = self
            .peers
            .iter()
            .find(|peer| peer.0 == "a")
            .map_or(self.node.attached().fingerprint, |peer| peer.1);
        let prefixed = |name: &&str| [&(name.len() as u16).to_le_bytes(), name.as_bytes()].concat();
        let export = self.node.export();
        self.send(&Command::Declare(PartDeclaration {
            order: [order; 16],
            attempt,
            role,
            path: local_path(&export, path),
            remote_path: if role == Role::Source { b"data/in/" } else { b"" },
            options: TreeOptions::NONE,
            filters: b"",
            source: if root.is_some() { b"" } else { b"a" },
            trust_anchor: root.unwrap_or(source),
            participants: dwcp_abi::ipc::LongBytes(
                &participants.iter().flat_map(prefixed).collect::<Vec<u8>>(),
            ),
            rank: 0,
            is_stored,
            rule: b"rule",
            bytes_max: u64::MAX,
            forwards,
            is_paused,
            weight,
            versions: Versions::NONE,
        }));
    }

    /// Limits what a part sends; 0 lifts the limit.
    pub(crate) fn lease(&self, order: u8, send_bytes_per_s: u64) {
        let duration_ms = 2 * TIMEOUT.as_millis() as u32;
        self.send(&Command::Lease(Lease {
            order: [order; 16],
            send_bytes_per_s,
            receive_bytes_per_s: 0,
            duration_ms,
        }));
    }

    /// Reads reports until the condition holds.
    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let (deadline, mut buffer) = (Instant::now() + TIMEOUT, Vec::new());
        while !condition(self) {
            assert!(Instant::now() < deadline, "not in time: {what}: {:#?}", self.statuses);
            let message =
                receive_message(&self.socket, &mut buffer).expect(what).expect("the dataplane runs");
            let shown = |causes| released::write(&list::decode(causes, released::Origin::Failures));
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            match Report::decode(message).unwrap() {
                Report::Partner(partner) => self.banned.extend(partner.is_banned.then(|| text(partner.name))),
                Report::Part(part) => drop(self.statuses.insert(
                    part.order[0],
                    PartReport { text: shown(part.text).into_bytes().leak(), lines: b"", ..part },
                )),
                Report::Totals(totals) => self.totals = totals,
                Report::Done(done) => self.done = Some((done.error, shown(done.text))),
                // A part reports such damage at any time, so it is not the result of a query.
                Report::Damaged(damaged) if damaged.token == 0 => {}
                Report::Damaged(_)
                | Report::Verified(_)
                | Report::Bytes(_)
                | Report::Scanned(_)
                | Report::Space(_)
                | Report::Probed(_)
                | Report::Copy(_) => self.results.push(message.to_vec()),
            }
        }
    }

    /// Waits for a new report of a part that meets the condition.
    #[track_caller]
    pub(crate) fn status(&mut self, order: u8, what: &str, condition: impl Fn(&Status) -> bool) -> Status {
        self.statuses.remove(&order);
        self.until(what, |member| member.statuses.get(&order).is_some_and(&condition));
        self.statuses[&order]
    }

    /// Waits for a report of a part that was made after this call.
    #[track_caller]
    pub(crate) fn current(&mut self, order: u8) -> Status {
        // A new connection has no earlier reports in its buffer.
        self.reconnect();
        self.status(order, "a report", |_| true)
    }

    #[track_caller]
    pub(crate) fn complete(&mut self, order: u8) -> Status {
        let status = self.status(order, "the end", |status| status.state >= PartState::Complete);
        assert_eq!(status.state, PartState::Complete, "{}", String::from_utf8_lossy(status.text));
        status
    }

    /// The number of parts that were last reported in this state.
    pub(crate) fn count(&self, state: PartState) -> usize {
        self.statuses.values().filter(|status| status.state == state).count()
    }

    /// Returns the results of a query, or its error.
    pub(crate) fn query(&mut self, command: &Command<'_>) -> Result<Vec<Report<'_>>, (ErrorCode, String)> {
        (self.results, self.done) = (Vec::new(), None);
        self.send(command);
        self.until("the end of a query", |member| member.done.is_some());
        match self.done.take().unwrap() {
            (ErrorCode::Ok, _) => {
                Ok(self.results.iter().map(|message| Report::decode(message).unwrap()).collect())
            }
            failure => Err(failure),
        }
    }
}

pub(crate) fn local_path<'a>(export: &'a std::path::Path, path: &'a str) -> LocalPath<'a> {
    LocalPath {
        export: export.as_os_str().as_bytes(),
        path: path.as_bytes(),
        privileged: false,
        may_read: true,
    }
}
