//! `bench limits`: how closely a transfer over loopback reaches `transport.pacing_rate` (target: 0.9 to 1.03 of it).
use anyhow::Result;
use dwcp_abi::ipc::Transport;
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::node::{Cipher, NodeConfig};
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;

const CONFIG: NodeConfig = NodeConfig { workers: 1, lanes: 4, cipher: Cipher::Plaintext };

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let seconds = setting("DWCP_BENCH_SECONDS", 5);
    println!("{:<14} {:>8}", "limit", "share");
    for mbit_per_s in [8, 64, 400] {
        let bytes_per_s = mbit_per_s * 125_000;
        let transport = Transport { pacing_bytes_per_s: bytes_per_s, ..CONFIG.transport() };
        let mut pair = Pair::start_with(&scratch, CONFIG, transport)?;
        // The first transfer opens the lanes.
        pair.send(&scratch.file("warm", bytes_per_s)?, bytes_per_s)?;
        let bytes = seconds * bytes_per_s;
        let cost = pair.send(&scratch.file("source", bytes)?, bytes)?;
        println!("{:<14} {:>8.3}", format!("{mbit_per_s} Mbit/s"), seconds as f64 / cost.wall_s);
        pair.end()?;
    }
    Ok(())
}
