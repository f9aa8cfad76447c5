//! Decides how pairing changes the peers and exports. It changes nothing itself.
//!
//! A peer that pairing adds has `named_only`, so an export for `all` peers and a tunnel rule for `*` do not include it.
use std::path::Path;

use dwcp_config::{Changes, Config, Export, ExportPeers, Identity, Overrides, Peer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::mesh::Mesh;
use crate::node::own_files::overlaps;

/// What an invitation grants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Terms {
    pub(super) export: String,
    pub(super) path: String,
    pub(super) access: String,
    /// The name that the operator has chosen for the invited node.
    pub(super) peer: Option<String>,
}

impl Terms {
    /// Why these terms and those of an open invitation cannot both be granted.
    pub(super) fn conflict_with(&self, open: &Self) -> Option<String> {
        let is_same_directory = Path::new(&self.path) == Path::new(&open.path);
        if self.export == open.export && !(is_same_directory && self.access == open.access) {
            let Self { export, access, path, .. } = open;
            return Some(format!(
                "uses the name `{export}` for {access} access to {path}, so pass --name NAME"
            ));
        }
        let is_nested = !is_same_directory && overlaps(Path::new(&self.path), Path::new(&open.path));
        is_nested.then(|| format!("is for {}, which overlaps this directory", open.path))
    }
}

/// The active configuration.
pub(super) struct Configuration<'a> {
    pub(super) config: &'a Config,
    /// Only the entries in here can be changed. The others are in files.
    pub(super) overrides: &'a Overrides,
    pub(super) mesh: &'a Mesh,
}

