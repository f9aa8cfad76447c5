//! Reference programs with blocking calls, which show the cost of moving the same bytes without lanes, frames and jobs.
//! Both ends are threads of the benchmark, each on its own core.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::checksum::crc32c;
use dwcp_sys::topology::pin_current_thread;
use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, splice};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpCongestion;

use super::measure::{Cost, process_cpu};
use crate::runner::Stats;

/// Copies a file over one connection into `directory`, with a CRC-32C of each chunk at both ends.
pub(crate) fn copy(source: &Path, directory: &Path, bytes: u64) -> Result<Stats> {
    let target = directory.join("plain");
    let stats = over_connection(bytes, |near| send(near, source), |far| receive(far, &target))?;
    ensure!(fs::metadata(&target)?.len() == bytes, "the plain program lost bytes");
    Ok(stats)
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

/// Copies a file with splice(2): its pages are passed to the socket by reference and copied only once, into the new
/// file. Neither end sees the data, so it cannot be checked or encrypted.
pub(crate) fn splice_copy(source: &Path, directory: &Path, bytes: u64) -> Result<Stats> {
    let target = directory.join("spliced");
    let stats = over_connection(
        bytes,
        |near| splice_all(File::open(source)?, near),
        |far| splice_all(far, File::create(&target)?),
    )?;
    ensure!(fs::metadata(&target)?.len() == bytes, "splicing lost bytes");
    Ok(stats)
}

/// Splices everything through a pipe, which splice(2) requires on one side.
fn splice_all(from: impl AsFd, to: impl AsFd) -> Result<()> {
    let (pipe_reader, pipe_writer) = std::io::pipe()?;
    fcntl(&pipe_writer, FcntlArg::F_SETPIPE_SZ(CHUNK_BYTES as i32))?;
    loop {
        let mut left = splice(&from, None, &pipe_writer, None, CHUNK_BYTES as usize, SpliceFFlags::empty())?;
        if left == 0 {
            return Ok(());
        }
        while left > 0 {
            left -= splice(&pipe_reader, None, &to, None, left, SpliceFFlags::empty())?;
        }
    }
}

/// Like [`ends`], and gives each its end of a new connection.
pub(crate) fn over_connection(
    bytes: u64,
    send: impl FnOnce(TcpStream) -> Result<()> + Send,
    receive: impl FnOnce(TcpStream) -> Result<()> + Send,
) -> Result<Stats> {
    let (mut near, mut far) = connections(1)?;
    ends(bytes, || send(near.remove(0)), || receive(far.remove(0)))
}

/// Runs both ends, each on its own core, until the receiver has everything.
pub(crate) fn ends(
    bytes: u64,
    send: impl FnOnce() -> Result<()> + Send,
    receive: impl FnOnce() -> Result<()> + Send,
) -> Result<Stats> {
    let both = || {
        thread::scope(|scope| {
            let threads = [scope.spawn(|| pinned(1, receive)), scope.spawn(|| pinned(0, send))];
            threads.into_iter().try_for_each(|end| end.join().ok().context("a thread panicked")?)
        })
    };
    Ok(Cost::of(|| process_cpu(std::process::id()), both)?.stats(bytes))
}

fn pinned(core: usize, work: impl FnOnce() -> Result<()>) -> Result<()> {
    // On a single-core host both run on that core, which shows in the ratios.
    drop(pin_current_thread(core));
    work()
}

/// Opens `count` loopback connections with CUBIC and returns both ends.
pub(crate) fn connections(count: usize) -> Result<(Vec<TcpStream>, Vec<TcpStream>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut near, mut far) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let stream = TcpStream::connect(listener.local_addr()?)?;
        stream.set_nodelay(true)?;
        setsockopt(&stream, TcpCongestion, &"cubic".into())?;
        near.push(stream);
        // Disable Nagle's algorithm, as on a lane. Otherwise chunk acknowledgements would wait for TCP's ACKs, and the
        // sender would run out of credit.
        let accepted = listener.accept()?.0;
        accepted.set_nodelay(true)?;
        far.push(accepted);
    }
    Ok((near, far))
}
