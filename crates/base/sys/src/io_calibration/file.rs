//! Measures reading a file into buffers and sending them to a socket.
use std::fs::File;
use std::io::{self, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};

use super::{BUFFERS, SPAN_BYTES, TIMEOUT, TrialError, open, span, thread_time, whole};
use crate::proactor::{Options, Wait};

/// Reads a cached file into buffers and sends them.
pub(super) fn read_and_send(
    stream: TcpStream,
    options: &Options,
    count: u64,
) -> Result<Duration, TrialError> {
    let file = source()?;
    let began = thread_time();
    let mut proactor = open(options)?;
    let handle = proactor.add(stream.into()).map_err(io::Error::other)?;
    let file = proactor.add(file.into()).map_err(io::Error::other)?;
    let at = |number: u64| number % SPANS * u64::from(SPAN_BYTES);
    let mut begun = u64::from(BUFFERS).min(count);
    for buffer in 0..begun {
        proactor.read_at(file, at(buffer), span(buffer), buffer);
    }
    let (mut done, mut completions) = (0, Vec::new());
    while done < count {
        proactor.turn(Wait::Until(TIMEOUT), &mut completions).map_err(io::Error::other)?;
        if completions.is_empty() {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        for completion in completions.drain(..) {
            whole(completion.result)?;
            let buffer = completion.token % u64::from(BUFFERS);
            if completion.token < SENT {
                proactor.send_all(handle, span(buffer), SENT + buffer);
                continue;
            }
            done += 1;
            if begun < count {
                proactor.read_at(file, at(begun), span(buffer), buffer);
                begun += 1;
            }
        }
    }
    Ok(thread_time().saturating_sub(began))
}

/// A file in memory.
fn source() -> io::Result<File> {
    let mut file = File::from(memfd_create(c"dwcp-trial", MFdFlags::MFD_CLOEXEC)?);
    let block = vec![7; SPAN_BYTES as usize];
    (0..SPANS).try_for_each(|_| file.write_all(&block))?;
    Ok(file)
}

/// The length of the file in spans, which makes 16 MiB.
const SPANS: u64 = 32;
/// Send tokens start here. Read tokens are buffer numbers.
const SENT: u64 = BUFFERS as u64;
