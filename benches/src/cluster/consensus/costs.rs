//! Measures the CPU cost of a replica's basic operations. The simulator uses these values under the same names
//! (`crates/fleet/consensus/tests/simulation/cluster.rs`).
use std::hint::black_box;
use std::io::{BufWriter, Write as _};
use std::net::TcpListener;

use anyhow::{Context as _, Result};
use dwcp_consensus::{Buffers, Check, Crypto as _, Ed25519, ReplicaId, Signature};

use super::row::{members, random, signing};
use super::wire;
use crate::harness::link;
use crate::harness::measure::thread_cpu_s;
use crate::runner::{Runner, Scenario, Stats, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let members = members(MANY as u16);
    let keys = (0..MANY as u16).map(|number| {
        let keys = Ed25519::new(&signing(number), &random(number), &members, |_| true);
        keys.ok().context("keys of the bench")
    });
    let keys = keys.collect::<Result<Vec<_>>>()?;
    // The same length as the statements that replicas sign.
    let statement = [7; 81];
    let signatures: Vec<Signature> = keys.iter().map(|keys| keys.sign(&statement)).collect();
    let checks: Vec<Check<'_>> = (0..)
        .zip(&signatures)
        .map(|(signer, signature)| Check { signer: ReplicaId(signer), statement: &statement, signature })
        .collect();
    let me = &keys[0];

    let (_, proof) = me.random(&statement);

    runner.table("Costs on one core");
    let scenario = Scenario::new("")
        .own("SIGN", || each(256, 1, || me.sign(&statement)))
        .own("VERIFY", || each(256, 1, || me.verify(checks[1])))
        .own("VERIFY_OF_FEW", || each(64, FEW, || me.verify_all(&checks[..FEW])))
        .own("VERIFY_OF_MANY", || each(64, MANY, || me.verify_all(&checks)))
        .own("PROVE", || each(64, 1, || me.random(&statement)))
        .own("CHECK_PROOF", || each(64, 1, || me.check_random(ReplicaId(0), &statement, &proof)));
    runner.run(scenario.rounds(9));
    runner.run(Scenario::new("").own("MESSAGE", || {
        let small = message(SMALL_BYTES, 20_000)?;
        Ok(stat("ns", small).and("BYTES_PER_NS", LARGE_BYTES as f64 / (message(LARGE_BYTES, 500)? - small)))
    }));
    Ok(())
}

/// The CPU time of one operation, if each call of `work` does `operations` of them.
fn each<T>(calls: usize, operations: usize, work: impl Fn() -> T) -> Result<Stats> {
    let begun = thread_cpu_s()?;
    (0..calls).for_each(|_| drop(black_box(work())));
    Ok(stat("ns", (thread_cpu_s()? - begun) * 1e9 / (calls * operations) as f64))
}

/// Nanoseconds to seal, send, receive, open and hash a message, averaged over the two ends.
fn message(bytes: usize, count: usize) -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let receiver = std::thread::spawn(move || -> Result<f64> {
        let mut stream = wire::server(listener.accept()?.0, true)?;
        let mut buffers = Buffers::default();
        let begun = thread_cpu_s()?;
        for _ in 0..count {
            black_box(blake3::hash(&wire::read_frame(&mut stream, &mut buffers)?));
        }
        Ok(thread_cpu_s()? - begun)
    });
    let mut stream = BufWriter::with_capacity(256 << 10, wire::client(link::dial(address)?, true)?);
    let payload = vec![7; bytes];
    let begun = thread_cpu_s()?;
    for _ in 0..count {
        wire::write_frame(&mut stream, &payload)?;
        stream.flush()?;
    }
    let send_s = thread_cpu_s()? - begun;
    let receive_s = receiver.join().ok().context("the listener panicked")??;
    Ok((send_s + receive_s) / 2.0 * 1e9 / count as f64)
}

/// Signatures in a small and in a large certificate.
const FEW: usize = 5;
const MANY: usize = 64;
/// The sizes of a vote and of a full batch.
const SMALL_BYTES: usize = 150;
const LARGE_BYTES: usize = 500_000;
