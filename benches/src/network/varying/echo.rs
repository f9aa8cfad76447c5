//! Measures the RTT that another user of a link sees, with small UDP datagrams that the far end returns.
use std::io;
use std::net::UdpSocket;
use std::thread::sleep;
use std::time::{Duration, Instant};

use dwcp_wan::Emulator;

/// Probes the link between two times. Returns when each answered probe was sent, in seconds, and its RTT.
pub(crate) fn rtts_ms(wan: &Emulator, start: Instant, end: Instant) -> io::Result<Vec<(f64, f64)>> {
    let far = wan.second().run(|| UdpSocket::bind((Emulator::ADDRESSES[1], 0)))?;
    let near = wan.first().run(|| UdpSocket::bind((Emulator::ADDRESSES[0], 0)))?;
    near.connect(far.local_addr()?)?;
    far.connect(near.local_addr()?)?;
    let mut rtts_ms = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| receive(&far, end, |probe| far.send(&probe).map(drop)));
        scope.spawn(|| {
            sleep(start.saturating_duration_since(Instant::now()));
            while Instant::now() < end && near.send(&start.elapsed().as_secs_f64().to_le_bytes()).is_ok() {
                sleep(SPACING);
            }
        });
        receive(&near, end, |probe| {
            let sent_s = f64::from_le_bytes(probe);
            rtts_ms.push((sent_s, (start.elapsed().as_secs_f64() - sent_s) * 1e3));
            Ok(())
        })
    })?;
    Ok(rtts_ms)
}

/// Handles each probe that arrives until `end`.
fn receive(
    socket: &UdpSocket,
    end: Instant,
    mut handle: impl FnMut([u8; 8]) -> io::Result<()>,
) -> io::Result<()> {
    socket.set_read_timeout(Some(SPACING))?;
    let mut probe = [0; 8];
    while Instant::now() < end {
        match socket.recv(&mut probe) {
            Ok(_) => handle(probe)?,
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

const SPACING: Duration = Duration::from_millis(100);
