//! Per-class pacing of real connections from outside their sockets: rates, live changes and the flow table.
use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::fd::{AsRawFd as _, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Instant,
};

use aya::maps::{HashMap, Map, MapData};
use dwcp_abi::bpf::{Class, ClassPolicy, FlowKeyWords, FlowState, FlowWords};
use dwcp_dataplane::bpf::{Interfaces, Options, Policy, Programs, Selector};
use dwcp_sys::socket::{pacing_rate, set_pacing_rate, tcp_stats};
use dwcp_testkit::until;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, connect, getsockopt, setsockopt, socket, sockopt,
};

use crate::bpf::support::{Pair, inside, object_or_skip, options};

/// A connection that sends as fast as it can until it is dropped.
pub(crate) struct Stream {
    stop: Arc<AtomicBool>,
    socket: Option<TcpStream>,
    threads: Vec<JoinHandle<()>>,
}

impl Stream {
    pub(crate) fn start(pair: &Pair, listener: TcpListener) -> Self {
        Self::start_prepared(pair, listener, |_| ())
    }

    /// Like `start`, but `prepare` sets socket options before connecting.
    fn start_prepared(
        pair: &Pair,
        listener: TcpListener,
        prepare: impl FnOnce(&OwnedFd) + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let address = listener.local_addr().unwrap();
        let receiver = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut buffer = vec![0; 1 << 18];
            while stream.read(&mut buffer).is_ok_and(|length| length > 0) {}
        });
        let until = Arc::clone(&stop);
        let connected = inside(&pair.near, move || {
            let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
            prepare(&socket);
            let SocketAddr::V4(address) = address else { panic!("{address}") };
            connect(socket.as_raw_fd(), &SockaddrIn::from(address)).unwrap();
            TcpStream::from(socket)
        });
        let socket = connected.join().unwrap();
        let mut stream = socket.try_clone().unwrap();
        let sender = std::thread::spawn(move || {
            let block = vec![7; 1 << 16];
            while !until.load(Ordering::Relaxed) && stream.write_all(&block).is_ok() {}
        });
        Self { stop, socket: Some(socket), threads: vec![sender, receiver] }
    }

    /// Payload bytes that the peer's kernel has acknowledged. Unlike a count of bytes read, this does not depend on
    /// when a thread of the test is scheduled.
    pub(crate) fn delivered(&self) -> u64 {
        tcp_stats(self.socket()).unwrap().acked_bytes
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.socket.as_ref().unwrap()
    }

    /// The socket's congestion control algorithm.
    fn congestion(&self) -> String {
        let name = getsockopt(self.socket(), sockopt::TcpCongestion).unwrap();
        name.to_string_lossy().trim_end_matches('\0').to_owned()
    }

    /// Asserts that the socket gets this rate limit, and that it then sends, but at most 2 % faster than the limit.
    ///
    /// Only the upper bound holds on a busy machine. `cargo xtask bench kernel` measures how closely the rate is
    /// reached.
    #[track_caller]
    pub(crate) fn assert_capped_at(&self, bits_per_s: u64) {
        let limit = bits_per_s / 8;
        until(&format!("the socket is limited to {bits_per_s} bit/s"), || {
            pacing_rate(self.socket()).unwrap() == Some(limit)
        });
        let sent = || tcp_stats(self.socket()).unwrap().sent_bytes;
        let start = Instant::now();
        let before = sent();
        until("half a second of data is sent", || sent() - before >= limit / 2);
        let bytes = sent() - before;
        let allowed = limit as f64 * 1.02 * start.elapsed().as_secs_f64() + BURST_BYTES;
        assert!(bytes as f64 <= allowed, "{bytes} bytes sent, {allowed:.0} allowed at {bits_per_s} bit/s");
    }

    /// Asserts that the socket has no rate limit, and still has none after the sock_ops program has seen more RTT
    /// samples.
    #[track_caller]
    fn assert_uncapped(&self) {
        // The eBPF program can only write 32 bits, so its "no limit" may read back as their maximum.
        let is_uncapped =
            || pacing_rate(self.socket()).unwrap().is_none_or(|rate| rate >= u64::from(u32::MAX));
        until("the socket has no limit", is_uncapped);
        let before = self.delivered();
        until("more data is delivered", || self.delivered() - before > 4 << 20);
        assert!(is_uncapped());
    }
}

