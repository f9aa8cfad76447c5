//! Throughput over loopback: one client sends, and a sink replies once it has received everything.
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::measure::median;
use dwcp_benches::node::{Cipher, Node, NodeConfig};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_testkit::free_port;
use serde_json::{Value, json};

use super::{allowing, listening};

/// Measures every row and its ratio to two chained socats.
pub(crate) fn run(scratch: &Scratch, bytes: u64, rounds: u64) -> Result<Value> {
    let target = start_sink(bytes)?;
    let clear = Pair::start(scratch, "clear", Cipher::Plaintext, &target)?;
    let sealed = Pair::start(scratch, "tls", Cipher::Tls, &target)?;
    let socats = Socats::start(&target)?;
    let mut variants = vec![("no tunnel", target.clone())];
    match &socats {
        Some(socats) => variants.push(("two socats", socats.listen_address.clone())),
        None => println!("bench tunnel: two socats: skipped: socat is not installed"),
    }
    variants.extend([
        ("tunnel, clear", clear.listen_address.clone()),
        ("tunnel, TLS", sealed.listen_address.clone()),
    ]);
    let mut rates = vec![Vec::new(); variants.len()];
    for (_, listen_address) in &variants {
        copy(listen_address, bytes)?;
    }
    for _ in 0..rounds.max(1) {
        for ((_, listen_address), rates) in variants.iter().zip(&mut rates) {
            rates.push(copy(listen_address, bytes)?);
        }
    }
    println!("{:<24} {:>8} {:>18}", "loopback, one connection", "Gbit/s", "against two socats");
    let base = variants.iter().position(|(label, _)| *label == "two socats");
    let mut rows = serde_json::Map::new();
    for (index, (label, _)) in variants.iter().enumerate() {
        let ratio =
            base.map(|base| median(rates[index].iter().zip(&rates[base]).map(|(a, b)| a / b).collect()));
        let rate = median(rates[index].clone());
        let shown = ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
        println!("{label:<24} {rate:>8.2} {shown:>18}");
        rows.insert((*label).to_owned(), json!({ "gbit_per_s": rate, "against_socats": ratio }));
    }
    println!("medians of {} rounds, ratios within a round", rounds.max(1));
    Ok(rows.into())
}

/// Sends `bytes`, waits for the reply, and returns the rate in Gbit/s.
fn copy(listen_address: &str, bytes: u64) -> Result<f64> {
    let block = vec![5; 128 * 1024];
    let mut stream = connect(listen_address)?;
    let begun = Instant::now();
    let mut left = bytes;
    while left > 0 {
        let count = left.min(block.len() as u64) as usize;
        stream.write_all(&block[..count])?;
        left -= count as u64;
    }
    stream.shutdown(Shutdown::Write)?;
    let mut reply = [0; 8];
    stream.read_exact(&mut reply)?;
    ensure!(u64::from_le_bytes(reply) == bytes, "{} bytes arrived", u64::from_le_bytes(reply));
    Ok(bytes as f64 * 8e-9 / begun.elapsed().as_secs_f64())
}

/// Retries, because a listener may take a moment to start.
fn connect(listen_address: &str) -> Result<TcpStream> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match TcpStream::connect(listen_address) {
            Ok(stream) => return Ok(stream),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Starts a server that reads until EOF and replies with the byte count.
fn start_sink(bytes: u64) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1024];
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut total = 0;
            while let Ok(count @ 1..) = stream.read(&mut buffer) {
                total += count as u64;
            }
            // Reply only to a complete transfer.
            if total == bytes {
                drop(stream.write_all(&total.to_le_bytes()));
            }
        }
    });
    Ok(address)
}

/// Two dataplanes and a tunnel between them.
struct Pair {
    listen_address: String,
    _nodes: [Node; 2],
}

impl Pair {
    fn start(scratch: &Scratch, name: &str, cipher: Cipher, target: &str) -> Result<Self> {
        let root = scratch.fresh(name)?;
        let (address, listen_address) = (dwcp_testkit::address(), dwcp_testkit::address());
        let config = NodeConfig { workers: 1, lanes: 1, cipher };
        let near = Node::start(&root.join("a"), config, 0, "")?;
        let far = Node::start(&root.join("b"), config, 1, &address)?;
        near.configure_with(config.transport(), &far, &address, &[listening(&listen_address, target)])?;
        far.configure_with(config.transport(), &near, "", &[allowing()])?;
        near.await_config()?;
        far.await_config()?;
        Ok(Self { listen_address, _nodes: [near, far] })
    }
}

/// Two chained relays, because a tunnel also has two hops.
struct Socats {
    listen_address: String,
    children: Vec<Child>,
}

impl Socats {
    fn start(target: &str) -> Result<Option<Self>> {
        if !installed("socat") {
            return Ok(None);
        }
        let mut socats = Self { listen_address: target.to_owned(), children: Vec::new() };
        for _ in 0..2 {
            let port = free_port();
            let mut command = Command::new("socat");
            command.args(["-b", "131072"]).arg(format!("TCP-LISTEN:{port},bind=127.0.0.1,reuseaddr,fork"));
            let child = command.arg(format!("TCP:{}", socats.listen_address)).stdin(Stdio::null()).spawn()?;
            socats.children.push(child);
            socats.listen_address = format!("127.0.0.1:{port}");
        }
        Ok(Some(socats))
    }
}

impl Drop for Socats {
    fn drop(&mut self) {
        for child in &mut self.children {
            // It may already have exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
