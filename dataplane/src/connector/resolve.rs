//! Asynchronous DNS lookups. The system resolver blocks, so each lookup runs on a short-lived thread. The number of
//! threads is bounded, and they are never joined. Used by [`super::dial`], and by tunnels for their targets.
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use nix::sys::eventfd::EventFd;

/// Runs the lookup threads and collects their results.
#[derive(Debug)]
pub(crate) struct Resolver {
    wake: Arc<EventFd>,
    sender: Sender<Resolved>,
    results: Receiver<Resolved>,
    running: usize,
    threads_max: usize,
}

/// The result of one lookup.
#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) request: u64,
    pub(crate) addresses: io::Result<Arc<[SocketAddr]>>,
}

impl Resolver {
    /// `wake` is signalled whenever a result is available.
    pub(crate) fn new(threads_max: usize, wake: Arc<EventFd>) -> Self {
        let (sender, results) = bounded(threads_max.max(1));
        Self { wake, sender, results, running: 0, threads_max: threads_max.max(1) }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.running < self.threads_max
    }

    /// Resolves `address` (`host:port`); the result carries `request`. Call it only if [`Self::has_capacity`].
    pub(crate) fn start(&mut self, request: u64, address: String) -> io::Result<()> {
        let (sender, wake) = (self.sender.clone(), Arc::clone(&self.wake));
        let spawned = thread::Builder::new().name("dwcp-resolve".to_owned()).spawn(move || {
            let resolved = Resolved { request, addresses: look_up(&address) };
            // These fail only if the owner has stopped and no longer needs the result.
            if sender.send(resolved).is_ok() {
                let _ = wake.write(1);
            }
        });
        spawned.map(|_| self.running += 1)
    }

    /// Returns the next result, if any.
    pub(crate) fn take(&mut self) -> Option<Resolved> {
        let resolved = self.results.try_recv().ok()?;
        self.running -= 1;
        Some(resolved)
    }
}

fn look_up(address: &str) -> io::Result<Arc<[SocketAddr]>> {
    let addresses: Arc<[_]> = address.to_socket_addrs()?.take(ADDRESSES_MAX).collect();
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    Ok(addresses)
}

const ADDRESSES_MAX: usize = 16;
