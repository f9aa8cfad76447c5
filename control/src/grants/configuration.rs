//! One consistent view of the peers, exports, members and tunnels, from which a change is derived.
use std::collections::BTreeMap;

use dwcp_config::{Config, Export, ExportPeers, Overrides, Peer};
use serde_json::{Map, Value};

use crate::mesh::{Membership, Mesh};
use crate::node::{ConfigEdit, Node};
use crate::settings::Settings;

/// The keys of one entry of `peers` or `exports`.
pub(super) type Keys = Map<String, Value>;

/// The configuration, and the other state that gives a meaning to the names of peers.
pub(crate) struct Configuration {
    pub(crate) config: Config,
    pub(crate) mesh: Mesh,
    /// False if the files have errors, so that this is an earlier configuration.
    pub(crate) is_loaded: bool,
    /// Only the entries in here can be changed. The others are in files.
    overrides: Overrides,
    origins: BTreeMap<String, String>,
    /// This node's fingerprint, once the dataplane has reported it.
    own: Option<[u8; 32]>,
}

impl Configuration {
    /// The configuration to which a change would apply. That includes the edits of files that are not reloaded yet.
    pub(crate) fn read(edit: &ConfigEdit<'_>) -> Self {
        Self::of(edit.node(), edit.stored())
    }

    /// The configuration that is in effect.
    pub(crate) fn active(node: &Node) -> Self {
        Self::of(node, Settings::clone(&node.settings()))
    }

    fn of(node: &Node, settings: Settings) -> Self {
        let own = node.lock().dataplane.fingerprint();
        Self::new(settings, node.mesh().membership().clone(), own)
    }

    /// The same node with other settings.
    pub(super) fn with_settings(&self, settings: Settings) -> Self {
        Self::new(settings, self.mesh.membership().clone(), self.own)
    }

    fn new(settings: Settings, membership: Membership, own: Option<[u8; 32]>) -> Self {
        let Settings { config, overrides, origins, load_error, .. } = settings;
        let (mesh, is_loaded) = (Mesh::new(&config, membership), load_error.is_none());
        Self { config, mesh, is_loaded, overrides, origins, own }
    }

    /// A node whose entries were all added by commands. It is in a cluster with the member `lima`, `[1; 32]`.
    #[cfg(test)]
    pub(crate) fn for_test(overrides: &Overrides) -> Self {
        let layer = dwcp_config::Layer { values: overrides, name: "overrides" };
        let config = dwcp_config::load_with(None, &[layer], std::iter::empty()).unwrap().config;
        let mesh = Mesh::new(&config, Mesh::for_test("", &[("here", ""), ("lima", "")]).membership().clone());
        let (overrides, origins) = (overrides.clone(), BTreeMap::new());
        Self { config, mesh, is_loaded: true, overrides, origins, own: None }
    }

    /// Whether this is the node itself. It can be its own peer, for example in `dwcp validate`, but that is no way in.
    pub(super) fn is_own(&self, fingerprint: &[u8; 32]) -> bool {
        self.own == Some(*fingerprint) || self.mesh.membership().local == *fingerprint
    }

    /// The configured peer with this fingerprint.
    pub(crate) fn peer(&self, fingerprint: &[u8; 32]) -> Option<&Peer> {
        self.config.peers.iter().find(|peer| peer.identity.0 == *fingerprint)
    }

    pub(crate) fn export(&self, name: &str) -> Option<&Export> {
        self.config.exports.iter().find(|export| export.name == name)
    }

    /// The peer, or else the other member, that the operator means by `name`.
    pub(crate) fn fingerprint_of(&self, name: &str) -> Option<[u8; 32]> {
        let peer = self.mesh.config.peers.iter().find(|peer| peer.name == name).map(|peer| peer.identity.0);
        let member = self.mesh.member_named(name).map(|member| member.fingerprint);
        peer.or(member.filter(|member| *member != self.mesh.membership().local))
    }

