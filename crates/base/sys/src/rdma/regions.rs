//! Registers parts of a proactor's memory with devices, in the background and at their first use. Registration pins
//! every page, so registering the whole pool would also allocate the buffers of hundreds of unused lanes.
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use nix::errno::Errno;

use super::background::{self, DeferredDrop};
use super::raw::Registration;
use super::{Device, ffi};

/// The registered memory of one proactor. No peer can access it.
pub(crate) struct Regions {
    regions: Vec<Arc<Region>>,
    /// Wakes the proactor after a registration.
    wake: Arc<dyn Fn() + Send + Sync>,
}

pub(super) struct Region {
    device: Weak<Device>,
    pub(super) addresses: Range<usize>,
    registration: OnceLock<Result<DeferredDrop<Registration>, Errno>>,
}

impl Regions {
    pub(crate) fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self { regions: Vec::new(), wake: Arc::new(wake) }
    }

    /// Returns the region with these addresses, and starts its registration if it is new.
    pub(super) fn find_or_register(&mut self, device: &Arc<Device>, addresses: Range<usize>) -> Arc<Region> {
        self.regions.retain(|region| !region.is_obsolete());
        let identity = Arc::downgrade(device);
        let matches =
            |region: &&Arc<Region>| region.device.ptr_eq(&identity) && region.addresses == addresses;
        if let Some(region) = self.regions.iter().find(matches) {
            return Arc::clone(region);
        }
        let region = Arc::new(Region { device: identity, addresses, registration: OnceLock::new() });
        self.regions.push(Arc::clone(&region));
        let pending = Arc::clone(&region);
        let device = Arc::clone(device);
        let wake = Arc::clone(&self.wake);
        background::run(move || {
            let result = Registration::new(&device, &pending.addresses, ffi::ACCESS_LOCAL_WRITE);
            pending.registration.get_or_init(|| result.map(DeferredDrop::new));
            wake();
        });
        region
    }
}

impl Region {
    /// The local key, or `None` while the registration is in progress.
    pub(super) fn key(&self) -> Result<Option<u32>, Errno> {
        match self.registration.get() {
            None => Ok(None),
            Some(Ok(registration)) => Ok(Some(registration.keys().0)),
            Some(Err(errno)) => Err(*errno),
        }
    }

    fn is_obsolete(&self) -> bool {
        match self.registration.get() {
            None => false,
            // A registration keeps its device open. Queue pairs that still use it have their own reference.
            Some(Ok(registration)) => registration.device.is_retired(),
            // The limit on locked memory may allow it next time.
            Some(Err(_)) => true,
        }
    }
}
