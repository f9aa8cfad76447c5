//! An open RDMA device with one of its ports, which creates queue pairs. The dataplane opens each port once.
#![expect(unsafe_code, reason = "calls of libibverbs")]

use std::ffi::{CStr, c_void};
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_abi::wire::rdma::QueuePairInfo;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::background::{self, DeferredDrop};
use super::dlopen::{Library, library};
use super::path::Source;
use super::queue_pair::Connected;
use super::raw::Raw;
use super::{
    PathOptions, PortInfo, PortRequest, QueuePair, RdmaError, SharedReceives, ffi, mtu_bytes, sysfs,
};

/// An open device and one of its ports; shared by all its queue pairs.
pub struct Device {
    pub(super) library: &'static Library,
    context: NonNull<ffi::Context>,
    domain: NonNull<c_void>,
    port: PortInfo,
    mtu: u16,
    requires_grh: bool,
    options: PathOptions,
    /// The device has reported `IBV_EVENT_DEVICE_FATAL`. No flag publishes other data, so all use relaxed
    /// ordering.
    has_failed: AtomicBool,
    /// The port's last event was `IBV_EVENT_PORT_ERR`.
    is_down: AtomicBool,
    is_retired: AtomicBool,
}

// SAFETY: libibverbs may be called from several threads at once, also on one context (ibv_create_cq(3) and the others
// serialise inside); the other fields are immutable or atomic.
unsafe impl Send for Device {}
// SAFETY: as above.
unsafe impl Sync for Device {}

impl std::fmt::Debug for Device {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Device").field("port", &self.port).field("mtu", &self.mtu).finish()
    }
}

/// A queue pair that is not connected yet. Its receive requests are already posted.
#[derive(Debug)]
pub struct Prepared {
    raw: DeferredDrop<Raw>,
    end: QueuePairInfo,
}

impl Device {
    /// Opens the device of this name and its port of this number, with default options. An empty name or port 0 selects
    /// an active port, on one of the NUMA nodes in `near` if possible.
    ///
    /// # Errors
    /// [`RdmaError::Unavailable`] describes what is missing.
    pub fn open(name: &str, port: u8, near: &[usize]) -> Result<Arc<Self>, RdmaError> {
        let request = PortRequest { device: name, port, memory_nodes: near, ..PortRequest::default() };
        Self::open_port(request.choose()?, PathOptions::default())
    }

    /// Opens the device of a port that [`PortRequest::choose`] returned.
    ///
    /// # Errors
    /// [`RdmaError`].
    pub fn open_port(facts: PortInfo, options: PathOptions) -> Result<Arc<Self>, RdmaError> {
        let library = library().map_err(|why| RdmaError::Unavailable(why.to_owned()))?;
        background::start()
            .map_err(|error| RdmaError::Unavailable(format!("cannot start a thread: {error}")))?;
        let context = open(library, &facts.device)?;
        // SAFETY: the context is open.
        let domain = unsafe { (library.allocate_domain)(context.as_ptr()) };
        let Some(domain) = NonNull::new(domain) else {
            let errno = Errno::last();
            // SAFETY: the context is open and has no objects.
            unsafe { (library.close)(context.as_ptr()) };
            return Err(RdmaError::Call { call: "cannot allocate a protection domain", errno });
        };
        let mut device = Self {
            library,
            context,
            domain,
            requires_grh: facts.is_ethernet(),
            port: facts,
            mtu: 0,
            options,
            has_failed: AtomicBool::new(false),
            is_down: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
        };
        let attributes = device.query_port()?;
        device.requires_grh |= attributes.flags & ffi::GRH_REQUIRED != 0;
        device.mtu = mtu_bytes(attributes.mtu)
            .ok_or_else(|| RdmaError::Unavailable(format!("{} reports no MTU", device.port.device)))?;
        set_nonblocking(device.device_events())
            .map_err(|errno| RdmaError::Call { call: "cannot poll the device's events", errno })?;
        Ok(Arc::new(device))
    }