    /// The name and the fingerprint of every peer and every other member.
    pub(super) fn nodes(&self) -> Vec<(&str, [u8; 32])> {
        let peers = self.mesh.config.peers.iter().map(|peer| (peer.name.as_str(), peer.identity.0));
        let membership = self.mesh.membership();
        // A member without a data address is no peer, but can be the author of an order.
        let others = membership.members.iter().filter(|member| {
            member.fingerprint != membership.local && self.mesh.peer_name(&member.fingerprint).is_none()
        });
        peers.chain(others.map(|member| (member.name.as_str(), member.fingerprint))).collect()
    }

    /// The configured tunnel or tunnel rule that has this name in it, and how to remove that. A tunnel of `dwcp tunnel add`
    /// does not count, because it is bound to its peer's fingerprint.
    pub(crate) fn tunnel_use(&self, name: &str) -> Option<String> {
        let tunnels = &self.config.tunnels;
        let mut allowed =
            tunnels.allow.iter().filter_map(|rule| rule.peer.as_deref()).flat_map(|it| it.split(','));
        if allowed.any(|allowed| allowed == name) {
            return Some(format!("tunnels.allow names the peer `{name}`: remove it there first"));
        }
        let is_dialled = tunnels.listen.iter().any(|tunnel| tunnel.peer == name);
        is_dialled.then(|| format!("tunnels.listen names the peer `{name}`: remove it there first"))
    }

    /// Whether a command has added this entry.
    pub(crate) fn is_changeable(&self, list: &str, name: &str) -> bool {
        self.stored_text(list, name).is_some()
    }

    /// The file and line of an entry that no command can change.
    pub(super) fn file_of(&self, list: &str, name: &str) -> Option<&str> {
        let origin = self.origins.get(&format!("{list}.{name}"))?;
        (!self.is_changeable(list, name)).then_some(origin)
    }

    /// The keys of an entry that a command has added, as they are stored.
    pub(super) fn stored_keys(&self, list: &str, name: &str) -> Option<Keys> {
        parse_keys(self.stored_text(list, name)?)
    }

    fn stored_text(&self, list: &str, name: &str) -> Option<&str> {
        let key = format!("{list}.{name}");
        self.overrides.iter().find(|(stored, _)| *stored == key).map(|(_, text)| text)
    }

    /// The text of an existing entry of `peers` or `exports`, with one key replaced.
    pub(crate) fn entry_with(
        &self,
        list: &str,
        name: &str,
        key: &str,
        value: Value,
    ) -> Result<String, String> {
        let mut entry = self.stored_keys(list, name).ok_or_else(|| {
            let file = self.file_of(list, name).unwrap_or("a configuration file");
            format!("{list}.{name} is defined in {file}: change its `{key}` there, then `dwcp config reload`")
        })?;
        entry.insert(key.to_owned(), value);
        Ok(Value::from(entry).to_string())
    }

    /// The names in an export's `peers` without `removed`, if it has any of those.
    pub(crate) fn peers_without<'a>(export: &'a Export, removed: &[&str]) -> Option<Vec<&'a str>> {
        let ExportPeers::Only(names) = &export.peers else { return None };
        let others: Vec<&str> =
            names.iter().map(String::as_str).filter(|name| !removed.contains(name)).collect();
        (others.len() < names.len()).then_some(others)
    }
}

/// The value of an export's `peers` that admits exactly these peers.
pub(crate) fn peer_list(names: &[&str]) -> Value {
    // A peer may be called `all`, but a list of only that word means every peer.
    if names == ["all"] { Value::from(["all", "all"].as_slice()) } else { Value::from(names) }
}

/// Reads an entry in JSON or YAML. A key that is null counts as absent.
pub(super) fn parse_keys(text: &str) -> Option<Keys> {
    let mut keys = serde_json::from_str(text).ok().or_else(|| dwcp_config::entry_keys(text))?;
    Keys::retain(&mut keys, |_, value| !value.is_null());
    Some(keys)
}