impl Configuration<'_> {
    /// The configured peer with this fingerprint.
    pub(super) fn peer(&self, fingerprint: &[u8; 32]) -> Option<&Peer> {
        self.config.peers.iter().find(|peer| peer.identity.0 == *fingerprint)
    }

    /// The name for a node: the one that it has here already, else `wanted` if no other node has or is promised it.
    pub(super) fn name_for(&self, fingerprint: &[u8; 32], wanted: &str) -> Result<String, String> {
        if let Some(peer) = self.peer(fingerprint) {
            return Ok(peer.name.clone());
        }
        // A member keeps its name, because transfers and tunnel rules may refer to it.
        let as_member = self.mesh.peer_name(fingerprint).filter(|name| dwcp_config::check_name(name).is_ok());
        if let Some(name) = as_member {
            return Ok(name.to_owned());
        }
        dwcp_config::check_name(wanted)?;
        // A rule may name a member that has not joined yet, and a peer with that name would get its rights.
        let tunnels = &self.config.tunnels;
        let mut allowed =
            tunnels.allow.iter().filter_map(|allow| allow.peer.as_deref()).flat_map(|it| it.split(','));
        let is_taken = ["", "all"].contains(&wanted)
            || self.mesh.resolve_peer(wanted).is_some()
            || self.mesh.member_named(wanted).is_some()
            || allowed.any(|name| name == wanted)
            || tunnels.listen.iter().any(|tunnel| tunnel.peer == wanted);
        if is_taken {
            return Err(format!(
                "the name `{wanted}` is in use for another node; choose one with --peer NAME"
            ));
        }
        Ok(wanted.to_owned())
    }

    /// Gives the node `fingerprint`, which [`Self::name_for`] has called `name`, the export of `terms`.
    pub(super) fn grant(&self, terms: &Terms, fingerprint: &[u8; 32], name: &str) -> Result<Changes, String> {
        let mut changes = Changes::new();
        if self.peer(fingerprint).is_none() {
            let entry = json!({"identity": Identity(*fingerprint).to_string(), "named_only": true});
            changes.insert(format!("peers.{name}"), Some(entry.to_string()));
        }
        self.check_overlaps(terms)?;
        let entry = match self.export(&terms.export) {
            None => json!({"path": terms.path, "access": terms.access, "peers": [name]}),
            Some(export) => {
                let mut names = self.peers_of_matching(export, terms)?.to_vec();
                if names.iter().any(|listed| listed == name) {
                    return Ok(changes);
                }
                names.push(name.to_owned());
                self.entry_with("exports", &export.name, "peers", json!(names))?
            }
        };
        changes.insert(format!("exports.{}", terms.export), Some(entry.to_string()));
        Ok(changes)
    }

    /// Whether the node still has the export of `terms`.
    pub(super) fn has_grant(&self, terms: &Terms, fingerprint: &[u8; 32]) -> bool {
        self.export(&terms.export).is_some_and(|export| self.mesh.is_listed_peer(export, fingerprint))
    }

    /// Takes these exports from a peer. An export that no node may use any more is removed, unless it has settings that
    /// the operator has added.
    pub(super) fn revoke(&self, exports: &[&str], peer: &Peer) -> Result<Changes, String> {
        let mut changes = Changes::new();
        for export in exports.iter().filter_map(|name| self.export(name)) {
            let ExportPeers::Only(names) = &export.peers else {
                if peer.named_only {
                    continue;
                }
                return Err(format!(
                    "the export `{}` is open to all peers; name its peers first",
                    export.name
                ));
            };
            let others: Vec<&String> = names.iter().filter(|name| **name != peer.name).collect();
            if others.len() == names.len() {
                continue;
            }
            let entry = self.entry_with("exports", &export.name, "peers", json!(others))?;
            let (name, path, peers) = (export.name.clone(), export.path.clone(), export.peers.clone());
            let is_plain =
                *export == Export { name, path, access: export.access, peers, ..Export::default() };
            let is_kept = !others.is_empty() || !is_plain;
            changes.insert(format!("exports.{}", export.name), is_kept.then(|| entry.to_string()));
        }
        Ok(changes)
    }

    /// Whether a peer that pairing has added is needed for nothing once it has lost these exports.
    pub(super) fn is_unused_without(&self, exports: &[&str], peer: &Peer) -> bool {
        let mut remaining =
            self.config.exports.iter().filter(|export| !exports.contains(&export.name.as_str()));
        let tunnels = &self.config.tunnels;
        // A peer with an address is one that this node dials, for example because it has accepted that peer's invitation.
        peer.named_only
            && peer.address.is_empty()
            && self.is_changeable("peers", &peer.name)
            && !remaining.any(|export| self.mesh.is_listed_peer(export, &peer.identity.0))
            && !tunnels.allow.iter().any(|allow| self.mesh.tunnel_peers(allow).contains(&peer.name.as_str()))
            && !tunnels.listen.iter().any(|tunnel| tunnel.peer == peer.name)
    }

    /// Lists an inviter, which gets no access to this node. A known peer keeps its entry, but gets an address if it has
    /// none.
    pub(super) fn add_inviter(
        &self,
        fingerprint: &[u8; 32],
        name: &str,
        address: &str,
    ) -> Result<Changes, String> {
        let entry = match self.peer(fingerprint) {
            None => {
                json!({"identity": Identity(*fingerprint).to_string(), "address": address, "named_only": true})
            }
            Some(peer) if peer.address.is_empty() => {
                self.entry_with("peers", name, "address", json!(address))?
            }
            Some(_) => return Ok(Changes::new()),
        };
        Ok(Changes::from([(format!("peers.{name}"), Some(entry.to_string()))]))
    }

    fn export(&self, name: &str) -> Option<&Export> {
        self.config.exports.iter().find(|export| export.name == name)
    }

    /// An invitation for an outer directory would also grant the inner export. One for an inner directory would take it
    /// from the outer export's peers, and those could redirect it with a symbolic link once the outer export is revoked.
    fn check_overlaps(&self, terms: &Terms) -> Result<(), String> {
        let path = Path::new(&terms.path);
        let is_open_twin = |it: &Export| it.path == path && it.within.is_none() && it.pool.is_none();
        let mut others = self.config.exports.iter().filter(|export| !is_open_twin(export));
        others.find(|export| overlaps(path, &export.path)).map_or(Ok(()), |Export { name, path, .. }| {
            Err(format!(
                "the directory overlaps the export `{name}` ({}); choose a separate one",
                path.display()
            ))
        })
    }

    /// The peers of an existing export, if adding one grants exactly `terms`.
    fn peers_of_matching<'a>(&self, export: &'a Export, terms: &Terms) -> Result<&'a [String], String> {
        let (name, access) = (&export.name, export.access.as_str());
        let difference = match &export.peers {
            _ if export.path != Path::new(&terms.path) => {
                format!("is the directory {}", export.path.display())
            }
            _ if export.privileged => "is privileged".to_owned(),
            _ if access != terms.access => format!("has --access {access}"),
            ExportPeers::All => "is for all peers, which never includes an invited one".to_owned(),
            ExportPeers::Only(names) => return Ok(names),
        };
        Err(format!(
            "the export `{name}` {difference}; give the invitation's export another name with --name NAME"
        ))
    }

    fn is_changeable(&self, list: &str, name: &str) -> bool {
        let key = format!("{list}.{name}");
        self.overrides.iter().any(|(changeable, _)| changeable == key)
    }

    /// An existing entry of `peers` or `exports`, with one key replaced.
    fn entry_with(&self, list: &str, name: &str, key: &str, value: Value) -> Result<Value, String> {
        let effective = dwcp_config::effective(self.config);
        let entry = effective[list].as_array().into_iter().flatten().find(|entry| entry["name"] == name);
        let Some(Value::Object(entry)) = entry.filter(|_| self.is_changeable(list, name)) else {
            return Err(format!(
                "{list}.{name} is defined in a configuration file, so its `{key}` must be changed there"
            ));
        };
        let mut entry = entry.clone();
        entry.retain(|key, value| key != "name" && *value != "" && *value != json!([]));
        entry.insert(key.to_owned(), value);
        Ok(entry.into())
    }
}

#[cfg(test)]
mod tests {
    use dwcp_config::Layer;

