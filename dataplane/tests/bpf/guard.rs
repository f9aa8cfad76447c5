//! The guard on a real port. It rate-limits unknown sources but not peers or other ports, and refuses to start if it
//! could lock out operators.
use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use dwcp_abi::bpf::{Class, GuardDecision};
use dwcp_dataplane::bpf::{GuardMode, GuardPolicy, Policy, Programs};
use dwcp_sys::socket::tcp_stats;

use crate::bpf::support::{Pair, inside, object_or_skip, options};

const TRIES: usize = 20;
/// Connect timeout for attempts that are expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Connect timeout for attempts that are expected to be dropped.
const SOON: Duration = Duration::from_millis(120);

fn guarded(mode: GuardMode) -> Policy {
    Policy { guard: GuardPolicy { mode, source_per_s: 4, total_per_s: 1_000_000 }, ..Policy::default() }
}

/// Counts how many of [`TRIES`] connections from the far side are established by their first SYN.
fn connects(far: &str, to: SocketAddr, timeout: Duration) -> usize {
    let passes = move |_: &usize| {
        let stream = TcpStream::connect_timeout(&to, timeout);
        stream.is_ok_and(|stream| tcp_stats(&stream).unwrap().retransmits == 0)
    };
    inside(far, move || (0..TRIES).filter(passes).count()).join().unwrap()
}

#[test]
fn unknown_sources_are_rate_limited_and_peers_are_not() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("guard") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let far = pair.far.clone();
    let body = inside(&pair.near, move || {
        let [peer, other] = [(); 2].map(|()| TcpListener::bind("10.77.0.1:0").unwrap());
        let [peer_at, other_at] = [&peer, &other].map(|listener| listener.local_addr().unwrap());
        let mut programs = Programs::load(options(object, vec![(peer_at.port(), Class::Bulk)])).unwrap();
        assert_eq!(connects(&far, peer_at, TIMEOUT), TRIES, "it is off by default");
        programs.apply(&guarded(GuardMode::On)).unwrap();
        assert!(programs.guards(), "{}", programs.report().text());
        let passed = connects(&far, peer_at, SOON);
        assert!((1..15).contains(&passed), "{passed} of {TRIES}");
        assert!(connects(&far, peer_at, TIMEOUT) < TRIES, "a dropped SYN shows as a retransmission");
        assert_eq!(connects(&far, other_at, TIMEOUT), TRIES, "another port");
        programs.set_known(["10.77.0.2".parse().unwrap()].into()).unwrap();
        assert_eq!(connects(&far, peer_at, TIMEOUT), TRIES, "a peer");
        let counts = programs.guarded().unwrap();
        assert!(
            counts[GuardDecision::SourceRate as usize] > 0 && counts[GuardDecision::Known as usize] >= 40,
            "{counts:?}"
        );
        programs.apply(&Policy::default()).unwrap();
        assert!(!programs.guards());
        let before = programs.guarded().unwrap();
        assert_eq!(connects(&far, peer_at, TIMEOUT), TRIES);
        assert_eq!(programs.guarded().unwrap(), before, "off is off");
    });
    body.join().unwrap();
}

#[test]
fn guard_refuses_the_ssh_port_unless_forced() {
    let Some(object) = object_or_skip() else { return };
    let pair = match Pair::new("login") {
        Ok(pair) => pair,
        Err(complaint) => return println!("skipped: no namespaces: {complaint}"),
    };
    let body = inside(&pair.near, move || {
        let mut programs = Programs::load(options(object, vec![(22, Class::Bulk)])).unwrap();
        programs.apply(&guarded(GuardMode::On)).unwrap();
        assert!(!programs.guards() && programs.report().text().contains("guard.mode: force"));
        programs.apply(&guarded(GuardMode::Forced)).unwrap();
        assert!(programs.guards());
    });
    body.join().unwrap();
}