/// TCP paces whole GSO packets, so a measurement can include one extra at each end.
const BURST_BYTES: f64 = 2.0 * 65_536.0;

impl Drop for Stream {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // The receiver exits when the connection's last descriptor is closed.
        drop(self.socket.take());
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

pub(crate) fn listen(pair: &Pair) -> TcpListener {
    listen_at(pair, "10.77.0.2:0")
}

/// Listens on an address in the far namespace.
pub(crate) fn listen_at(pair: &Pair, address: &'static str) -> TcpListener {
    inside(&pair.far, move || TcpListener::bind(address).unwrap()).join().unwrap()
}

pub(crate) fn policy(port: u16, flow_bits_per_s: u64) -> Policy {
    let mut policy = Policy::default();
    policy.selectors.push((Class::Tunnel, Selector::Port { protocol: 6, port }));
    policy.classes[Class::Tunnel as usize] =
        ClassPolicy { flow_bytes_per_s: flow_bits_per_s / 8, congestion: 2, ..ClassPolicy::default() };
    policy
}

/// Loads the programs without an interface. Sockets are selected by cgroup, in any network namespace.
fn load(object: std::path::PathBuf, ports: Vec<(u16, Class)>) -> Programs {
    let options = Options { interfaces: Interfaces::Named(Vec::new()), ..options(object, ports) };
    Programs::load(options).expect("programs load")
}

#[test]
fn a_running_connection_follows_its_class() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("pace") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let listener = listen(&pair);
    let port = listener.local_addr().unwrap().port();
    let mut programs = load(object, Vec::new());
    programs.apply(&policy(port, 20_000_000)).unwrap();
    let stream = Stream::start(&pair, listener);
    for rate in [20_000_000_u64, 100_000_000, 400_000_000, 50_000_000] {
        programs.apply(&policy(port, rate)).unwrap();
        stream.assert_capped_at(rate);
    }
    programs.apply(&policy(port, 0)).unwrap();
    stream.assert_uncapped();

    let flows = programs.flows(Instant::now()).unwrap();
    // Both ends of the connection are sockets of this process.
    let sender = flows.iter().find(|flow| flow.key.remote_port() == port).expect("in the table");
    assert_eq!(sender.flow.class, u64::from(Class::Tunnel.number()));
    assert_eq!(FlowState::from_number(sender.flow.state), FlowState::Open);
    assert!(sender.flow.bytes_sent > 10_000_000 && sender.flow.rtt_us > 0, "{sender:?}");
    assert_eq!(sender.remote().to_string(), "10.77.0.2");
    drop(stream);
    until("it is known to be closed", || {
        let flows = programs.flows(Instant::now()).unwrap();
        let sender = flows.iter().find(|flow| flow.key.remote_port() == port).expect("in the table");
        FlowState::from_number(sender.flow.state) == FlowState::Closed
    });
}

/// Empties the flow table, as LRU eviction would.
fn forget_flows(programs: &Programs) {
    let report = programs.report();
    let id = report.text().lines().find_map(|line| line.strip_prefix("map\tDWCP_FLOWS\tid ")).unwrap();
    let data = MapData::from_id(id.split(',').next().unwrap().parse().unwrap()).unwrap();
    let mut table: HashMap<_, FlowKeyWords, FlowWords> = Map::LruHashMap(data).try_into().unwrap();
    let keys: Vec<FlowKeyWords> = table.keys().map(Result::unwrap).collect();
    // Entries of other tests may have disappeared already.
    keys.iter().for_each(|key| drop(table.remove(key)));
}

