//! Makes the cluster's members data peers. A [`Mesh`] combines the active configuration with the roster, and decides
//! what each member is called in the dataplane and which exports it may use.
//!
//! The active configuration itself never lists members, so they are not saved as peers, and code that reads it grants
//! them nothing.
mod rights;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_config::{ADDRESSES_MAX, Addresses, Config, Export, Identity, MemberSelector, Peer};
use serde::{Deserialize, Serialize};

pub use rights::{Basis, Right, Target};
pub use routes::Roles;

/// The configured peers and the cluster's members together.
#[derive(Debug)]
pub struct Mesh {
    /// The active configuration, with the members that are not configured peers appended to `peers`.
    pub config: Config,
    /// The number of configured peers at the start of `config.peers`.
    configured: usize,
    membership: Membership,
}

/// The part of the roster that access decisions need. It is empty outside a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// This node's fingerprint.
    pub local: [u8; 32],
    /// All members, including this node.
    pub members: Vec<Member>,
}

/// One member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its name in the cluster.
    pub name: String,
    /// SHA-256 of its certificate.
    pub fingerprint: [u8; 32],
    /// Its site.
    pub site: String,
    /// Its confirmed region.
    pub region: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// `None` if the member has not published one, because it only dials out or has only just joined.
    pub data_address: Option<String>,
    /// The member's `fleet.data_addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_addresses: Vec<String>,
    /// Its roles in the routes between members.
    #[serde(default)]
    pub roles: Roles,
}

impl Member {
    /// Whether a selector includes it.
    pub fn matches(&self, selector: &MemberSelector) -> bool {
        selector.matches(&self.name, &self.site, &self.region, &self.labels)
    }

    /// The further addresses that this node dials. A member can publish anything, so they are validated here.
    fn usable_addresses(&self) -> Addresses {
        let Some(first) = &self.data_address else { return Addresses::default() };
        let mut seen = BTreeSet::from([first]);
        let is_usable = |address: &&String| {
            dwcp_config::is_host_and_port(address) && address.chars().all(|c| c.is_ascii_graphic())
        };
        let usable = self.further_addresses.iter().filter(is_usable).filter(|address| seen.insert(address));
        Addresses(usable.take(ADDRESSES_MAX - 1).cloned().collect())
    }
}

impl Mesh {
    /// Adds the members to the configured peers.
    pub fn new(config: &Config, membership: Membership) -> Self {
        let mut config = config.clone();
        let configured = config.peers.len();
        let mut taken = config.peers.iter().map(|peer| peer.name.clone()).collect();
        for member in membership.members.iter().filter(|member| member.fingerprint != membership.local) {
            // The member has announced neither an address nor that it has none, so no route to it is known.
            if member.data_address.is_none() && !member.roles.dials_out {
                continue;
            }
            let address = member.data_address.clone().unwrap_or_default();
            let addresses = member.usable_addresses();
            // The dataplane identifies a peer by its fingerprint, so a configured peer keeps its name and settings.
            if let Some(peer) =
                config.peers[..configured].iter_mut().find(|peer| peer.identity.0 == member.fingerprint)
            {
                if peer.address.is_empty() {
                    peer.address = address;
                    peer.addresses = addresses;
                }
            } else if let Some(name) = free_name(&taken, member) {
                taken.insert(name.clone());
                let identity = Identity(member.fingerprint);
                config.peers.push(Peer { name, address, addresses, identity, ..Peer::default() });
            }
        }
        Self { config, configured, membership }
    }

    /// All members.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The peers in the configuration. Only these are meant by `peers: all` and by `*` in `tunnels.allow`, unless
    /// they have `named_only`.
    pub fn configured_peers(&self) -> &[Peer] {
        &self.config.peers[..self.configured]
    }

    /// The member with this fingerprint.
    pub fn member(&self, fingerprint: &[u8; 32]) -> Option<&Member> {
        self.membership.members.iter().find(|member| member.fingerprint == *fingerprint)
    }

    /// The member with this name.
    pub fn member_named(&self, name: &str) -> Option<&Member> {
        self.membership.members.iter().find(|member| member.name == name)
    }

    /// This node, if it is a member.
    pub fn local(&self) -> Option<&Member> {
        self.member(&self.membership.local)
    }

