//! Drives each requested [`Target`] through the allow check, DNS lookup and connect.
use std::sync::Arc;
use std::time::Instant;

use dwcp_engine::ConnectionKey;

use super::EventLoop;
use crate::connector::resolve::Resolved;
use crate::network::peer::PeerName;
use crate::tunnel::poller::Source;
use crate::tunnel::target::{Refusal, Target, TargetAddress, check_target};

impl EventLoop {
    /// Handles new and withdrawn requests, and completed DNS lookups.
    pub(super) fn poll_targets(&mut self) {
        for (peer, key) in std::mem::take(&mut self.withdrawn) {
            let sources = &mut self.poller;
            self.targets.retain(|_, target| {
                let stays = target.key != key || target.peer != peer;
                if !stays {
                    sources.remove(target.number);
                }
                stays
            });
        }
        for (name, key, target) in std::mem::take(&mut self.requested) {
            match check_target(&self.config, &name, &target) {
                Err(refusal) => self.refuse(&name, key, &refusal),
                Ok(address) => {
                    let id = self.poller.number();
                    let mut state = Target::new(name, key, &target, Instant::now());
                    match address {
                        TargetAddress::Address(address) => {
                            // This cannot fail, because an IP literal needs no lookup.
                            drop(state.handle_resolved(Ok(Arc::new([address]))));
                            self.targets.insert(id, state);
                            self.connect(id);
                        }
                        TargetAddress::Path(path) => {
                            state.path = Some(path);
                            self.targets.insert(id, state);
                            self.connect(id);
                        }
                        TargetAddress::Name(name) => {
                            self.targets.insert(id, state);
                            self.names.push((id, name));
                        }
                    }
                }
            }
        }
        self.resolve();
    }

    fn resolve(&mut self) {
        while self.resolver.has_capacity() {
            let Some((id, name)) = self.names.pop() else { break };
            if self.targets.contains_key(&id)
                && let Err(error) = self.resolver.start(id, name)
            {
                tracing::warn!(%error, "cannot start a thread for a DNS lookup");
            }
        }
        while let Some(Resolved { request, addresses }) = self.resolver.take() {
            let Some(target) = self.targets.get_mut(&request) else { continue };
            match target.handle_resolved(addresses) {
                Ok(()) => self.connect(request),
                Err(refusal) => self.drop_target(request, &refusal),
            }
        }
    }

    /// Tries the target's next address.
    fn connect(&mut self, id: u64) {
        let Some(target) = self.targets.get_mut(&id) else { return };
        let started = target.connect_next(Instant::now()).and_then(|stream| {
            self.poller.add(stream, Source::Target(id)).map_err(|error| {
                (dwcp_abi::wire::ErrorCode::Io, format!("the node cannot register another socket: {error}"))
            })
        });
        match started {
            Ok(number) => target.number = number,
            Err(refusal) => self.drop_target(id, &refusal),
        }
    }

    pub(super) fn target_is_writable(&mut self, id: u64) {
        let Some(target) = self.targets.get_mut(&id) else { return };
        let number = target.number;
        match target.finish() {
            None => {
                self.poller.remove(number);
                self.connect(id);
            }
            Some(stream) => {
                let Some(Target { peer, key, text, .. }) = self.targets.remove(&id) else { return };
                self.with_peer(&peer, |peer, cx| peer.connected(key, text, stream, number, cx));
            }
        }
    }

    fn drop_target(&mut self, id: u64, refusal: &Refusal) {
        if let Some(target) = self.targets.remove(&id) {
            self.poller.remove(target.number);
            self.refuse(&target.peer, target.key, refusal);
        }
    }

    fn refuse(&mut self, peer: &PeerName, key: ConnectionKey, refusal: &Refusal) {
        let (code, text) = refusal;
        self.with_peer(peer, |peer, _| peer.refuse(key, *code, text));
    }

    /// Moves targets whose current address timed out to their next one.
    pub(super) fn expire_targets(&mut self, now: Instant) {
        let late: Vec<u64> =
            self.targets.iter().filter(|(_, target)| target.has_timed_out(now)).map(|(id, _)| *id).collect();
        for id in late {
            if let Some(target) = self.targets.get_mut(&id) {
                self.poller.remove(target.number);
                target.record_timeout();
                self.connect(id);
            }
        }
    }
}
