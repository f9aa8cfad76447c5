//! `bench small`: sends 10,000 small files (133 MB) from tmpfs to tmpfs on the other node, and compares both sides'
//! total CPU time with `cp -r` (target: at most 1.6 times) and the rsync daemon.
use anyhow::Result;
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::node::{Cipher, NodeConfig};
use dwcp_benches::report::{Report, Variant};
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::{reference_tools, setting};

const FILES: u64 = 10_000;
const BYTES_MEAN: u64 = 13_300;

const CONFIGS: &[(&str, NodeConfig)] = &[
    ("dwcp clear, 1 lane, 1 worker", NodeConfig { workers: 1, lanes: 1, cipher: Cipher::Plaintext }),
    ("dwcp clear, 4 lanes, 1 worker", NodeConfig { workers: 1, lanes: 4, cipher: Cipher::Plaintext }),
    ("dwcp clear, 4 lanes, 2 workers", NodeConfig { workers: 2, lanes: 4, cipher: Cipher::Plaintext }),
    ("dwcp tls, 4 lanes, 1 worker", NodeConfig { workers: 1, lanes: 4, cipher: Cipher::Tls }),
];

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let (warm, warm_bytes) = scratch.tree("warm", 300, BYTES_MEAN)?;
    let (source, bytes) = scratch.tree("source", FILES, BYTES_MEAN)?;
    println!("bench small: {FILES} files, {:.1} MB", bytes as f64 / 1e6);
    scratch.keep_free(4 * bytes)?;
    let mut variants: Vec<Variant<'_>> = vec![
        ("cp -r".to_owned(), Box::new(|| reference_tools::copy(&source, &scratch.fresh("to")?, bytes))),
        (
            "rsync daemon".to_owned(),
            Box::new(|| reference_tools::rsync(&source, &scratch.fresh("to")?, bytes)),
        ),
    ];
    let only = std::env::args().nth(1).unwrap_or_default();
    for &(label, config) in CONFIGS.iter().filter(|(label, _)| label.contains(&only)) {
        let (scratch, warm, source) = (&scratch, &warm, &source);
        let send = move || {
            let mut pair = Pair::start(scratch, config)?;
            pair.send(warm, warm_bytes)?;
            let cost = pair.send(source, bytes)?;
            let name = "source/042/04242";
            same(&source.with_file_name(name), &pair.export_dir().join(name))?;
            Ok(Some(cost))
        };
        variants.push((label.to_owned(), Box::new(send)));
    }
    Report::run("small", setting("DWCP_BENCH_ROUNDS", 5), variants)?.print();
    Ok(())
}
