//! Puts the rights of nodes into words, for `dwcp access` and for a removal that leaves some behind.
use axum::http::StatusCode;
use dwcp_api::{AccessRight, NodeAccess, Problem};
use dwcp_config::Identity;

use super::Configuration;
use crate::http::ApiError;
use crate::mesh::{Basis, Right, Target};

impl Configuration {
    /// The rights of every peer and every other member.
    pub(crate) fn access(&self) -> Vec<NodeAccess> {
        let mut nodes = Vec::new();
        for (name, fingerprint) in self.nodes() {
            let rights = self.mesh.rights(&fingerprint);
            nodes.push(NodeAccess {
                name: name.to_owned(),
                identity: Identity(fingerprint).to_string(),
                peer: self.peer(&fingerprint).is_some(),
                member: self.mesh.member(&fingerprint).map(|member| member.name.clone()),
                rights: rights.iter().map(|right| self.document(right, &fingerprint)).collect(),
            });
        }
        nodes
    }

    /// Fails if a node still has a right for which `is_revoked` holds. `done` states what has been removed.
    pub(crate) fn check_gone(
        &self,
        done: &str,
        fingerprint: &[u8; 32],
        is_revoked: impl Fn(&Right<'_>) -> bool,
    ) -> Result<(), ApiError> {
        check_none(done, &self.remaining(fingerprint, is_revoked))
    }

    /// Describes each of those rights, with its removal.
    pub(super) fn remaining(
        &self,
        fingerprint: &[u8; 32],
        is_revoked: impl Fn(&Right<'_>) -> bool,
    ) -> Vec<String> {
        let mut rights = self.mesh.rights(fingerprint);
        rights.retain(|right| !self.is_own(fingerprint) && is_revoked(right));
        rights
            .iter()
            .map(|right| format!("{} ({})", describe(right), self.removal_of(right, fingerprint)))
            .collect()
    }

    /// Tells the operator to run `command`, or to edit the file if that defines the entry.
    pub(super) fn removal(&self, list: &str, name: &str, command: &str) -> String {
        match self.file_of(list, name) {
            Some(file) => format!("change {list}.{name} in {file}, then run `dwcp config reload`"),
            None => format!("run `{command}`"),
        }
    }

    fn removal_of(&self, right: &Right<'_>, fingerprint: &[u8; 32]) -> String {
        let peer = self.mesh.peer_name(fingerprint).unwrap_or_default();
        let member = self.mesh.member(fingerprint).map_or("", |member| &member.name);
        match (right.basis, right.target.export()) {
            (Basis::Named, Some(export)) => {
                self.removal("exports", &export.name, &format!("dwcp peers revoke {peer}"))
            }
            (Basis::AllPeers, _) => self.removal("peers", peer, &format!("dwcp peers remove {peer}")),
            (Basis::Members, Some(export)) => {
                let command =
                    format!("dwcp exports add {} {} --members OTHERS", export.name, export.path.display());
                format!(
                    "{}, or run `dwcp cluster remove {member}`",
                    self.removal("exports", &export.name, &command)
                )
            }
            (Basis::Named | Basis::Members, None) => {
                "run `dwcp config set tunnels.allow=RULES` without that rule".to_owned()
            }
        }
    }

    fn document(&self, right: &Right<'_>, fingerprint: &[u8; 32]) -> AccessRight {
        let (kind, name, access) = match right.target {
            Target::Export(export) => ("export", export.name.clone(), export.access.as_str()),
            Target::Orders(export) => ("orders", export.name.clone(), export.access.as_str()),
            Target::Pool(export) => ("pool", export.name.clone(), "store"),
            Target::Tunnel(rule) => ("tunnel", rule.to_string(), "connect"),
        };
        let basis = match right.basis {
            Basis::Named => "name",
            Basis::AllPeers => "all-peers",
            Basis::Members => "members",
        };
        let export = right.target.export();
        AccessRight {
            kind: kind.to_owned(),
            name,
            access: access.to_owned(),
            path: export.map(|export| export.path.display().to_string()),
            privileged: export.is_some_and(|export| export.privileged),
            basis: basis.to_owned(),
            removal: self.removal_of(right, fingerprint),
        }
    }
}

/// A phrase that can follow "may", such as "read the export `data`".
pub(super) fn describe(right: &Right<'_>) -> String {
    let verb = |access| match access {
        dwcp_config::Access::Read => "read",
        dwcp_config::Access::Write => "write to",
        dwcp_config::Access::ReadWrite => "read and write",
    };
    match right.target {
        Target::Export(export) => format!("{} the export `{}`", verb(export.access), export.name),
        Target::Orders(export) => format!("{} the export `{}` with orders", verb(export.access), export.name),
        Target::Pool(export) => format!("store data sets in the pool `{}`", export.name),
        Target::Tunnel(rule) => format!("open tunnels by the rule `{rule}` of tunnels.allow"),
    }
}

/// Fails if a node can still do something after the removal that `done` states.
pub(super) fn check_none(done: &str, remaining: &[String]) -> Result<(), ApiError> {
    if remaining.is_empty() {
        return Ok(());
    }
    Err(incomplete(format!("{done}, but that node can still {}", remaining.join("; and "))))
}

/// The response to a removal that is stored, but has not ended all access.
pub(super) fn incomplete(detail: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::ACCESS_REMAINS, "Access remains", detail)
}