    /// The port that it uses.
    #[must_use]
    pub fn port(&self) -> &PortInfo {
        &self.port
    }

    /// Largest packet of the port, in bytes.
    #[must_use]
    pub fn mtu(&self) -> u16 {
        self.mtu
    }

    /// Whether new queue pairs should use this device. The port is queried through this context: after a driver reload,
    /// sysfs shows an active port of the same name, but the old context is dead.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        !self.is_retired() && sysfs::is_active(&self.port.device, self.port.port) && self.query_port().is_ok()
    }

    /// Marks it as no longer used for new queue pairs. Existing ones keep working.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    pub(super) fn options(&self) -> PathOptions {
        self.options
    }

    pub(super) fn source(&self, gid_index: u8) -> Source {
        Source { port: self.port.port, gid_index, requires_grh: self.requires_grh, options: self.options }
    }

    /// Creates a queue pair. `near` is the local address of the TCP connection used for negotiation, and `theirs` is
    /// the peer's queue pair if it is already known. Queue pairs to the same peer may share `receives`. This call
    /// blocks.
    ///
    /// # Errors
    /// [`RdmaError`]: the port has no suitable address, or device resources or the locked memory limit are exhausted.
    pub fn prepare(
        self: &Arc<Self>,
        near: IpAddr,
        theirs: Option<&QueuePairInfo>,
        receives: Option<Arc<SharedReceives>>,
    ) -> Result<Prepared, RdmaError> {
        // A peer must not open lanes faster than the closed ones are destroyed.
        background::wait();
        // The table may have changed since the device was opened.
        let facts = sysfs::port(&self.port.device, self.port.port);
        if !facts.is_active() {
            return Err(RdmaError::Unavailable(format!("{} is down", self.port.device)));
        }
        let gid = facts
            .choose(near, theirs.map(|end| end.gid))
            .ok_or_else(|| RdmaError::Unavailable(format!("{} has no RoCE v2 address", facts.device)))?;
        let raw = Raw::new(self, gid.index, receives)?;
        let end = raw.end(gid.bytes, facts.lid, self.mtu)?;
        Ok(Prepared { raw: DeferredDrop::new(raw), end })
    }

    /// The descriptor for the device's asynchronous events.
    pub(super) fn device_events(&self) -> BorrowedFd<'_> {
        // SAFETY: the context is open while `self` lives.
        let fd = unsafe { self.context.as_ref() }.async_fd;
        // SAFETY: the descriptor is open as long as the context.
        unsafe { BorrowedFd::borrow_raw(fd) }
    }

    /// Reads the pending asynchronous events, and returns why the port is unusable, if it is. Another queue pair may
    /// already have consumed the relevant event, so the state is remembered. Querying the port instead could block.
    pub(super) fn handle_device_events(&self) -> Option<String> {
        let mut event = ffi::AsyncEvent { element: std::ptr::null_mut(), kind: 0 };
        // SAFETY: the context is open, its events do not block, and the event is written during the call.
        while unsafe { (self.library.async_event)(self.context.as_ptr(), &raw mut event) } == 0 {
            tracing::debug!(device = self.port.device, kind = event.kind, "event of an RDMA device");
            // For a port's event, the union holds the port's number as an `int`.
            let is_own_port = event.element.addr() as u32 == u32::from(self.port.port);
            if is_own_port && matches!(event.kind, ffi::PORT_UP | ffi::PORT_DOWN) {
                self.is_down.store(event.kind == ffi::PORT_DOWN, Ordering::Relaxed);
            }
            if event.kind == ffi::DEVICE_FATAL {
                self.has_failed.store(true, Ordering::Relaxed);
                self.retire();
            }
            // SAFETY: the event was just received and is acknowledged once.
            unsafe { (self.library.acknowledge_async)(&raw mut event) };
        }
        if self.has_failed.load(Ordering::Relaxed) {
            return Some(format!("the device {} reported a fatal error", self.port.device));
        }
        let is_down = self.is_down.load(Ordering::Relaxed);
        is_down.then(|| format!("{} port {} is down", self.port.device, self.port.port))
    }

    /// Whether it was opened for this port.
    #[must_use]
    pub fn is(&self, port: &PortInfo) -> bool {
        (&port.device, port.port) == (&self.port.device, self.port.port)
    }

    fn query_port(&self) -> Result<ffi::PortAttributes, RdmaError> {
        let mut attributes = ffi::PortAttributes::default();
        // SAFETY: the context is open, and the attributes struct is large enough for every version of the library.
        let failed =
            unsafe { (self.library.query_port)(self.context.as_ptr(), self.port.port, &raw mut attributes) };
        if failed != 0 {
            return Err(RdmaError::Call { call: "cannot query the port", errno: Errno::from_raw(failed) });
        }
        if attributes.state != ffi::PORT_ACTIVE {
            return Err(RdmaError::Unavailable(format!("{} is down", self.port.device)));
        }
        Ok(attributes)
    }

    pub(super) fn context(&self) -> *mut ffi::Context {
        self.context.as_ptr()
    }

    pub(super) fn domain(&self) -> *mut c_void {
        self.domain.as_ptr()
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: every object in the domain holds an `Arc` of this device, so none is left.
        let freed = unsafe { (self.library.free_domain)(self.domain.as_ptr()) };
        // SAFETY: the context is open and its last object was the domain.
        let closed = unsafe { (self.library.close)(self.context.as_ptr()) };
        if freed != 0 || closed != 0 {
            tracing::warn!(device = self.port.device, freed, closed, "cannot close an RDMA device");
        }
    }
}

