//! Serves [`PATHS_SOCKET`]. Control uses it to pin the roots of an accepted job, to sample its sources and to run a
//! watcher, and the CLI to compare its view of a path with the dataplane's. Each connection has its own thread, because
//! a file system may hang.
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{
    PATH_REQUEST_BYTES_MAX, PATH_STATUS_BYTES, PATHS_SOCKET, PathRequest, PathStatus, PinPaths, strings,
};
use dwcp_abi::wire::LISTS_BYTES_MAX;
use dwcp_fstree::{OwnFiles, OwnPaths};
use dwcp_sys::roots::memory::{Memory, Reach, Refused, Run};
use dwcp_sys::roots::{JobFiles, JobRoot, MountTable, Role};
use nix::errno::Errno;

/// Accepts connections on a thread that lives as long as the process.
///
/// # Errors
/// The system's error if the socket or the thread cannot be created.
pub fn serve_paths(runtime: &Path, state: &Path, own_paths: Arc<Mutex<Arc<OwnPaths>>>) -> io::Result<()> {
    // Only users who may start transfers may probe paths with the dataplane's rights.
    let listener = dwcp_sys::fs::listen_private(&runtime.join(PATHS_SOCKET))?;
    let state: Arc<Path> = state.into();
    thread::Builder::new().name("paths".to_owned()).spawn(move || {
        for connection in listener.incoming() {
            let own_files = OwnFiles::for_reading(&own_paths.lock().unwrap_or_else(PoisonError::into_inner));
            if let Err(error) = connection.and_then(|connection| start(connection, &state, own_files)) {
                tracing::warn!(%error, "a request about a path was not accepted");
                // A process that is out of descriptors must not spin.
                thread::sleep(PAUSE_AFTER_ERROR);
            }
        }
    })?;
    Ok(())
}

fn start(connection: UnixStream, state: &Arc<Path>, own_files: OwnFiles) -> io::Result<()> {
    // Each thread holds one reference.
    if Arc::strong_count(state) > CONNECTIONS_MAX {
        return Err(io::Error::other(format!(
            "{CONNECTIONS_MAX} requests are in progress, which is the limit"
        )));
    }
    let state = Arc::clone(state);
    thread::Builder::new().name("path".to_owned()).spawn(move || {
        if let Err(error) = serve(connection, &state, &own_files)
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            tracing::debug!(%error, "a request about a path was not answered");
        }
    })?;
    Ok(())
}

fn serve(mut connection: UnixStream, state: &Path, own_files: &OwnFiles) -> io::Result<()> {
    connection.set_read_timeout(Some(IDLE_TIMEOUT))?;
    connection.set_write_timeout(Some(IDLE_TIMEOUT))?;
    loop {
        let mut length = [0; 4];
        connection.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > PATH_REQUEST_BYTES_MAX + LISTS_BYTES_MAX {
            return Err(Errno::EMSGSIZE.into());
        }
        let mut request = vec![0; length];
        connection.read_exact(&mut request)?;
        let mut body = None;
        let result = match PathRequest::decode(&request).map_err(io::Error::other)? {
            PathRequest::Stat(stat) => fs::metadata(OsStr::from_bytes(stat.path)).map(|found| PathStatus {
                device: found.dev(),
                inode: found.ino(),
                ..SUCCESS
            }),
            PathRequest::Pin(paths) => pin(&paths, state).map(|()| SUCCESS),
            PathRequest::PinMany(many) => {
                pin(&PinPaths { paths: many.paths.0, ..many.request }, state).map(|()| SUCCESS)
            }
            PathRequest::Remember(paths) => remember(&paths, state).map(|()| SUCCESS),
            PathRequest::Watch(id) => return watch(connection, id, state),
            PathRequest::Sample(paths) => super::source_sample::sample(&paths, own_files).map(|sampled| {
                body = Some(sampled);
                SUCCESS
            }),
        };
        let status = result.unwrap_or_else(|error| PathStatus {
            errno: error.raw_os_error().unwrap_or(Errno::EIO as i32).cast_unsigned(),
            ..SUCCESS
        });
        let mut response = [0; PATH_STATUS_BYTES];
        status.encode(&mut response).map_err(io::Error::other)?;
        connection.write_all(&response)?;
        if let Some(body) = body {
            connection.write_all(&(body.len() as u32).to_le_bytes())?;
            connection.write_all(&body)?;
        }
    }
}

fn watch(connection: UnixStream, id: u64, state: &Path) -> io::Result<()> {
    // Control reads nothing while it stores a watch's pins.
    connection.set_write_timeout(None)?;
    if let Err(error) = dwcp_watch::serve(connection, Memory::of_node(state)) {
        tracing::warn!(watch = id, %error, "a watcher has failed");
    }
    Ok(())
}

fn pin(request: &PinPaths<'_>, state: &Path) -> io::Result<()> {
    let files = JobFiles::local(state, request.job);
    super::pins::pin(files, &roots(request)?, &MountTable::read()?, request.deletes)?.stored
}

fn remember(request: &PinPaths<'_>, state: &Path) -> io::Result<()> {
    let run = Run { roots: &roots(request)?, handles_absent_mounts: true, ..Run::default() };
    match Memory::of_node(state).check(&run, |_, _| Reach::Inside) {
        Err(Refused::Unreadable(error)) => Err(error),
        // If a disk is missing already, the first run reports that.
        Ok(_) | Err(Refused::Changed(_) | Refused::UnknownDisk(_)) => Ok(()),
    }
}

fn roots(request: &PinPaths<'_>) -> io::Result<Vec<JobRoot>> {
    let role = if request.are_sources { Role::Source } else { Role::Destination };
    let roots = strings(request.paths).map(|path| path.map(|path| JobRoot::local(path, role)));
    roots.collect::<Result<_, _>>().map_err(io::Error::other)
}

const SUCCESS: PathStatus = PathStatus { errno: 0, device: 0, inode: 0 };
const CONNECTIONS_MAX: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
