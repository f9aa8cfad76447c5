//! Decides how pairing changes the peers and exports. It changes nothing itself.
//!
//! A peer that pairing adds has `named_only`, so an export for `all` peers and a tunnel rule for `*` do not include it.
use std::path::Path;
use std::time::Duration;

use dwcp_config::{Changes, Export, ExportPeers, Identity, Peer, show_duration};
use serde_json::json;

use crate::grants::ledger::Terms;
use crate::grants::{Configuration, peer_list, runs_hook};
use crate::node::own_files::overlaps;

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
        if is_same_directory
            && self.append_only_s != open.append_only_s
            && self.access != "read"
            && open.access != "read"
        {
            return Some("has another --append-only for this directory".to_owned());
        }
        let is_nested = !is_same_directory && overlaps(Path::new(&self.path), Path::new(&open.path));
        is_nested.then(|| format!("is for {}, which overlaps this directory", open.path))
    }
}

impl Configuration {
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
        let is_taken = ["", "all"].contains(&wanted)
            || self.mesh.resolve_peer(wanted).is_some()
            || self.mesh.member_named(wanted).is_some()
            || self.tunnel_use(wanted).is_some();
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
            None => {
                self.check_hook_kept(terms)?;
                let mut entry =
                    json!({"path": terms.path, "access": terms.access, "peers": peer_list(&[name])});
                if let Some(hold_s) = terms.append_only_s {
                    entry["append_only"] = show_duration(Duration::from_secs(hold_s)).into();
                }
                entry.to_string()
            }
            Some(export) => {
                let mut names: Vec<&str> =
                    self.peers_of_matching(export, terms)?.iter().map(String::as_str).collect();
                if names.contains(&name) {
                    return Ok(changes);
                }
                names.push(name);
                self.entry_with("exports", &export.name, "peers", peer_list(&names))?
            }
        };
        changes.insert(format!("exports.{}", terms.export), Some(entry));
        Ok(changes)
    }

    /// The name of the node `fingerprint`, if it already has everything that `terms` grant.
    pub(super) fn holder_of(&self, terms: &Terms, fingerprint: &[u8; 32]) -> Option<&str> {
        let name = &self.peer(fingerprint)?.name;
        let has_name = terms.peer.as_ref().is_none_or(|promised| promised == name);
        let has_export = self.grant(terms, fingerprint, name).is_ok_and(|changes| changes.is_empty());
        (has_name && has_export).then_some(name.as_str())
    }

    /// Takes from a peer each of these exports that names it, unless a file defines that export. One of `invited` is removed
    /// if no node may use it any more, unless it has settings that the operator has added.
    pub(super) fn revoke(&self, exports: &[&str], invited: &[&str], peer: &Peer) -> Result<Changes, String> {
        let mut changes = Changes::new();
        let changeable = exports.iter().filter(|name| self.is_changeable("exports", name));
        for export in changeable.filter_map(|name| self.export(name)) {
            let Some(others) = Self::peers_without(export, &[&peer.name]) else { continue };
            let entry = self.entry_with("exports", &export.name, "peers", peer_list(&others))?;
            let (name, path, peers) = (export.name.clone(), export.path.clone(), export.peers.clone());
            let is_plain =
                *export == Export { name, path, access: export.access, peers, ..Export::default() };
            let is_kept = !others.is_empty() || !is_plain || !invited.contains(&export.name.as_str());
            changes.insert(format!("exports.{}", export.name), is_kept.then_some(entry));
        }
        Ok(changes)
    }

    /// Whether a peer that pairing has added is needed for nothing after the `changes` of [`Self::revoke`].
    pub(super) fn is_unused_after(&self, changes: &Changes, peer: &Peer) -> bool {
        let mut remaining = self
            .config
            .exports
            .iter()
            .filter(|export| !changes.contains_key(&format!("exports.{}", export.name)));
        // A peer with an address is one that this node dials, for example because it has accepted that peer's invitation.
        peer.named_only
            && peer.address.is_empty()
            && self.is_changeable("peers", &peer.name)
            && !remaining.any(|export| self.mesh.is_listed_peer(export, &peer.identity.0))
            && self.tunnel_use(&peer.name).is_none()
    }

    /// The addresses at which this node dials a configured peer.
    pub(super) fn addresses_of(&self, fingerprint: &[u8; 32]) -> Vec<String> {
        let peer = self.peer(fingerprint).into_iter();
        let addresses = peer.flat_map(|peer| [&peer.address].into_iter().chain(&peer.addresses.0));
        addresses.filter(|address| !address.is_empty()).cloned().collect()
    }

    /// Lists an inviter that has answered at `address`, and gives it no access to this node. A known peer keeps its entry,
    /// but a new address replaces its first one.
    pub(super) fn add_inviter(
        &self,
        fingerprint: &[u8; 32],
        name: &str,
        address: &str,
    ) -> Result<Changes, String> {
        let entry = if self.peer(fingerprint).is_none() {
            json!({"identity": Identity(*fingerprint).to_string(), "address": address, "named_only": true})
                .to_string()
        } else if self.addresses_of(fingerprint).iter().any(|known| known == address) {
            return Ok(Changes::new());
        } else {
            self.entry_with("peers", name, "address", json!(address))?
        };
        Ok(Changes::from([(format!("peers.{name}"), Some(entry))]))
    }

    /// Uploads to a second export of a directory would not run the hook of the first.
    fn check_hook_kept(&self, terms: &Terms) -> Result<(), String> {
        let Terms { export, path, access, .. } = terms;
        if access == "read" {
            return Ok(());
        }
        let has_hook = |other: &&Export| other.path == Path::new(path) && runs_hook(other);
        let Some(other) = self.config.exports.iter().find(has_hook) else {
            return Ok(());
        };
        Err(format!(
            "the export `{}` has a hook for this directory, which uploads to `{export}` would not run; first run `dwcp \
             exports add {export} {path} --access {access} --peer= --hook {}`",
            other.name,
            other.hook.display()
        ))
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
            _ if terms
                .append_only_s
                .is_some_and(|hold_s| export.append_only != Some(Duration::from_secs(hold_s))) =>
            {
                export.append_only.map_or("is not append-only".to_owned(), |hold| {
                    format!("has --append-only {}", show_duration(hold))
                })
            }
            ExportPeers::All => "is for all peers, which never includes an invited one".to_owned(),
            ExportPeers::Only(names) => return Ok(names),
        };
        Err(format!(
            "the export `{name}` {difference}; give the invitation's export another name with --name NAME"
        ))
    }
}

