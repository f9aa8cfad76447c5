//! `bench file`: sends one large file from tmpfs to tmpfs on the other node, and compares both sides' total CPU time
//! with `iperf3 -P 1` for the same bytes, `cp` and the rsync daemon. Targets: at most 2.2 times iperf3 in plaintext and
//! 3.2 encrypted; a wall time no longer than that of `cp`, and at most a third of rsync's. The *plain program* row
//! shows the remaining headroom: it only reads, sends, receives and writes, with a checksum on both sides. The
//! *spliced* row shows the gain from minimal copying: its bytes stay in the kernel and are not checked.
use std::path::PathBuf;

use anyhow::Result;
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::node::{self, Cipher, NodeConfig};
use dwcp_benches::report::{Report, Variant};
use dwcp_benches::scratch::Scratch;
use dwcp_benches::{blocking_copy, reference_program, reference_tools, setting};

const CONFIGS: &[(&str, NodeConfig)] = &[
    ("dwcp clear, 1 lane, 1 worker", NodeConfig { workers: 1, lanes: 1, cipher: Cipher::Plaintext }),
    ("dwcp clear, 2 lanes, 1 worker", NodeConfig { workers: 1, lanes: 2, cipher: Cipher::Plaintext }),
    ("dwcp clear, 4 lanes, 1 worker", NodeConfig { workers: 1, lanes: 4, cipher: Cipher::Plaintext }),
    ("dwcp clear, 8 lanes, 1 worker", NodeConfig { workers: 1, lanes: 8, cipher: Cipher::Plaintext }),
    ("dwcp clear, 4 lanes, 2 workers", NodeConfig { workers: 2, lanes: 4, cipher: Cipher::Plaintext }),
    ("dwcp tls, 1 lane, 1 worker", NodeConfig { workers: 1, lanes: 1, cipher: Cipher::Tls }),
    ("dwcp tls, 4 lanes, 1 worker", NodeConfig { workers: 1, lanes: 4, cipher: Cipher::Tls }),
    ("dwcp tls, 4 lanes, 2 workers", NodeConfig { workers: 2, lanes: 4, cipher: Cipher::Tls }),
];

fn main() -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 2048) << 20;
    let scratch = Scratch::new()?;
    let source = scratch.file("source", bytes)?;
    // Our output and the latest output of another tool exist at the same time.
    scratch.keep_free(2 * bytes + (512 << 20))?;
    let destination = || scratch.fresh("to").and_then(|to| scratch.warm_free(bytes).map(|()| to));
    let mut variants: Vec<Variant<'_>> = vec![
        ("iperf3 -P 1".to_owned(), Box::new(|| reference_tools::iperf3(1, bytes))),
        ("cp".to_owned(), Box::new(|| reference_tools::copy(&source, &destination()?, bytes))),
        ("plain program".to_owned(), Box::new(|| blocking_copy::copy(&source, &destination()?, bytes))),
        ("spliced".to_owned(), Box::new(|| blocking_copy::splice_copy(&source, &destination()?, bytes))),
        ("rsync daemon".to_owned(), Box::new(|| reference_tools::rsync(&source, &destination()?, bytes))),
    ];
    let only = std::env::args().nth(1).unwrap_or_default();
    let selected = || CONFIGS.iter().filter(|(label, _)| label.contains(&only));
    let variant = |label: String, program: PathBuf, config| -> Variant<'_> {
        let scratch = &scratch;
        let source = &source;
        let send = move || {
            scratch.fresh("to")?;
            Pair::measure_file(&program, scratch, config, source).map(Some)
        };
        (label, Box::new(send))
    };
    let reference_label = |label: &str| label.replace("dwcp", "ref.");
    for &(label, config) in selected() {
        variants.push(variant(label.to_owned(), node::binary()?, config));
        if let Some(program) = reference_program("dwcp-dataplane") {
            variants.push(variant(reference_label(label), program, config));
        }
    }
    let report = Report::run("file", setting("DWCP_BENCH_ROUNDS", 3), variants)?;
    report.print();
    if reference_program("dwcp-dataplane").is_some() {
        for (label, _) in selected() {
            let speed = report.share_of_best(label, &reference_label(label));
            println!("{label}: {speed:.2} times the speed of the reference");
        }
    }
    Ok(())
}
