//! Measures how accurately a connection follows its class's rate over five seconds, and how quickly it follows a
//! change. One sender and one receiver use a veth pair between two namespaces, and the rate is set from outside both.
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use dwcp_abi::bpf::{Class, ClassPolicy};
use dwcp_dataplane::bpf::{Interfaces, Options, Policy, Programs, Selector};

use crate::harness::link::{self, SECOND};
use crate::runner::{Runner, Target, at_most, setting, stat};

pub(crate) fn run(runner: &Runner, object: &Path) -> Result<()> {
    let [near, far] = link::veth()?;
    let listener = far.run(|| TcpListener::bind((SECOND, 0)))?;
    let address = listener.local_addr()?;
    let nowhere = Interfaces::Named(Vec::new());
    let options = Options {
        objects: vec![object.to_owned()],
        interfaces: nowhere,
        ports: Vec::new(),
        pins: None,
        by_filters: false,
    };
    let mut programs = Programs::load(options)?;
    let mut set = |bits_per_s: u64| programs.apply(&policy(address.port(), bits_per_s));
    set(10_000_000)?;
    let received = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&received);
    std::thread::spawn(move || receive(&listener, &count));
    let mut sender = near.run(|| TcpStream::connect(address))?;
    std::thread::spawn(move || while sender.write_all(&[7; 1 << 16]).is_ok() {});
    let span = Duration::from_secs(setting("DWCP_BENCH_SECONDS", 5));

    let mut before = 10_000_000_u64;
    for rate in [10_000_000_u64, 100_000_000, 1_000_000_000, 2_000_000_000, 5_000_000_000, 50_000_000] {
        set(rate)?;
        let followed = follow(&received, before, rate);
        sleep(Duration::from_millis(250));
        let (start, bytes) = (Instant::now(), received.load(Ordering::Relaxed));
        sleep(span);
        let bits = (received.load(Ordering::Relaxed) - bytes) as f64 * 8.0;
        let share = bits / start.elapsed().as_secs_f64() / rate as f64;
        let ms = followed.map_or(f64::NAN, |followed| followed.as_secs_f64() * 1000.0);
        let stats = stat("share", share).and("error", (share - 1.0).abs()).target(at_most(0.02).required());
        runner.record(
            &format!("{} Mbit/s", rate / 1_000_000),
            stats.and("followed in ms", ms).target(REACTION_MS),
        );
        before = rate;
    }
    Ok(())
}

/// Target for the time until a change takes effect.
const REACTION_MS: Target = at_most(250.0).required();

/// Returns the time until the rate, measured over 10 ms, comes within 10 % of the new rate or passes it. Returns `None`
/// if that takes more than two seconds.
fn follow(received: &AtomicU64, before: u64, rate: u64) -> Option<Duration> {
    if before == rate {
        return Some(Duration::ZERO);
    }
    let start = Instant::now();
    let (mut at, mut bytes) = (start, received.load(Ordering::Relaxed));
    while start.elapsed() < Duration::from_secs(2) {
        sleep(Duration::from_millis(10));
        let (now, more) = (Instant::now(), received.load(Ordering::Relaxed));
        let found = (more - bytes) as f64 * 8.0 / (now - at).as_secs_f64();
        let is_reached = if rate > before { found > rate as f64 * 0.9 } else { found < rate as f64 * 1.1 };
        if is_reached {
            return Some(now - start);
        }
        (at, bytes) = (now, more);
    }
    None
}

fn policy(port: u16, bits_per_s: u64) -> Policy {
    let mut policy = Policy::default();
    policy.selectors.push((Class::Tunnel, Selector::Port { protocol: 6, port }));
    policy.classes[Class::Tunnel as usize] =
        ClassPolicy { flow_bytes_per_s: bits_per_s / 8, congestion: 2, ..ClassPolicy::default() };
    policy
}

fn receive(listener: &TcpListener, count: &AtomicU64) {
    let Ok((mut stream, _)) = listener.accept() else { return };
    let mut buffer = vec![0; 1 << 18];
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        count.fetch_add(length as u64, Ordering::Relaxed);
    }
}
