//! An in-memory FUSE file system with the restrictions and faults of network and object-store mounts. It speaks the few
//! requests that a receiver causes (include/uapi/linux/fuse.h, protocol 7.31) and answers all others with `ENOSYS`.
mod downloads;
mod network;

pub use downloads::Downloaded;

use crate::{Need, require};
use nix::errno::Errno;
use nix::libc::{S_IFDIR, S_IFREG};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::Scope;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How the file system differs from a local one.
#[derive(Debug, Default, Clone, Copy)]
pub struct Quirks {
    /// A write that starts with `!` is accepted and dropped, and `close` returns this error.
    pub close_error: Option<Errno>,
    /// The same, but `fsync` returns the error.
    pub fsync_error: Option<Errno>,
    /// Each of these two errors is returned only once.
    pub reports_once: bool,
    /// The name after `fuse.` in the mount table.
    pub subtype: Option<&'static str>,
    /// Files can only be appended to, until their first `fsync`, and cannot be resized.
    pub sequential: bool,
    /// An empty file reappears after its removal, as it can with `rclone mount`.
    pub keeps_empty_files: bool,
    /// `chmod`, `chown` and `utimensat` return this error.
    pub metadata_error: Option<Errno>,
    /// `rename` returns this error.
    pub rename_error: Option<Errno>,
    /// The owner of all files.
    pub owner: u32,
    /// Times are truncated to a multiple of this; 0 keeps nanoseconds.
    pub granularity_ns: u64,
    /// Each `fsync` is answered after this time. Other requests are served meanwhile.
    pub fsync_delay: Duration,
    /// Requests are served concurrently, and listings include attributes. See [`Mock::set_round_trip`].
    pub is_network: bool,
}

/// Numbers of requests. If the kernel caches nothing, a `stat` by name costs one `lookup` and one `getattr`.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "the names are those of the protocol")]
pub struct Counts {
    pub lookup: usize,
    pub getattr: usize,
    pub open: usize,
    pub opendir: usize,
    pub statfs: usize,
}

/// A mounted file system. It is unmounted when this is dropped.
pub struct Mock {
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

impl Mock {
    /// Creates the directory `path` and mounts an empty file system on it. None if the test must be skipped.
    pub fn mount(path: &Path, quirks: Quirks) -> Option<Self> {
        if !require(&[Need::Fuse]) {
            return None;
        }
        fs::create_dir(path).unwrap();
        let device = File::options().read(true).write(true).open("/dev/fuse").unwrap();
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0,allow_other", device.as_raw_fd());
        let kind = format!("fuse.{}", quirks.subtype.unwrap_or("mock"));
        mount(Some("mock"), path, Some(kind.as_str()), MsFlags::empty(), Some(options.as_str())).unwrap();
        let nodes = vec![Node::default(), Node::new(S_IFDIR | 0o755)];
        let state = Arc::new(Mutex::new(State { quirks, nodes, ..State::default() }));
        let shared = Arc::clone(&state);
        std::thread::spawn(move || {
            if quirks.is_network {
                return network::serve(&device, &shared);
            }
            let arrived = Condvar::new();
            std::thread::scope(|scope| serve(scope, &device, &shared, &arrived));
        });
        Some(Self { path: path.to_owned(), state })
    }

    /// Answers no `fsync` until `count` of them wait together, or for 20 s.
    pub fn hold_fsyncs_until(&self, count: usize) {
        let mut state = self.state.lock().unwrap();
        (state.quirks.fsync_delay, state.fsyncs_awaited) = (Duration::from_secs(20), count);
    }

    /// From now on, a file in the root is overwritten before each `stat` of it. A real writer can be stalled for a whole
    /// read.
    pub fn keep_changing(&self, name: &str) {
        let mut state = self.state.lock().unwrap();
        let node = state.nodes[ROOT].children[name.as_bytes()];
        state.nodes[node].keeps_changing = true;
    }

    /// The largest number of delayed `fsync` calls that were in progress together.
    pub fn concurrent_fsyncs(&self) -> usize {
        self.state.lock().unwrap().fsyncs_peak
    }

    /// The number of requests since [`Mock::take_counts`] that a file server would see. A close is not among them.
    #[must_use]
    pub fn requests(&self) -> usize {
        let state = self.state.lock().unwrap();
        let sent = state.requests.iter().filter(|(opcode, _)| ![FLUSH, RELEASE, RELEASEDIR].contains(opcode));
        sent.map(|(_, count)| count).sum()
    }

