//! Decides what another node may reach on this one. The dataplane's admission, the checks of orders and pools,
//! revocations and `dwcp access` all take their answer from here.
use dwcp_config::{Access, Export, ExportPeers, MemberSelector, Peer, TunnelAllow};

use super::Mesh;

/// One thing that a node may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Right<'a> {
    /// What it may use.
    pub target: Target<'a>,
    /// Why it may.
    pub basis: Basis,
}

/// What a right opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    /// An export, for transfers and for the orders of a member.
    Export(&'a Export),
    /// An export, for orders only, because a `within` keeps its data from this member.
    Orders(&'a Export),
    /// A pool, in which the member may store data sets.
    Pool(&'a Export),
    /// The targets of an entry in `tunnels.allow`.
    Tunnel(&'a TunnelAllow),
}

/// The part of the configuration that gives a right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// An export's `peers` or a tunnel rule has the node's name.
    Named,
    /// An export is for `all` peers, or a tunnel rule is for `*`.
    AllPeers,
    /// A selector of members includes the node.
    Members,
}

impl Mesh {
    /// Everything that the node with this fingerprint may use. It can have two rights to one export, as a peer and as a
    /// member.
    pub fn rights(&self, fingerprint: &[u8; 32]) -> Vec<Right<'_>> {
        let exports = self.config.exports.iter().flat_map(|export| self.rights_to(export, fingerprint));
        let tunnels = self.config.tunnels.allow.iter().filter_map(|rule| {
            Some(Right { target: Target::Tunnel(rule), basis: self.tunnel_basis(rule, fingerprint)? })
        });
        exports.chain(tunnels).collect()
    }

    /// The part of [`Self::rights`] that concerns one export.
    pub fn rights_to<'a>(
        &self,
        export: &'a Export,
        fingerprint: &[u8; 32],
    ) -> impl Iterator<Item = Right<'a>> + use<'a> {
        let as_peer =
            self.peer_basis(export, fingerprint).map(|basis| Right { target: Target::Export(export), basis });
        let as_member =
            self.member_target(export, fingerprint).map(|target| Right { target, basis: Basis::Members });
        as_peer.into_iter().chain(as_member)
    }

    /// Whether an export admits this node as a configured peer.
    pub fn is_listed_peer(&self, export: &Export, fingerprint: &[u8; 32]) -> bool {
        self.peer_basis(export, fingerprint).is_some()
    }

    /// Whether `all` in an export's `peers` and `*` in `tunnels.allow` include this node.
    pub fn is_among_all_peers(&self, fingerprint: &[u8; 32]) -> bool {
        self.configured_peer(fingerprint).is_some_and(|peer| !peer.named_only)
    }

    fn configured_peer(&self, fingerprint: &[u8; 32]) -> Option<&Peer> {
        self.configured_peers().iter().find(|peer| peer.identity.0 == *fingerprint)
    }

    fn peer_basis(&self, export: &Export, fingerprint: &[u8; 32]) -> Option<Basis> {
        match &export.peers {
            ExportPeers::All => self.is_among_all_peers(fingerprint).then_some(Basis::AllPeers),
            ExportPeers::Only(names) => {
                names.contains(&self.configured_peer(fingerprint)?.name).then_some(Basis::Named)
            }
        }
    }

    fn member_target<'a>(&self, export: &'a Export, fingerprint: &[u8; 32]) -> Option<Target<'a>> {
        let selector = export.members.as_ref()?;
        let member = self.member(fingerprint).filter(|member| member.matches(selector))?;
        if export.pool.is_some() {
            return Some(Target::Pool(export));
        }
        // The dataplane has one access mode for each export, so a member that may not receive the data is excluded
        // from writing too.
        let is_excluded = export.access != Access::Write
            && self.confinements(&export.path).any(|(_, within)| !member.matches(within));
        Some(if is_excluded { Target::Orders(export) } else { Target::Export(export) })
    }

    fn tunnel_basis(&self, rule: &TunnelAllow, fingerprint: &[u8; 32]) -> Option<Basis> {
        let Some(text) = &rule.peer else {
            return self.is_among_all_peers(fingerprint).then_some(Basis::AllPeers);
        };
        let name = self.peer_name(fingerprint)?;
        // A configured peer takes precedence even if it is called `all`.
        if self.configured_peers().iter().any(|peer| peer.name == *text) {
            return (name == text).then_some(Basis::Named);
        }
        match rule.members().ok()? {
            MemberSelector::Names(names) => {
                names.iter().any(|listed| self.resolve_peer(listed) == Some(name)).then_some(Basis::Named)
            }
            selector @ (MemberSelector::All | MemberSelector::Terms(_)) => {
                self.member(fingerprint)?.matches(&selector).then_some(Basis::Members)
            }
        }
    }
}

impl<'a> Target<'a> {
    /// The export or pool, unless the right is to a tunnel.
    pub fn export(self) -> Option<&'a Export> {
        match self {
            Self::Export(export) | Self::Orders(export) | Self::Pool(export) => Some(export),
            Self::Tunnel(_) => None,
        }
    }
}