    /// The name of a node in the dataplane. It can differ from the node's name in the cluster.
    pub fn peer_name(&self, fingerprint: &[u8; 32]) -> Option<&str> {
        self.config.peers.iter().find(|peer| peer.identity.0 == *fingerprint).map(|peer| peer.name.as_str())
    }

    /// The peer that a user means by `name`. A peer's name takes precedence over a member's.
    pub fn resolve_peer(&self, name: &str) -> Option<&str> {
        let peer = self.config.peers.iter().find(|peer| peer.name == name).map(|peer| peer.name.as_str());
        peer.or_else(|| self.peer_name(&self.member_named(name)?.fingerprint))
    }

    /// The name and the `within` of each export that contains `path` or is contained in it.
    pub fn confinements<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = (&'a str, &'a MemberSelector)> {
        let overlaps =
            move |export: &&Export| export.path.starts_with(path) || path.starts_with(&export.path);
        let exports = self.config.exports.iter().filter(overlaps);
        exports.filter_map(|export| Some((export.name.as_str(), export.within.as_ref()?)))
    }
}

/// A name that no other peer has. A member must never inherit the rights or the transfers of a configured peer with
/// its name. No configured peer has a `+` in its name.
fn free_name(taken: &BTreeSet<String>, member: &Member) -> Option<String> {
    if !dwcp_config::is_selector_word(&member.name) {
        // Release 0.1.0 admitted members with any printable name.
        let digits = hex::encode(&member.fingerprint[..8]);
        return Some(format!("member+{digits}")).filter(|name| !taken.contains(name));
    }
    let names = [member.name.clone(), format!("{}+member", member.name)];
    names.into_iter().find(|name| !taken.contains(name))
}

impl Mesh {
    /// A mesh with the configuration `yaml`, in which `FINGERPRINT_n` stands for the fingerprint `[n; 32]`. Each member
    /// is given as its name and region, and member `n` has the fingerprint `[n; 32]`. Member 0 is this node.
    #[doc(hidden)]
    pub fn for_test(yaml: &str, members: &[(&str, &str)]) -> Self {
        let yaml = (1..10).fold(yaml.to_owned(), |yaml, number| {
            yaml.replace(&format!("FINGERPRINT_{number}"), &format!("'{}'", Identity([number; 32])))
        });
        let members = members.iter().zip(0..).map(|(member, number)| Member {
            name: member.0.to_owned(),
            fingerprint: [number; 32],
            site: member.0.to_owned(),
            region: member.1.to_owned(),
            labels: BTreeMap::new(),
            data_address: Some(format!("192.0.2.{number}:9000")),
            further_addresses: Vec::new(),
            roles: Roles::default(),
        });
        let config = dwcp_config::parse(&yaml, "test.yaml").expect("a test has a valid configuration");
        Self::new(&config, Membership { local: [0; 32], members: members.collect() })
    }
}

/// The most specific export that has `path`, and the part of the path below it.
pub fn covering<'a>(mesh: &'a Mesh, path: &'a [u8]) -> Option<(&'a Export, &'a [u8])> {
    let all = mesh.config.exports.iter().filter_map(|export| Some((export, below(export, path)?)));
    all.min_by_key(|(_, relative)| relative.len())
}