#[test]
fn own_pacing_rate_is_restored_after_flow_eviction() {
    const OWN: u64 = 60_000_000;
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("owner") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let listener = listen(&pair);
    let port = listener.local_addr().unwrap().port();
    let mut programs = load(object, Vec::new());
    let held = policy(port, 10_000_000);
    programs.apply(&held).unwrap();
    let stream = Stream::start_prepared(&pair, listener, |socket| {
        set_pacing_rate(socket, Some(OWN / 8)).unwrap();
    });
    stream.assert_capped_at(10_000_000);
    forget_flows(&programs);
    stream.assert_capped_at(10_000_000);
    assert!(programs.rate_limited_flows().unwrap() > 0);
    programs.apply(&policy(port, 0)).unwrap();
    stream.assert_capped_at(OWN);
    // The socket's own rate is also restored if its entry is evicted and pacing is switched off.
    programs.apply(&held).unwrap();
    stream.assert_capped_at(10_000_000);
    forget_flows(&programs);
    programs.apply(&Policy { is_off: true, ..held }).unwrap();
    stream.assert_capped_at(OWN);
    drop(programs);
    stream.assert_capped_at(OWN);
}

#[test]
fn socket_mark_and_dscp_select_the_class() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("mark") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let mut programs = load(object, Vec::new());
    let mut wanted = policy(9, 20_000_000);
    wanted.selectors = vec![(Class::Tunnel, Selector::Mark(7)), (Class::Tunnel, Selector::Dscp(10))];
    programs.apply(&wanted).unwrap();
    let marked = Stream::start_prepared(&pair, listen(&pair), |socket| {
        setsockopt(socket, sockopt::Mark, &7).unwrap();
    });
    let coded = Stream::start_prepared(&pair, listen(&pair), |socket| {
        setsockopt(socket, sockopt::Ipv4Tos, &(10 << 2)).unwrap();
    });
    let plain = Stream::start(&pair, listen(&pair));
    marked.assert_capped_at(20_000_000);
    coded.assert_capped_at(20_000_000);
    plain.assert_uncapped();
    assert_eq!([marked.congestion(), coded.congestion()], ["cubic", "cubic"]);
    // The mark may change on an established connection.
    setsockopt(marked.socket(), sockopt::Mark, &0).unwrap();
    marked.assert_uncapped();
}

#[test]
fn established_connections_change_their_congestion_control() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("cc") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let listener = listen(&pair);
    let port = listener.local_addr().unwrap().port();
    let mut programs = load(object, Vec::new());
    let mut wanted = policy(port, 50_000_000);
    programs.apply(&wanted).unwrap();
    let stream = Stream::start(&pair, listener);
    until("it is cubic's", || stream.congestion() == "cubic");
    wanted.classes[Class::Tunnel as usize].congestion = 3;
    programs.apply(&wanted).unwrap();
    until("it is reno's", || stream.congestion() == "reno");
    stream.assert_capped_at(50_000_000);
}

#[test]
fn own_lanes_and_other_groups_are_left_alone() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("own") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let (own, other) = (listen(&pair), listen(&pair));
    let [own_port, other_port] = [&own, &other].map(|listener| listener.local_addr().unwrap().port());
    let mut programs = load(object, vec![(own_port, Class::Tunnel)]);
    programs.apply(&policy(own_port, 8_000_000)).unwrap();
    let stream = Stream::start(&pair, own);
    // A lane paces itself.
    stream.assert_uncapped();
    let flows = programs.flows(Instant::now()).unwrap();
    assert!(flows.iter().any(|flow| flow.key.remote_port() == own_port), "but it is watched");
    drop(stream);
    // A port that is in no class.
    let stream = Stream::start(&pair, other);
    stream.assert_uncapped();
    let flows = programs.flows(Instant::now()).unwrap();
    assert!(flows.iter().all(|flow| flow.key.remote_port() != other_port), "and not watched");
}