    use super::*;

    const PARIS: [u8; 32] = [7; 32];

    /// A node whose entries were all added by commands. It is in a cluster with the member `lima`.
    struct Node(Overrides);

    impl Node {
        fn new(entries: &[(&str, &str)]) -> Self {
            let changes = entries.iter().map(|(key, entry)| ((*key).to_owned(), Some((*entry).to_owned())));
            Self(Overrides::default().with(&changes.collect()))
        }

        fn with<T>(&self, work: impl FnOnce(&Configuration<'_>) -> T) -> T {
            let layer = Layer { values: &self.0, name: "overrides" };
            let config = dwcp_config::load_with(None, &[layer], std::iter::empty()).unwrap().config;
            let members = Mesh::for_test("", &[("here", ""), ("lima", "")]).membership().clone();
            work(&Configuration { config: &config, overrides: &self.0, mesh: &Mesh::new(&config, members) })
        }

        fn change(&mut self, decide: impl FnOnce(&Configuration<'_>) -> Result<Changes, String>) {
            self.0 = self.0.with(&self.with(decide).unwrap());
        }

        fn exports_of(&self, fingerprint: &[u8; 32]) -> Vec<String> {
            self.with(|it| {
                let listed =
                    it.config.exports.iter().filter(|export| it.mesh.is_listed_peer(export, fingerprint));
                listed.map(|export| export.name.clone()).collect()
            })
        }
    }

    fn terms(export: &str) -> Terms {
        Terms { export: export.into(), path: "/srv/in".into(), access: "write".into(), peer: None }
    }

    #[test]
    fn neither_side_gets_an_export_for_all_peers() {
        let mut node = Node::new(&[("exports.public", "{path: /srv/public}")]);
        node.change(|it| it.grant(&terms("in"), &PARIS, "paris"));
        node.change(|it| it.add_inviter(&[8; 32], "berlin", "berlin:9000"));
        assert_eq!(node.exports_of(&PARIS), ["in"]);
        assert!(node.exports_of(&[8; 32]).is_empty());
    }

    #[test]
    fn an_existing_export_keeps_its_settings_through_a_grant_and_its_revocation() {
        let entry = "{path: /srv/in, access: write, members: lima, hook: /bin/true, hook_timeout: 5s}";
        let mut node = Node::new(&[("exports.in", entry)]);
        let before = node.with(|it| it.config.exports.clone());
        node.change(|it| it.grant(&terms("in"), &PARIS, "paris"));
        assert_eq!(node.exports_of(&PARIS), ["in"]);
        node.change(|it| it.revoke(&["in"], it.peer(&PARIS).unwrap()));
        assert_eq!(node.with(|it| it.config.exports.clone()), before);
    }

    #[test]
    fn an_existing_export_with_other_terms_is_refused() {
        for (keys, expected) in [
            ("path: /srv/other, access: write, peers: []", "is the directory /srv/other"),
            ("path: /srv/in, access: read-write, peers: []", "has --access read-write"),
            ("path: /srv/in, access: write, peers: [], privileged: true", "is privileged"),
            ("path: /srv/in, access: write", "is for all peers"),
            ("path: /srv, access: write, peers: []", "overlaps"),
            ("path: /srv/in/private, peers: []", "overlaps"),
            ("path: /srv/in, access: write, peers: [], within: region=eu", "overlaps"),
        ] {
            let node = Node::new(&[("exports.in", &format!("{{{keys}}}"))]);
            let error = node.with(|it| it.grant(&terms("in"), &PARIS, "paris")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_new_peer_never_takes_a_name_that_has_rights() {
        let mut node = Node::new(&[("tunnels.allow", "rome:db:5432")]);
        node.change(|it| it.grant(&terms("in"), &PARIS, "paris"));
        for taken in ["paris", "lima", "here", "rome", "all", "a,paris", ""] {
            assert!(node.with(|it| it.name_for(&[8; 32], taken)).is_err(), "{taken}");
        }
        for (fingerprint, expected) in [(PARIS, "paris"), ([1; 32], "lima"), ([8; 32], "new")] {
            assert_eq!(node.with(|it| it.name_for(&fingerprint, "new")).unwrap(), expected);
        }
    }

    #[test]
    fn a_peer_is_unused_only_without_its_last_export() {
        let mut node = Node::new(&[]);
        node.change(|it| it.grant(&terms("a"), &PARIS, "paris"));
        node.change(|it| it.grant(&terms("b"), &PARIS, "paris"));
        let is_unused =
            |node: &Node, lost: &[&str]| node.with(|it| it.is_unused_without(lost, it.peer(&PARIS).unwrap()));
        assert!(!is_unused(&node, &["a"]) && is_unused(&node, &["a", "b"]));
        // This node has accepted an invitation from paris too, and still needs it for that.
        node.change(|it| it.add_inviter(&PARIS, "paris", "paris:9000"));
        assert!(!is_unused(&node, &["a", "b"]));
    }
}
