//! The rate and lane limits allocated to the node, each peer and each traffic class. They are derived from every
//! runtime configuration sent to the dataplane; the store records only changes.
use dwcp_config::Config;

/// What an allocation applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Node,
    Peer,
    Class,
}

impl Scope {
    pub(crate) const ALL: [Self; 3] = [Self::Node, Self::Peer, Self::Class];

    /// The name used in the store and the API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Peer => "peer",
            Self::Class => "class",
        }
    }
}

/// Limits; 0 means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AllocationLimits {
    /// Aggregate rate in bytes per second.
    pub(crate) rate: u64,
    /// Per-connection rate in bytes per second.
    pub(crate) flow_rate: u64,
    /// Minimum number of lanes while backlogged.
    pub(crate) lanes_min: u64,
    /// Maximum number of lanes.
    pub(crate) lanes_max: u64,
}

/// The limits of the node, a peer or a class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Allocation {
    pub(crate) scope: Scope,
    /// Empty for the node.
    pub(crate) name: String,
    /// `None` if the entry was removed.
    pub(crate) limits: Option<AllocationLimits>,
}

/// All allocations of a runtime configuration. `total` and `peers` are the current rate limits in bytes per second, for
/// the node and for each peer in configuration order.
pub(crate) fn configured(config: &Config, total: u64, peers: &[u64]) -> Vec<Allocation> {
    let transport = &config.transport;
    let (lanes_min, lanes_max) = (transport.min_streams.into(), transport.max_streams.into());
    let node = AllocationLimits { rate: total, flow_rate: 0, lanes_min, lanes_max };
    let one = |scope, name: &str, limits| Allocation { scope, name: name.to_owned(), limits: Some(limits) };
    let mut all = vec![one(Scope::Node, "", node)];
    for (peer, &rate) in config.peers.iter().zip(peers) {
        all.push(one(Scope::Peer, &peer.name, AllocationLimits { rate, ..AllocationLimits::default() }));
    }
    for (name, class) in config.classes.named() {
        let (rate, flow_rate) = (class.peer_rate.bytes_per_s(), class.flow_rate.bytes_per_s());
        all.push(one(
            Scope::Class,
            name,
            AllocationLimits { rate, flow_rate, ..AllocationLimits::default() },
        ));
    }
    all
}

/// The allocations that were added, changed or removed since `before`.
pub(crate) fn changes(before: &[Allocation], configured: &[Allocation]) -> Vec<Allocation> {
    let is_same = |a: &Allocation, b: &Allocation| (a.scope, &a.name) == (b.scope, &b.name);
    let removed =
        before.iter().filter(|old| old.limits.is_some() && !configured.iter().any(|new| is_same(old, new)));
    let removed = removed.map(|old| Allocation { limits: None, ..old.clone() });
    configured.iter().filter(|new| !before.contains(new)).cloned().chain(removed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocate(text: &str, peers: &[u64]) -> Vec<Allocation> {
        configured(&dwcp_config::parse(text, "f.yaml").unwrap(), 1000, peers)
    }

    #[test]
    fn only_changes_are_reported() {
        let peers = |names: &str| {
            let identity = "identity: 'sha256:00112233445566778899aabbccddeeff00112233445566778899aabbccddee";
            let entry = |(at, name): (usize, &str)| format!("{{name: {name}, {identity}{at:02x}'}}");
            format!("peers: [{}]\n", names.split(' ').enumerate().map(entry).collect::<Vec<_>>().join(", "))
        };
        let first = allocate(&peers("a b"), &[0, 5]);
        assert_eq!(first.len(), 1 + 2 + 4);
        assert_eq!(changes(&[], &first), first);
        assert_eq!(changes(&first, &first), []);
        let second = allocate(&format!("{}classes: {{bulk: {{flow_rate: 8Mbps}}}}\n", peers("b")), &[5]);
        let changed = changes(&first, &second);
        let changed =
            changed.iter().map(|one| (one.name.as_str(), one.limits.map(|limits| limits.flow_rate)));
        assert_eq!(changed.collect::<Vec<_>>(), [("bulk", Some(1_000_000)), ("a", None)]);
    }
}