/// The part of `path` below the export. `path` is either `/absolute/path` or `name/relative/path`.
fn below<'a>(export: &Export, path: &'a [u8]) -> Option<&'a [u8]> {
    let directory = export.path.as_os_str().as_bytes();
    let directory = &directory[..directory.iter().rposition(|&byte| byte != b'/').map_or(0, |last| last + 1)];
    let prefix = if path.starts_with(b"/") { directory } else { export.name.as_bytes() };
    match path.strip_prefix(prefix)? {
        [] => Some(&[]),
        [b'/', rest @ ..] => Some(rest),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [(&str, &str); 4] = [("here", "eu"), ("paris", "eu"), ("lima", "sa"), ("old name", "eu")];

    fn names(mesh: &Mesh) -> Vec<&str> {
        mesh.config.peers.iter().map(|peer| peer.name.as_str()).collect()
    }

    /// The peers that have a right to `target`.
    fn users<'a>(mesh: &'a Mesh, target: Target<'_>) -> Vec<&'a str> {
        let has_right =
            |peer: &&Peer| mesh.rights(&peer.identity.0).iter().any(|right| right.target == target);
        mesh.config.peers.iter().filter(has_right).map(|peer| peer.name.as_str()).collect()
    }

    #[test]
    fn other_members_with_a_data_address_become_peers() {
        let mesh = Mesh::for_test("", &MEMBERS);
        assert_eq!(names(&mesh), ["paris", "lima", "member+0303030303030303"]);
        assert_eq!(mesh.config.peers[1].address, "192.0.2.2:9000");
        assert!(mesh.configured_peers().is_empty());

        let mut membership = mesh.membership().clone();
        membership.members[1].data_address = None;
        membership.members.pop();
        assert_eq!(names(&Mesh::new(&Config::default(), membership)), ["lima"]);
    }

    #[test]
    fn a_configured_peer_with_the_same_fingerprint_keeps_its_name() {
        let peers =
            "peers: [{name: p, identity: FINGERPRINT_1}, {name: l, address: 'l:1', identity: FINGERPRINT_2}]";
        let mesh = Mesh::for_test(peers, &MEMBERS[..3]);
        assert_eq!(names(&mesh), ["p", "l"]);
        assert_eq!([&mesh.config.peers[0].address, &mesh.config.peers[1].address], ["192.0.2.1:9000", "l:1"]);
        assert_eq!(["paris", "p", "here"].map(|name| mesh.resolve_peer(name)), [Some("p"), Some("p"), None]);
    }

    #[test]
    fn a_members_further_addresses_are_validated_and_bounded() {
        let mut membership = Mesh::for_test("", &MEMBERS[..2]).membership().clone();
        let published = ["192.0.2.1:9000", "no port", "[::1%\n]:1", "a:1", "a:1", "b:1", "c:1", "d:1"];
        membership.members[1].further_addresses = published.map(String::from).into();
        let mesh = Mesh::new(&Config::default(), membership);
        assert_eq!(mesh.config.peers[0].addresses.0, ["a:1", "b:1", "c:1"]);
    }

    #[test]
    fn a_member_does_not_inherit_from_a_peer_with_its_name() {
        let yaml = "peers: [{name: paris, identity: FINGERPRINT_9}]\n\
                    exports: [{name: a, path: /a, peers: [paris]}, {name: b, path: /b, members: [paris]}]";
        let mesh = Mesh::for_test(yaml, &MEMBERS[..2]);
        assert_eq!(names(&mesh), ["paris", "paris+member"]);
        assert_eq!(mesh.resolve_peer("paris"), mesh.peer_name(&[9; 32]));
        let [for_peer, for_member] = &mesh.config.exports[..] else { panic!() };
        assert!(mesh.is_listed_peer(for_peer, &[9; 32]) && !mesh.is_listed_peer(for_peer, &[1; 32]));
        assert!(!mesh.is_listed_peer(for_member, &[9; 32]));
        assert_eq!(users(&mesh, Target::Export(for_member)), ["paris+member"]);
    }

    #[test]
    fn a_tunnel_rule_selects_members_unless_a_peer_has_its_name() {
        let peers = "peers: [{name: paris, identity: FINGERPRINT_9}, {name: l, identity: FINGERPRINT_2}]";
        for (selector, expected) in [
            ("paris", &["paris"][..]),
            ("paris+member", &["paris+member"]),
            ("lima,rome", &["l"]),
            ("region=eu", &["paris+member"]),
            ("all", &["l", "paris+member"]),
            ("*", &["paris", "l"]),
            ("region=us", &[]),
        ] {
            let yaml = format!("{peers}\ntunnels: {{allow: ['{selector}:db:5432']}}");
            let mesh = Mesh::for_test(&yaml, &MEMBERS[..3]);
            assert_eq!(users(&mesh, Target::Tunnel(&mesh.config.tunnels.allow[0])), expected, "{selector}");
        }
    }

    #[test]
    fn only_selected_members_use_an_export_directly() {
        for (keys, expected) in [
            ("peers: all", &[][..]),
            ("members: all", &["paris", "lima"]),
            ("members: region=sa", &["lima"]),
            ("members: all, within: region=eu", &["paris"]),
            ("members: all, within: region=eu, access: write", &["paris", "lima"]),
            ("members: all}, {name: eu, path: /e/eu, within: region=eu", &["paris"]),
            ("members: all, pool: 1GB", &[]),
        ] {
            let mesh = Mesh::for_test(&format!("exports: [{{name: e, path: /e, {keys}}}]"), &MEMBERS[..3]);
            assert_eq!(users(&mesh, Target::Export(&mesh.config.exports[0])), expected, "{keys}");
        }
    }
}
