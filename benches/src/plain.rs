//! Plain programs with blocking calls: what moving the same bytes costs without lanes, frames and jobs. Both ends are threads of
//! the bench, each on a core of its own.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::checksum::crc32c;
use dwcp_sys::topology::pin_current_thread;
use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, splice};
use nix::sys::socket::{setsockopt, sockopt::TcpCongestion};

use crate::measure::{Cost, process_cpu};

/// A file over one connection into a file in `directory`, with a CRC-32C of each chunk at both ends.
///
/// # Errors
/// An end fails, or a checksum does.
pub fn copy(source: &Path, directory: &Path, bytes: u64) -> Result<Option<Cost>> {
    let (mut near, mut far) = connections(1)?;
    let (near, far) = near.pop().zip(far.pop()).context("a connection")?;
    let target = directory.join("plain");
    let cost = ends(bytes, || send(near, source), || receive(far, &target))?;
    ensure!(fs::metadata(&target)?.len() == bytes, "the plain program lost bytes");
    Ok(Some(cost))
}

fn send(mut socket: TcpStream, source: &Path) -> Result<()> {
    let file = File::open(source)?;
    let (mut buffer, mut offset) = (vec![0; CHUNK_BYTES as usize], 0);
    loop {
        let count = file.read_at(&mut buffer, offset)?;
        if count == 0 {
            return Ok(());
        }
        socket.write_all(&(count as u32).to_le_bytes())?;
        socket.write_all(&crc32c(&buffer[..count]).to_le_bytes())?;
        socket.write_all(&buffer[..count])?;
        offset += count as u64;
    }
}

fn receive(mut socket: TcpStream, target: &Path) -> Result<()> {
    let file = File::create(target)?;
    let (mut buffer, mut offset) = (vec![0; CHUNK_BYTES as usize], 0);
    let mut head = [0; 8];
    while socket.read_exact(&mut head).is_ok() {
        let [length, sum] =
            [0, 4].map(|at| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]));
        let data = buffer.get_mut(..length as usize).context("a length")?;
        socket.read_exact(data)?;
        ensure!(crc32c(data) == sum, "a checksum");
        file.write_all_at(data, offset)?;
        offset += u64::from(length);
    }
    Ok(())
}

/// A file with the fewest copies: its pages are lent to the socket, and copied once, into the new file. No end
/// sees a byte, so nothing could be checked or encrypted.
///
/// # Errors
/// An end fails.
pub fn lend(source: &Path, directory: &Path, bytes: u64) -> Result<Option<Cost>> {
    let (mut near, mut far) = connections(1)?;
    let (near, far) = near.pop().zip(far.pop()).context("a connection")?;
    let target = directory.join("spliced");
    let cost = ends(bytes, || pour(File::open(source)?, near), || pour(far, File::create(&target)?))?;
    ensure!(fs::metadata(&target)?.len() == bytes, "splicing lost bytes");
    Ok(Some(cost))
}

/// Everything, through a pipe: splice(2) wants one at an end.
fn pour(from: impl AsFd, to: impl AsFd) -> Result<()> {
    let (outlet, inlet) = std::io::pipe()?;
    fcntl(&inlet, FcntlArg::F_SETPIPE_SZ(CHUNK_BYTES as i32))?;
    loop {
        let mut left = splice(&from, None, &inlet, None, CHUNK_BYTES as usize, SpliceFFlags::empty())?;
        if left == 0 {
            return Ok(());
        }
        while left > 0 {
            left -= splice(&outlet, None, &to, None, left, SpliceFFlags::empty())?;
        }
    }
}

/// Runs both ends, each on its core, until the receiver has everything.
///
/// # Errors
/// Those of the ends.
pub fn ends(
    bytes: u64,
    send: impl FnOnce() -> Result<()> + Send,
    receive: impl FnOnce() -> Result<()> + Send,
) -> Result<Cost> {
    let pid = std::process::id();
    let (start, before) = (Instant::now(), process_cpu(pid)?);
    thread::scope(|scope| {
        let receiver = scope.spawn(|| pinned(1, receive));
        let sent = scope.spawn(|| pinned(0, send)).join();
        let received = receiver.join();
        sent.and_then(|sent| received.map(|received| sent.and(received)))
    })
    .ok()
    .context("a thread panicked")??;
    let (wall_s, cpu_s) = (start.elapsed().as_secs_f64(), (process_cpu(pid)? - before).as_secs_f64());
    Ok(Cost { wall_s, cpu_s, bytes })
}

fn pinned(core: usize, work: impl FnOnce() -> Result<()>) -> Result<()> {
    // A host with one core runs both there; the ratios tell.
    drop(pin_current_thread(core));
    work()
}

/// Both ends of so many connections over loopback, with cubic.
///
/// # Errors
/// The kernel refuses one.
pub fn connections(count: usize) -> Result<(Vec<TcpStream>, Vec<TcpStream>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut near, mut far) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let stream = TcpStream::connect(listener.local_addr()?)?;
        stream.set_nodelay(true)?;
        setsockopt(&stream, TcpCongestion, &"cubic".into())?;
        near.push(stream);
        // As on a lane. Or acknowledgements of chunks wait for those of TCP, and the sender for its credit.
        let accepted = listener.accept()?.0;
        accepted.set_nodelay(true)?;
        far.push(accepted);
    }
    Ok((near, far))
}
