//! Describes this node's part in an order for the dataplane.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_orchestration::order::{Ledger, Location, Restored, Role, State};

use crate::fleet::orders::{self, Access};
use crate::fleet::{Fleet, placement};
use crate::mesh::Mesh;
use crate::swarm::{self, DeclaredPart, Origin, Versions};

/// The inputs of one declaration.
pub(super) struct Declaration<'a> {
    pub(super) fleet: &'a Fleet,
    pub(super) mesh: &'a Mesh,
    /// This node's name.
    pub(super) name: &'a str,
    pub(super) ledger: &'a Ledger,
    pub(super) role: Role,
    /// Whether the node is draining or disabled.
    pub(super) is_held: bool,
}

impl Declaration<'_> {
    /// Returns `None` while the source has no data address, or if this node cannot serve a rollback as its source.
    pub(super) fn part(&self, access: Access, versions: Versions) -> Option<DeclaredPart> {
        let Self { ledger, role, .. } = *self;
        let order = &ledger.order;
        let remote = if role == Role::Source { &order.into } else { &order.from };
        let origin = self.origin()?;
        let rank = order.receivers.iter().position(|name| name == self.name);
        let is_repair = self.fleet.orders.book().own.repairing.contains(&ledger.id);
        let part = DeclaredPart {
            key: ledger.swarm_key(),
            attempt: 0,
            role: match (role, &origin) {
                (Role::Receiver, _) => swarm::Role::Receiver,
                (Role::Source, Origin::Member { .. }) => swarm::Role::Source,
                (Role::Source, Origin::Stored { .. }) => swarm::Role::Holder,
            },
            path: access.release.map_or(access.data, |release| release.directory),
            remote_path: if order.dataset().is_some() {
                Vec::new()
            } else {
                remote.path().unwrap_or_default().into()
            },
            options: access.options,
            origin,
            participants: self.peer_names(ledger.swarm()),
            rank: rank.unwrap_or(0) as u16,
            stored: access.stored,
            forwards: rank.is_none() || (self.mesh.config.fleet.forward && !self.is_held),
            rate_limit: orders::rate_limit(order, self.fleet.now().unix_ms),
            paused: ledger.state() == State::Paused || orders::withholds_source(self.fleet, ledger),
            weight: ledger.terms.priority.weight(),
            versions: Versions { is_repair, ..versions },
        };
        let part = match order.restored() {
            Some(target) => self.confine_rollback(part, target)?,
            None => part,
        };
        Some(self.confine_to_overlay(self.confine_copy(part)))
    }

    /// A part serves all its participants, but any member can become a source of a data set's order: it can claim a copy,
    /// or write the order itself. Being a source therefore gives no right to the data.
    fn confine_copy(&self, mut part: DeclaredPart) -> DeclaredPart {
        let order = &self.ledger.order;
        if order.dataset().is_none() {
            return part;
        }
        match self.role {
            // A holder pulls nothing, so it needs only the receivers, whose rights it has checked.
            Role::Source => {
                let receivers = self.ledger.swarm().filter(|name| order.role(name) == Some(Role::Receiver));
                part.participants = self.peer_names(receivers);
            }
            // A receiver must list its sources in order to pull from them, so it can only stop serving altogether.
            Role::Receiver => part.forwards &= placement::may_forward(self.fleet, order),
        }
        part
    }

    /// In a large cluster, a receiver of a standing order dials only the members that are certain to know it.
    fn confine_to_overlay(&self, mut part: DeclaredPart) -> DeclaredPart {
        let roster = Arc::clone(&self.fleet.orders.book().roster);
        let order = &self.ledger.order;
        let is_receiving = self.role == Role::Receiver && !self.ledger.ends.contains_key(self.name);
        if !is_receiving || !roster.is_large() {
            return part;
        }
        let Some(selector) = order.selector() else {
            return part;
        };
        let mut partners = roster.partners(selector).remove(self.name).unwrap_or_default();
        partners.retain(|name| order.role(name) == Some(Role::Receiver));
        // Until the plan arrives, the rank decides whether the part pulls from the source. The plan has the same rule.
        let dials_out = self.mesh.local().is_some_and(|local| local.roles.dials_out);
        let has_supplier = !dials_out && partners.first().is_some_and(|first| *first < self.name);
        part.rank = if has_supplier { u16::MAX } else { 0 };
        let voters = roster.members.iter().take_while(|member| member.is_voter()).map(|voter| &voter.name);
        partners.extend(voters.chain(&order.sources).map(String::as_str));
        let peers = self.peer_names(partners.into_iter());
        part.participants.retain(|peer| peers.contains(peer));
        part
    }

    fn origin(&self) -> Option<Origin> {
        let order = &self.ledger.order;
        let stored = |root: &str| Some(Origin::Stored { root: blake3::Hash::from_hex(root).ok()?.into() });
        if let Some(target) = order.restored() {
            return stored(&target.root);
        }
        if order.from == Location::Pool {
            return stored(order.dataset()?.manifest.as_ref()?);
        }
        let source = self.mesh.member_named(order.sources.first()?)?;
        let name = if self.role == Role::Source {
            &source.name
        } else {
            self.mesh.peer_name(&source.fingerprint)?
        };
        Some(Origin::Member { name: name.to_owned(), fingerprint: source.fingerprint })
    }

    /// The author of a rollback needs only the right to write. A site therefore serves the release only to the members for
    /// which the original order was meant, and only if it has taken part in that order itself.
    fn confine_rollback(&self, mut part: DeclaredPart, target: &Restored) -> Option<DeclaredPart> {
        let original = self.fleet.orders.ledger(target.order).filter(|it| it.order.undone().is_none());
        if self.role == Role::Source {
            // The author's right to read this path has been checked.
            let original = original.filter(|it| it.order.from == self.ledger.order.from)?;
            part.versions.restored_order = Some(original.swarm_key());
            return Some(part);
        }
        let has_received = |it: &&Ledger| {
            it.ends.get(self.name).is_some_and(|end| end.manifest.as_ref() == Some(&target.root))
        };
        let Some(original) = original.as_deref().filter(has_received) else {
            return Some(DeclaredPart { forwards: false, ..part });
        };
        let mut audience: BTreeSet<&str> = original.order.participants().collect();
        if let Some(selector) = original.order.selector().and_then(|selector| selector.parse().ok()) {
            audience.extend(
                self.mesh
                    .membership()
                    .members
                    .iter()
                    .filter(|it| it.matches(&selector))
                    .map(|it| it.name.as_str()),
            );
        }
        part.participants = self.peer_names(self.ledger.swarm().filter(|name| audience.contains(name)));
        Some(part)
    }

    /// The peer names of other members. There may be thousands, so they are not searched for one by one.
    fn peer_names<'n>(&self, names: impl Iterator<Item = &'n str>) -> Vec<String> {
        let members: BTreeMap<_, _> =
            self.mesh.membership().members.iter().map(|it| (it.name.as_str(), it.fingerprint)).collect();
        let peers: BTreeMap<_, _> =
            self.mesh.config.peers.iter().rev().map(|peer| (peer.identity.0, &peer.name)).collect();
        names
            .filter(|name| *name != self.name)
            .filter_map(|name| Some((*peers.get(members.get(name)?)?).clone()))
            .collect()
    }
}
