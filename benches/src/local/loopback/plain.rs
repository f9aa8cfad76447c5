//! The reference programs: one connection, blocking calls and no frames. One sends the same memory as the engine and
//! receives into one hot buffer. The other sends a hot buffer and checksums it on both sides, which is the minimum cost
//! of a transfer with checksums.
use std::hint::black_box;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::Result;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::checksum::crc32c;

pub(crate) fn send(mut socket: TcpStream, memory: &[u8], bytes: u64) -> Result<()> {
    let chunks = memory.chunks(CHUNK_BYTES as usize).cycle();
    let count = bytes.div_ceil(u64::from(CHUNK_BYTES)) as usize;
    for chunk in chunks.take(count) {
        socket.write_all(chunk)?;
    }
    Ok(())
}

pub(crate) fn receive(mut socket: TcpStream) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES as usize];
    while socket.read(&mut buffer)? > 0 {}
    Ok(())
}

pub(crate) fn send_checked(mut socket: TcpStream, bytes: u64) -> Result<()> {
    let buffer = vec![1; CHUNK_BYTES as usize];
    for _ in 0..bytes.div_ceil(u64::from(CHUNK_BYTES)) {
        black_box(crc32c(black_box(&buffer)));
        socket.write_all(&buffer)?;
    }
    Ok(())
}

pub(crate) fn receive_checked(mut socket: TcpStream, bytes: u64) -> Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES as usize];
    for _ in 0..bytes.div_ceil(u64::from(CHUNK_BYTES)) {
        socket.read_exact(&mut buffer)?;
        black_box(crc32c(&buffer));
    }
    Ok(())
}
