//! Cross traffic: one plain TCP connection with the host's default congestion control. The benchmarks `lab` and `wan`
//! measure fairness by starting one during a transfer, and comparing its throughput with what it gets against another
//! such connection.
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use dwcp_wan::Namespace;

/// A backlogged TCP connection.
pub(crate) struct CompetingFlow(JoinHandle<std::io::Result<(u64, f64)>>);

impl CompetingFlow {
    /// Connects and sends for `time` in the background.
    pub(crate) fn begin(from: &Namespace, to: &Namespace, address: IpAddr, time: Duration) -> Result<Self> {
        let listener = to.run(|| TcpListener::bind((address, 0)))?;
        let listen_address = listener.local_addr()?;
        let mut sender = from.run(|| TcpStream::connect(listen_address))?;
        let mut receiver = listener.accept()?.0;
        let begun = Instant::now();
        sender.set_write_timeout(Some(time))?;
        receiver.set_read_timeout(Some(time))?;
        let sending = thread::spawn(move || {
            // The write fails once the receiver has finished measuring and closed the connection.
            while begun.elapsed() < time && sender.write_all(&[0; 64 * 1024]).is_ok() {}
        });
        Ok(Self(thread::spawn(move || {
            let (mut buffer, mut bytes) = (vec![0; 256 * 1024], 0);
            while begun.elapsed() < time {
                match receiver.read(&mut buffer)? {
                    0 => break,
                    count => bytes += count as u64,
                }
            }
            let seconds = begun.elapsed().as_secs_f64();
            drop(receiver);
            drop(sending.join());
            Ok((bytes, seconds))
        })))
    }

    /// Waits for the flow to end. Returns the bytes received and the seconds elapsed.
    pub(crate) fn end(self) -> Result<(u64, f64)> {
        Ok(self.0.join().map_err(|_| anyhow!("the competing flow's thread panicked"))??)
    }
}

/// Measures a connection beside an earlier flow. Returns its bytes and its seconds.
pub(crate) fn late_flow(from: &Namespace, to: &Namespace, address: IpAddr) -> Result<(u64, f64)> {
    CompetingFlow::begin(from, to, address, MEASURED_TIME)?.end()
}

/// The head start of the first flow.
pub(crate) const HEAD_START: Duration = Duration::from_secs(3);
/// How long the second flow is measured.
pub(crate) const MEASURED_TIME: Duration = Duration::from_secs(20);