#[cfg(test)]
mod tests {
    use dwcp_config::Overrides;

    use super::*;

    const PARIS: [u8; 32] = [7; 32];

    /// A node whose entries were all added by commands. It is in a cluster with the member `lima`.
    struct Node(Overrides);

    impl Node {
        fn new(entries: &[(&str, &str)]) -> Self {
            let changes = entries.iter().map(|(key, entry)| ((*key).to_owned(), Some((*entry).to_owned())));
            Self(Overrides::default().with(&changes.collect()))
        }

        fn with<T>(&self, work: impl FnOnce(&Configuration) -> T) -> T {
            work(&Configuration::for_test(&self.0))
        }

        fn change(&mut self, decide: impl FnOnce(&Configuration) -> Result<Changes, String>) {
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
        Terms { export: export.into(), path: "/srv/in".into(), access: "write".into(), ..Terms::default() }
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
        node.change(|it| it.revoke(&["in"], &["in"], it.peer(&PARIS).unwrap()));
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
        let is_unused = |node: &Node, lost: &[&str]| {
            node.with(|it| {
                let peer = it.peer(&PARIS).unwrap();
                it.is_unused_after(&it.revoke(lost, lost, peer).unwrap(), peer)
            })
        };
        assert!(!is_unused(&node, &["a"]) && is_unused(&node, &["a", "b"]));
        // This node has accepted an invitation from paris too, and still needs it for that.
        node.change(|it| it.add_inviter(&PARIS, "paris", "paris:9000"));
        assert!(!is_unused(&node, &["a", "b"]));
    }
}
