//! The client of the dataplane's [`PATHS_SOCKET`], used by control and the CLI. Every call blocks.
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{
    LongBytes, PATH_REQUEST_BYTES_MAX, PATH_STATUS_BYTES, PATHS_SOCKET, PathRequest, PathStatus,
    PinManyPaths, PinPaths, SamplePaths, StatPath,
};
use nix::errno::Errno;

/// A connection to the dataplane.
#[derive(Debug)]
pub struct PathClient(UnixStream);

impl PathClient {
    /// Connects to the socket in this runtime directory. Each request waits up to `timeout` for its response.
    ///
    /// # Errors
    /// The system's error if no dataplane listens there, or if this user may not connect.
    pub fn connect(runtime: &Path, timeout: Duration) -> io::Result<Self> {
        let socket = UnixStream::connect(runtime.join(PATHS_SOCKET))?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(Self(socket))
    }

    /// The dataplane's process, user and group, as this process's namespaces number them.
    ///
    /// # Errors
    /// The system's error.
    pub fn credentials(&self) -> io::Result<nix::sys::socket::UnixCredentials> {
        crate::fd_passing::peer_credentials(std::os::fd::AsFd::as_fd(&self.0))
    }

    /// Returns the device and inode number of a path as the dataplane sees it, or the error of the dataplane's stat(2).
    ///
    /// # Errors
    /// The system's error if the dataplane does not respond.
    pub fn stat(&mut self, path: &Path) -> io::Result<Result<(u64, u64), Errno>> {
        let status =
            self.request(&PathRequest::Stat(StatPath { path: path.as_os_str().as_encoded_bytes() }))?;
        Ok(match status.errno {
            0 => Ok((status.device, status.inode)),
            errno => Err(Errno::from_raw(errno.cast_signed())),
        })
    }

    /// Asks the dataplane to pin the local roots of a job.
    ///
    /// # Errors
    /// The system's error if the dataplane does not respond or cannot store the pins.
    pub fn pin(&mut self, paths: PinPaths<'_>) -> io::Result<()> {
        let request = if paths.paths.len() <= SHORT_BYTES_MAX {
            PathRequest::Pin(paths)
        } else {
            PathRequest::PinMany(PinManyPaths {
                request: PinPaths { paths: &[], ..paths },
                paths: LongBytes(paths.paths),
            })
        };
        self.command(&request)
    }

    /// Asks the dataplane to remember the mount points of a schedule's local roots.
    ///
    /// # Errors
    /// The system's error if the dataplane does not respond.
    pub fn remember(&mut self, paths: PinPaths<'_>) -> io::Result<()> {
        self.command(&PathRequest::Remember(paths))
    }

    fn command(&mut self, request: &PathRequest<'_>) -> io::Result<()> {
        match self.request(request)?.errno {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno.cast_signed())),
        }
    }

    /// Asks the dataplane to sample the sources of a send. Returns an encoded [`dwcp_abi::ipc::SampledPaths`].
    ///
    /// # Errors
    /// The system's error if the dataplane does not respond, or `EIO` if its walk has failed.
    pub fn sample(&mut self, paths: SamplePaths<'_>) -> io::Result<Vec<u8>> {
        let errno = self.request(&PathRequest::Sample(paths))?.errno;
        if errno != 0 {
            return Err(io::Error::from_raw_os_error(errno.cast_signed()));
        }
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut response = vec![0; (u32::from_le_bytes(length) as usize).min(SHORT_BYTES_MAX)];
        self.0.read_exact(&mut response)?;
        Ok(response)
    }

    fn request(&mut self, request: &PathRequest<'_>) -> io::Result<PathStatus> {
        let long_bytes = if let PathRequest::PinMany(many) = request { many.paths.0.len() } else { 0 };
        let mut bytes = vec![0; 4 + PATH_REQUEST_BYTES_MAX + long_bytes];
        let length = request.encode(&mut bytes[4..]).map_err(io::Error::other)?;
        bytes[..4].copy_from_slice(&(length as u32).to_le_bytes());
        self.0.write_all(&bytes[..4 + length])?;
        let mut response = [0; PATH_STATUS_BYTES];
        self.0.read_exact(&mut response)?;
        PathStatus::decode(&response).map_err(io::Error::other)
    }
}