    /// The reading requests since the previous call.
    #[must_use]
    pub fn take_counts(&self) -> Counts {
        let requests = std::mem::take(&mut self.state.lock().unwrap().requests);
        let count = |opcode| requests.get(&opcode).copied().unwrap_or(0);
        Counts {
            lookup: count(LOOKUP),
            getattr: count(GETATTR),
            open: count(OPEN),
            opendir: count(OPENDIR),
            statfs: count(STATFS),
        }
    }

    /// Asserts that every file was synced before it was renamed, and every directory after its last change.
    pub fn assert_durable(&self) {
        let state = self.state.lock().unwrap();
        let unsynced = state.nodes.iter().filter(|node| node.mode & S_IFDIR != 0 && node.is_dirty).count();
        let renamed = state.renamed_unsynced;
        drop(state);
        assert_eq!((renamed, unsynced), (0, 0), "files renamed without fsync, directories without fsync");
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        // MNT_FORCE aborts the connection, which ends the serving thread.
        if let Err(errno) = umount2(&self.path, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH) {
            eprintln!("cannot unmount {}: {errno}", self.path.display());
        }
    }
}

fn serve<'a>(scope: &'a Scope<'a, '_>, mut device: &'a File, state: &'a Mutex<State>, arrived: &'a Condvar) {
    let mut buffer = vec![0; 2 * WRITE_BYTES_MAX as usize];
    loop {
        let request = match device.read(&mut buffer) {
            Ok(length) => &buffer[..length],
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(_) => return,
        };
        let (fsync_delay, fsyncs_awaited) = {
            let state = state.lock().unwrap();
            (state.quirks.fsync_delay, state.fsyncs_awaited)
        };
        match u32_at(request, 4) {
            FORGET | BATCH_FORGET | INTERRUPT => {}
            FSYNC | FSYNCDIR if !fsync_delay.is_zero() => {
                let request = request.to_vec();
                scope.spawn(move || {
                    let mut locked = state.lock().unwrap();
                    locked.fsyncs += 1;
                    locked.fsyncs_peak = locked.fsyncs_peak.max(locked.fsyncs);
                    if locked.fsyncs == fsyncs_awaited {
                        arrived.notify_all();
                    }
                    let waits = |state: &mut State| !(1..=state.fsyncs_peak).contains(&fsyncs_awaited);
                    arrived.wait_timeout_while(locked, fsync_delay, waits).unwrap().0.fsyncs -= 1;
                    answer(device, state, &request)
                });
            }
            _ if answer(device, state, request) => {}
            _ => return,
        }
    }
}

/// Returns false if the file system has been unmounted.
fn answer(mut device: &File, state: &Mutex<State>, request: &[u8]) -> bool {
    let (opcode, unique, node) = (u32_at(request, 4), &request[8..16], u64_at(request, 16) as usize);
    *state.lock().unwrap().requests.entry(opcode).or_default() += 1;
    let result = state.lock().unwrap().handle(opcode, node, &request[40..]);
    let (error, body) = result.map_or_else(|errno| (-(errno as i32), Vec::new()), |body| (0, body));
    let reply = [&u32s(&[16 + body.len() as u32, error as u32]), unique, &body].concat();
    device.write(&reply).is_ok()
}

#[derive(Default)]
struct State {
    quirks: Quirks,
    /// By inode number.
    nodes: Vec<Node>,
    renamed_unsynced: usize,
    /// The delayed `fsync` calls that are waiting, and the most that ever did.
    fsyncs: usize,
    fsyncs_peak: usize,
    /// `fsync` has no more delay once this many calls have waited together; 0 = never.
    fsyncs_awaited: usize,
    /// The number of requests by opcode.
    requests: BTreeMap<u32, usize>,
    network: network::Network,
    downloads: downloads::Downloads,
}

#[derive(Default)]
struct Node {
    mode: u32,
    modified_ns: u64,
    changed_ns: u64,
    content: Vec<u8>,
    children: BTreeMap<Vec<u8>, usize>,
    /// Changed since its last `fsync`.
    is_dirty: bool,
    was_synced: bool,
    has_lost_a_write: bool,
    /// See [`Mock::keep_changing`].
    keeps_changing: bool,
}

impl Node {
    fn new(mode: u32) -> Self {
        Self { mode, modified_ns: now_ns(), changed_ns: now_ns(), ..Self::default() }
    }

    /// `Vec::resize` fills byte by byte in an unoptimised build.
    fn resize(&mut self, length: usize) {
        self.content.truncate(length);
        self.content.extend_from_slice(&vec![0; length - self.content.len()]);
    }
}

