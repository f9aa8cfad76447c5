//! Sets up and tears down a star: a network namespace and a TUN device per site, and the relay thread.
use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::sync::mpsc::{self, Sender};
use std::thread::JoinHandle;

use dwcp_sys::tun::{Offload, Tun};

use super::relay::{self, Relay, Request};
use super::snapshot::StarSnapshot;
use super::topology::{Hop, Topology};
use crate::emulator::{DEVICE, DEVICE_PACKETS, StartError};
use crate::namespace::Namespace;

/// A running star. A site has no route to anything but the other sites. Dropping the star stops the relay and releases
/// the namespaces.
#[derive(Debug)]
pub struct Star {
    sites: Vec<Namespace>,
    /// `None` after the relay has been stopped.
    relay: Option<(Sender<Request>, JoinHandle<io::Result<()>>)>,
}

impl Star {
    /// Creates the star.
    ///
    /// # Errors
    /// Fails if a namespace or device cannot be created or configured.
    pub fn start(topology: &Topology) -> Result<Self, StartError> {
        let (mut sites, mut tuns) = (Vec::new(), Vec::new());
        let mtu_bytes = topology.mtu_bytes;
        for number in 0..topology.sites() {
            let site = Namespace::new().map_err(StartError::Namespace)?;
            tuns.push(site.run(|| Tun::open(DEVICE, Offload::On)).map_err(StartError::Device)?);
            site.ip(&format!("link set dev {DEVICE} mtu {mtu_bytes} txqueuelen {DEVICE_PACKETS} up"))
                .and_then(|()| site.ip(&format!("address add {}/24 dev {DEVICE}", Self::address(number))))
                .map_err(StartError::Configuration)?;
            sites.push(site);
        }
        let (relay, (requests, received)) = (Relay::new(tuns, topology), mpsc::channel());
        let thread = std::thread::Builder::new().name("wan".to_owned()).spawn(move || relay.run(&received));
        Ok(Self { sites, relay: Some((requests, thread.map_err(StartError::Configuration)?)) })
    }

    /// The address of a site: 10.79.0.1 for site 0, and so on.
    #[must_use]
    pub fn address(site: usize) -> Ipv4Addr {
        relay::address_of(site)
    }

    /// The namespace of a site.
    ///
    /// # Panics
    /// Panics if the site does not exist.
    #[must_use]
    pub fn site(&self, site: usize) -> &Namespace {
        &self.sites[site]
    }

    /// Changes the rate of a hop within a few milliseconds.
    ///
    /// # Errors
    /// Fails if the relay has stopped because of a system error.
    pub fn set_rate(&self, hop: Hop, rate_bits_per_s: NonZeroU64) -> io::Result<()> {
        self.request(Request::SetRate(hop, rate_bits_per_s))
    }

    /// Returns the current counters.
    ///
    /// # Errors
    /// Fails if the relay has stopped because of a system error.
    pub fn snapshot(&self) -> io::Result<StarSnapshot> {
        let (reply, replied) = mpsc::channel();
        self.request(Request::Snapshot(reply))?;
        let mut snapshot = replied.recv().map_err(|_| stopped())?;
        // Packets that a device dropped never reached the model, so they also invalidate the run.
        for (counters, site) in snapshot.sites.iter_mut().zip(&self.sites) {
            counters.uplink.refused += site.device_drops(DEVICE)?;
        }
        Ok(snapshot)
    }

    /// Stops the star and returns the final counters.
    ///
    /// # Errors
    /// Fails with the relay's error if it stopped earlier.
    pub fn stop(mut self) -> io::Result<StarSnapshot> {
        let snapshot = self.snapshot();
        self.join().and(snapshot)
    }

    fn request(&self, request: Request) -> io::Result<()> {
        self.relay.as_ref().and_then(|(requests, _)| requests.send(request).ok()).ok_or_else(stopped)
    }

    fn join(&mut self) -> io::Result<()> {
        let Some((requests, thread)) = self.relay.take() else { return Ok(()) };
        drop(requests);
        thread.join().unwrap_or_else(|_| Err(stopped()))
    }
}

impl Drop for Star {
    fn drop(&mut self) {
        // An owner that needs the relay's error calls `stop`.
        drop(self.join());
    }
}

fn stopped() -> io::Error {
    io::Error::other("the relay of the star has stopped")
}
