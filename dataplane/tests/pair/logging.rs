//! Control sets the dataplane's log level with each configuration.

use dwcp_abi::ipc::{Attach, ConfigEnd, IPC_VERSION, LogLevel, Setup, Transport};
use dwcp_abi::shm::NodeCounter;
use dwcp_sys::ipc::{DaemonLink, send_message};
use dwcp_testkit::until;

use crate::pair::node::{CLEAR, connect, daemon, transport};

#[test]
fn log_level_follows_the_configuration() {
    let directory = tempfile::TempDir::new().unwrap();
    let daemon = daemon(directory.path());
    let mut process = daemon.spawn(&mut daemon.command());
    let socket = connect(&directory.path().join("run/dataplane.sock"));
    let attach = Attach {
        version: IPC_VERSION,
        workers: 1,
        cores: b"",
        backend: 0,
        hugepages: false,
        buffer_bytes: 64 << 20,
        workers_max: 0,
        lanes_max: 0,
        listen: b"",
    };
    let (_, link) = DaemonLink::request(&socket, attach).unwrap();
    // Each configuration is logged before its level applies.
    let levels = [LogLevel::Error, LogLevel::Debug, LogLevel::Warn, LogLevel::Info];
    for (generation, log_level) in (1..).zip(levels) {
        let transport = Transport { log_level, ..transport(CLEAR) };
        send_message(&socket, &Setup::Transport(transport)).unwrap();
        send_message(&socket, &Setup::ConfigEnd(ConfigEnd { generation })).unwrap();
    }

    let generation = || link.node.stats().map_or(0, |stats| stats.value(NodeCounter::ConfigGeneration));
    until("the configuration is applied", || generation() == levels.len() as u64);
    process.kill();
    let log = daemon.log();
    let mentioned = |generation: u64| {
        let part = format!("\"generation\":{generation},");
        log.lines()
            .any(|line| line.contains("\"message\":\"applying configuration\"") && line.contains(&part))
    };
    assert_eq!([1, 2, 3, 4].map(mentioned), [true, false, true, false], "{log}");
}