impl State {
    fn handle(&mut self, opcode: u32, node: usize, body: &[u8]) -> Result<Vec<u8>, Errno> {
        let opened = vec![0; 16];
        if matches!(opcode, SETATTR | MKDIR | CREATE | WRITE | UNLINK | RMDIR | RENAME) {
            self.nodes[node].changed_ns = now_ns();
        }
        if opcode == GETATTR && self.nodes[node].keeps_changing {
            self.write(node, 0, &now_ns().to_be_bytes())?;
        }
        match opcode {
            INIT if self.quirks.is_network => return Ok(network::init(body)),
            INIT => return Ok([u32s(&[7, 31, 0, BIG_WRITES, 0, WRITE_BYTES_MAX, 1]), vec![0; 36]].concat()),
            LOOKUP => return Ok(self.entry(*self.nodes[node].children.get(name(body)).ok_or(Errno::ENOENT)?)),
            GETATTR => return Ok([u64s(&[self.network.cache_s(), 0]), self.attributes(node)].concat()),
            SETATTR => return self.set_attributes(node, body).and_then(|()| self.handle(GETATTR, node, b"")),
            MKDIR => return Ok(self.create(node, name(&body[8..]), S_IFDIR | u32_at(body, 0))),
            CREATE => {
                return Ok([self.create(node, name(&body[16..]), S_IFREG | u32_at(body, 4)), opened].concat());
            }
            OPEN => return Ok(u64s(&[self.downloads.open(), 0])),
            OPENDIR => return Ok(opened),
            READ => {
                let (content, offset) = (&self.nodes[node].content, u64_at(body, 8) as usize);
                let rest = content.get(offset..).unwrap_or_default();
                let bytes = &rest[..rest.len().min(u32_at(body, 16) as usize)];
                self.downloads.record_read(u64_at(body, 0), offset..offset + bytes.len());
                return Ok(bytes.to_vec());
            }
            WRITE => return self.write(node, u64_at(body, 8) as usize, &body[40..]),
            READDIR => return Ok(self.list(node, u64_at(body, 8) as usize, u32_at(body, 16) as usize)),
            READDIRPLUS => {
                return Ok(self.list_with_attributes(
                    node,
                    u64_at(body, 8) as usize,
                    u32_at(body, 16) as usize,
                ));
            }
            STATFS => return Ok(vec![0; 80]),
            UNLINK => {
                let file = *self.nodes[node].children.get(name(body)).ok_or(Errno::ENOENT)?;
                if !self.quirks.keeps_empty_files || !self.nodes[file].content.is_empty() {
                    self.nodes[node].children.remove(name(body));
                }
            }
            RMDIR => self.remove_directory(node, name(body))?,
            RENAME => self.rename(node, body)?,
            FLUSH => self.report(self.quirks.close_error, node)?,
            FSYNC | FSYNCDIR => {
                self.report(self.quirks.fsync_error, node)?;
                (self.nodes[node].is_dirty, self.nodes[node].was_synced) = (false, true);
            }
            RELEASE | RELEASEDIR => {}
            _ => return Err(Errno::ENOSYS),
        }
        Ok(Vec::new())
    }

    /// Returns `error` if a write to the file was dropped.
    fn report(&mut self, error: Option<Errno>, node: usize) -> Result<(), Errno> {
        let Some(errno) = error else { return Ok(()) };
        if !self.nodes[node].has_lost_a_write {
            return Ok(());
        }
        self.nodes[node].has_lost_a_write = !self.quirks.reports_once;
        Err(errno)
    }

    fn create(&mut self, parent: usize, name: &[u8], mode: u32) -> Vec<u8> {
        let node = self.nodes.len();
        self.nodes.push(Node::new(mode));
        self.nodes[parent].children.insert(name.to_vec(), node);
        self.nodes[parent].is_dirty |= mode & S_IFDIR != 0;
        self.entry(node)
    }

    fn write(&mut self, node: usize, offset: usize, bytes: &[u8]) -> Result<Vec<u8>, Errno> {
        let (quirks, node) = (self.quirks, &mut self.nodes[node]);
        if quirks.sequential && (node.was_synced || offset != node.content.len()) {
            return Err(Errno::EINVAL);
        }
        let end = offset + bytes.len();
        node.resize(node.content.len().max(end));
        if bytes.starts_with(b"!") && quirks.close_error.or(quirks.fsync_error).is_some() {
            node.has_lost_a_write = true;
        } else {
            node.content[offset..end].copy_from_slice(bytes);
        }
        (node.is_dirty, node.modified_ns) = (true, now_ns());
        Ok(u32s(&[bytes.len() as u32, 0]))
    }

