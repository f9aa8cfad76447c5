//! A minimal keep-alive HTTP client that times single requests to control. A library would add its own overhead to the
//! measurements.
use std::io::{BufRead, BufReader, Read as _, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::full_node::FullNode;
use super::measure::{Cost, process_cpu, timed};
use crate::runner::{Stats, Target, stat};

/// A persistent connection.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    line: String,
    body: Vec<u8>,
}

impl Connection {
    /// Connects to `host:port`.
    pub(crate) fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| address.to_owned())?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { stream: BufReader::new(stream), line: String::new(), body: Vec::new() })
    }

    /// Sends a `GET` and returns the status and body.
    pub(crate) fn get(&mut self, path: &str) -> Result<(u16, &[u8])> {
        self.send("GET", path, "")?;
        self.receive()
    }

    /// Sends a `POST` with a JSON body and returns the status and body.
    pub(crate) fn post(&mut self, path: &str, body: &str) -> Result<(u16, &[u8])> {
        self.send("POST", path, body)?;
        self.receive()
    }

    /// Returns the seconds that one `GET` takes. Its status must be 200.
    pub(crate) fn time(&mut self, path: &str) -> Result<f64> {
        timed(|| {
            let (status, _) = self.get(path)?;
            ensure!(status == 200, "{path} answered {status}");
            Ok(())
        })
    }

    /// Writes a request without waiting for the response.
    pub(crate) fn send(&mut self, method: &str, path: &str, body: &str) -> Result<()> {
        let more = match body {
            "" => String::new(),
            body => format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len()),
        };
        let request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{more}\r\n{body}");
        self.stream.get_mut().write_all(request.as_bytes())?;
        Ok(())
    }

    /// Reads the next response.
    pub(crate) fn receive(&mut self) -> Result<(u16, &[u8])> {
        self.read_line()?;
        let status = self.line.split(' ').nth(1).and_then(|text| text.parse().ok());
        let status = status.with_context(|| format!("no status in {:?}", self.line))?;
        let mut length = None;
        loop {
            self.read_line()?;
            if self.line.trim_end().is_empty() {
                break;
            }
            if let Some((name, value)) = self.line.split_once(':')
                && name.eq_ignore_ascii_case("content-length")
            {
                length = value.trim().parse::<usize>().ok();
            }
        }
        let length = length.context("a response without Content-Length")?;
        ensure!(length <= BODY_BYTES_MAX, "a response of {length} bytes");
        self.body.resize(length, 0);
        self.stream.read_exact(&mut self.body)?;
        Ok((status, &self.body))
    }

    fn read_line(&mut self) -> Result<()> {
        self.line.clear();
        ensure!(self.stream.read_line(&mut self.line)? > 0, "the connection was closed");
        Ok(())
    }
}

/// Keeps one request in flight on each connection for three seconds, and returns control's request rate.
pub(crate) fn saturate(
    node: &FullNode,
    connections: usize,
    target: Target,
    send: impl Fn(&mut Connection) -> Result<()>,
) -> Result<Stats> {
    let mut connections =
        (0..connections).map(|_| Connection::open(node.api())).collect::<Result<Vec<_>>>()?;
    let mut count = 0.0;
    let cpu = || process_cpu(node.control());
    let cost = Cost::of(cpu, || {
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(3) {
            connections.iter_mut().try_for_each(&send)?;
            for connection in &mut connections {
                ensure!(connection.receive()?.0 == 200, "control does not answer 200");
                count += 1.0;
            }
        }
        Ok(())
    })?;
    Ok(stat("requests/s", count / cost.wall_s).target(target).and("requests per CPU s", count / cost.cpu_s))
}

const TIMEOUT: Duration = Duration::from_secs(60);
const BODY_BYTES_MAX: usize = 64 << 20;
