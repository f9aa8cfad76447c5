//! Drives each requested [`Target`] through the allow check, DNS lookup and connect.
use std::sync::Arc;
use std::time::Instant;

use dwcp_engine::ConnectionKey;

use super::Turn;
use crate::door::PeerName;
use crate::door::resolve::Resolved;
use crate::tunnel::sources::Source;
use crate::tunnel::target::{Asked, Refusal, Target, judge};

impl Turn {
    /// Handles new and withdrawn requests, and completed DNS lookups.
    pub(super) fn see_to_targets(&mut self) {
        for (peer, key) in std::mem::take(&mut self.withdrawn) {
            let sources = &mut self.sources;
            self.targets.retain(|_, target| {
                let stays = target.key != key || target.peer != peer;
                if !stays {
                    sources.forget(target.number);
                }
                stays
            });
        }
        for (name, key, target) in std::mem::take(&mut self.asked) {
            match judge(&self.plan, &name, &target) {
                Err(refusal) => self.refuse(&name, key, &refusal),
                Ok(asked) => {
                    let id = self.sources.number();
                    let mut state = Target::new(name, key, &target, Instant::now());
                    match asked {
                        Asked::Address(address) => {
                            // This cannot fail, because an IP literal needs no lookup.
                            drop(state.handle_resolved(Ok(Arc::new([address]))));
                            self.targets.insert(id, state);
                            self.connect(id);
                        }
                        Asked::Name(name) => {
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
        while self.resolver.has_room() {
            let Some((id, name)) = self.names.pop() else { break };
            if self.targets.contains_key(&id)
                && let Err(error) = self.resolver.start(id, name)
            {
                tracing::warn!(%error, "cannot start a thread for a DNS lookup");
            }
        }
        while let Some(Resolved { order, addresses }) = self.resolver.take() {
            let Some(target) = self.targets.get_mut(&order) else { continue };
            match target.handle_resolved(addresses) {
                Ok(()) => self.connect(order),
                Err(refusal) => self.drop_target(order, &refusal),
            }
        }
    }

    /// Tries the target's next address.
    fn connect(&mut self, id: u64) {
        let Some(target) = self.targets.get_mut(&id) else { return };
        let started = target.connect_next(Instant::now()).and_then(|stream| {
            self.sources.add(stream, Source::Target(id)).map_err(|error| {
                (dwcp_abi::wire::Code::Io, format!("the node cannot register another socket: {error}"))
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
                self.sources.forget(number);
                self.connect(id);
            }
            Some(stream) => {
                let Some(Target { peer, key, text, .. }) = self.targets.remove(&id) else { return };
                self.at_peer(&peer, |peer, cx| peer.connected(key, text, stream, number, cx));
            }
        }
    }

    fn drop_target(&mut self, id: u64, refusal: &Refusal) {
        if let Some(target) = self.targets.remove(&id) {
            self.sources.forget(target.number);
            self.refuse(&target.peer, target.key, refusal);
        }
    }

    fn refuse(&mut self, peer: &PeerName, key: ConnectionKey, (code, text): &Refusal) {
        self.at_peer(peer, |peer, _| peer.refuse(key, *code, text));
    }

    /// Moves targets whose current address timed out to their next one.
    pub(super) fn see_to_late_targets(&mut self, now: Instant) {
        let late: Vec<u64> =
            self.targets.iter().filter(|(_, target)| target.is_late(now)).map(|(id, _)| *id).collect();
        for id in late {
            if let Some(target) = self.targets.get_mut(&id) {
                self.sources.forget(target.number);
                target.note_late();
                self.connect(id);
            }
        }
    }
}
