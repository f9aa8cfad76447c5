//! Measures the CPU cost of a replica's basic operations. The simulator uses these values under the same names
//! (`crates/fleet/consensus/tests/simulation/cluster.rs`).
use std::hint::black_box;
use std::io::{BufWriter, Write as _};
use std::net::TcpListener;

use anyhow::{Context as _, Result};
use dwcp_benches::measure::{median, thread_cpu_s};
use dwcp_consensus::{Buffers, Check, Crypto, Ed25519, ReplicaId, Signature};

use super::row::{members, random, signing};
use super::wire;

/// Prints the costs in nanoseconds of CPU time.
///
/// # Errors
/// Fails if loopback is unavailable.
pub(super) fn print() -> Result<()> {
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
    let together = |count: usize| each(64, || me.verify_all(&checks[..count])).map(|all| all / count as f64);
    let (_, proof) = me.random(&statement);

    println!("costs, in nanoseconds of one core");
    let show = |name: &str, cost: f64| println!("{name:<16} {cost:>8.0}");
    show("SIGN", each(256, || me.sign(&statement))?);
    show("VERIFY", each(256, || me.verify(checks[1]))?);
    show("VERIFY_OF_FEW", together(FEW)?);
    show("VERIFY_OF_MANY", together(MANY)?);
    show("PROVE", each(64, || me.random(&statement))?);
    show("CHECK_PROOF", each(64, || me.check_random(ReplicaId(0), &statement, &proof))?);
    let (small, large) = (message(SMALL_BYTES, 20_000)?, message(LARGE_BYTES, 500)?);
    show("MESSAGE", small);
    println!("{:<16} {:>8.2}", "BYTES_PER_NS", LARGE_BYTES as f64 / (large - small));
    Ok(())
}

/// The median time of one call of `work`, in nanoseconds.
fn each<T>(count: u32, work: impl Fn() -> T) -> Result<f64> {
    let rounds = (0..9).map(|_| {
        let begun = thread_cpu_s()?;
        (0..count).for_each(|_| drop(black_box(work())));
        Ok((thread_cpu_s()? - begun) * 1e9 / f64::from(count))
    });
    Ok(median(rounds.collect::<Result<_>>()?))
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
    let mut stream = BufWriter::with_capacity(256 << 10, wire::client(wire::dial(address)?, true)?);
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