    fn rename(&mut self, parent: usize, body: &[u8]) -> Result<(), Errno> {
        self.quirks.rename_error.map_or(Ok(()), Err)?;
        let (new_parent, from) = (u64_at(body, 0) as usize, name(&body[8..]));
        let node = self.nodes[parent].children.remove(from).ok_or(Errno::ENOENT)?;
        self.renamed_unsynced += usize::from(self.nodes[node].is_dirty);
        self.nodes[new_parent].children.insert(name(&body[9 + from.len()..]).to_vec(), node);
        self.nodes[new_parent].is_dirty = true;
        Ok(())
    }

    fn remove_directory(&mut self, parent: usize, name: &[u8]) -> Result<(), Errno> {
        let node = *self.nodes[parent].children.get(name).ok_or(Errno::ENOENT)?;
        if !self.nodes[node].children.is_empty() {
            return Err(Errno::ENOTEMPTY);
        }
        self.nodes[parent].children.remove(name);
        Ok(())
    }

    fn set_attributes(&mut self, node: usize, body: &[u8]) -> Result<(), Errno> {
        let (valid, node) = (u32_at(body, 0), &mut self.nodes[node]);
        if valid & SET_SIZE != 0 {
            if self.quirks.sequential {
                return Err(Errno::EPERM);
            }
            node.resize(u64_at(body, 16) as usize);
            (node.is_dirty, node.modified_ns) = (true, now_ns());
            return Ok(());
        }
        self.quirks.metadata_error.map_or(Ok(()), Err)?;
        if valid & SET_MODE != 0 {
            node.mode = u32_at(body, 68);
        }
        if valid & SET_MTIME != 0 {
            node.modified_ns = u64_at(body, 40) * SECOND_NS + u64::from(u32_at(body, 60));
        }
        Ok(())
    }

    fn list(&self, node: usize, offset: usize, bytes_max: usize) -> Vec<u8> {
        let mut listing = Vec::new();
        for (index, (name, child)) in self.nodes[node].children.iter().enumerate().skip(offset) {
            let head = [u64s(&[*child as u64, index as u64 + 1]), u32s(&[name.len() as u32, 0])].concat();
            let mut entry = [&head[..], name].concat();
            entry.resize(entry.len().next_multiple_of(8), 0);
            if listing.len() + entry.len() > bytes_max {
                break;
            }
            listing.extend(entry);
        }
        listing
    }

    /// `fuse_entry_out`.
    fn entry(&self, node: usize) -> Vec<u8> {
        let cache_s = self.network.cache_s();
        [u64s(&[node as u64, 0, cache_s, cache_s, 0]), self.attributes(node)].concat()
    }

    /// `fuse_attr`.
    fn attributes(&self, number: usize) -> Vec<u8> {
        let node = &self.nodes[number];
        let time = node.modified_ns - node.modified_ns % self.quirks.granularity_ns.max(1);
        let (size, seconds, ns) = (node.content.len() as u64, time / SECOND_NS, (time % SECOND_NS) as u32);
        let owner = self.quirks.owner;
        // Only the network mount has a reliable ctime.
        let changed_ns = if self.quirks.is_network { node.changed_ns } else { now_ns() };
        let wide = u64s(&[number as u64, size, size.div_ceil(512), seconds, seconds, changed_ns / SECOND_NS]);
        [wide, u32s(&[ns, ns, 0, node.mode, 1, owner, owner, 0, 4096, 0])].concat()
    }
}

fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64
}

fn name(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(*bytes[at..].first_chunk().unwrap())
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(*bytes[at..].first_chunk().unwrap())
}

fn u32s(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

fn u64s(values: &[u64]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

const ROOT: usize = 1;
const SECOND_NS: u64 = 1_000_000_000;
const WRITE_BYTES_MAX: u32 = 128 << 10;
const BIG_WRITES: u32 = 1 << 5;
const SET_MODE: u32 = 1;
const SET_SIZE: u32 = 1 << 3;
const SET_MTIME: u32 = 1 << 5;

const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const MKDIR: u32 = 9;
const UNLINK: u32 = 10;
const RMDIR: u32 = 11;
const RENAME: u32 = 12;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const FLUSH: u32 = 25;
const INIT: u32 = 26;
const OPENDIR: u32 = 27;
const READDIR: u32 = 28;
const RELEASEDIR: u32 = 29;
const FSYNCDIR: u32 = 30;
const CREATE: u32 = 35;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const READDIRPLUS: u32 = 44;