impl Prepared {
    /// The connection parameters to send to the peer.
    #[must_use]
    pub fn end(&self) -> &QueuePairInfo {
        &self.end
    }

    /// Connects it to the peer's queue pair. On RoCE this can block for a second.
    ///
    /// # Errors
    /// [`RdmaError`]: the peer's parameters are invalid or the peer is unreachable from this port.
    pub fn connect(mut self, theirs: &QueuePairInfo) -> Result<QueuePair, RdmaError> {
        theirs.check().map_err(|error| RdmaError::End(error.to_string()))?;
        self.raw.connect(&self.end, theirs)?;
        Ok(QueuePair(Box::new(Connected::new(self.raw, *theirs))))
    }
}

pub(super) fn set_nonblocking(fd: BorrowedFd<'_>) -> Result<(), Errno> {
    let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
    fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK)).map(|_| ())
}

fn open(library: &Library, name: &str) -> Result<NonNull<ffi::Context>, RdmaError> {
    let mut count = 0;
    // SAFETY: `count` is written during the call.
    let list = unsafe { (library.devices)(&raw mut count) };
    if list.is_null() {
        let errno = Errno::last();
        return Err(RdmaError::Call { call: "libibverbs finds no devices", errno });
    }
    let mut context = std::ptr::null_mut();
    let mut errno = None;
    for index in 0..usize::try_from(count).unwrap_or(0) {
        // SAFETY: the list has `count` entries.
        let entry = unsafe { list.add(index) };
        // SAFETY: the entry was written by the library.
        let device = unsafe { *entry };
        // SAFETY: the device comes from the list, which has not been freed.
        let named = unsafe { (library.device_name)(device) };
        // SAFETY: a device name is NUL-terminated and lives as long as the list.
        let named = unsafe { CStr::from_ptr(named) };
        if named.to_bytes() == name.as_bytes() {
            // SAFETY: the device comes from the list.
            context = unsafe { (library.open)(device) };
            errno = Some(Errno::last());
        }
    }
    // SAFETY: the list came from `devices`; an opened device outlives it.
    unsafe { (library.free_devices)(list) };
    match (NonNull::new(context), errno) {
        (Some(context), _) => Ok(context),
        (None, Some(errno)) => Err(RdmaError::Call { call: "cannot open /dev/infiniband/uverbs*", errno }),
        (None, None) => Err(RdmaError::Unavailable(format!(
            "libibverbs has no driver for {name} (Debian: ibverbs-providers), or /dev/infiniband is hidden"
        ))),
    }
}
