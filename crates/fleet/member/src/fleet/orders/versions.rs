//! Resolves, with the author's rights, the paths of an order's other versions: its base, and the release that it replaces.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_orchestration::order::{Order, Role};

use super::access::Access;
use crate::fleet::rights::{self, Grant, Operation, Refusal};
use crate::mesh::{Member, Mesh};
use crate::swarm::{LocalPath, Release, Versions};

/// Describes a part's versions for the dataplane. `base` is the result of [`dwcp_orchestration::order::base_path`].
pub(crate) fn part_versions(
    mesh: &Mesh,
    author: &Member,
    order: &Order,
    role: Role,
    base: Option<&str>,
    access: &Access,
) -> Versions {
    let source = order.sources.first().and_then(|name| mesh.member_named(name));
    let restores = order.restored().and_then(|target| blake3::Hash::from_hex(&target.digest).ok());
    // The source of a rollback may have left the cluster.
    let source = source.or(restores.map(|_| author));
    let (Some(source), Some(arrival), None) = (source, order.arrival_path(), order.dataset()) else {
        return Versions::default();
    };
    // A receipt shows its files to the author and the source, so a receiver keeps separate ones for each pair.
    let scope =
        if role == Role::Receiver { [author.fingerprint, source.fingerprint].concat() } else { Vec::new() };
    let key = |path: &str| {
        let mut key = [0; 16];
        blake3::Hasher::new().update(&scope).update(path.as_bytes()).finalize_xof().fill(&mut key);
        key
    };
    // A release is built at another path than its predecessor, although both have the same name.
    let elsewhere =
        base.filter(|base| role == Role::Receiver && (*base != arrival || access.release.is_some()));
    let is_archived = role == Role::Source && order.is_atomic();
    Versions {
        own: key(&arrival),
        base: base.map(key).unwrap_or_default(),
        base_path: elsewhere.and_then(|base| resolve_base(mesh, author, order, base).ok()),
        release: access.release.as_ref().map(|release| release.name.clone()).unwrap_or_default(),
        is_archived,
        restores: restores.map(Into::into),
        restored_order: None,
        is_repair: false,
        watch_key: if restores.is_none() { order.watched().and_then(|watched| watched.first) } else { None },
        keeps_copy: is_archived && order.selector().is_some(),
    }
}

/// Resolves a base at a receiver. If the author may only write there, the dataplane uses only files that the author
/// has delivered.
pub(super) fn resolve_base(
    mesh: &Mesh,
    author: &Member,
    order: &Order,
    base: &str,
) -> Result<LocalPath, Refusal> {
    let resolve = |operation| rights::resolve(mesh, &author.fingerprint, base.as_bytes(), operation);
    let grant = resolve(Operation::Write).or_else(|_| resolve(Operation::Read))?;
    // The source sees which pieces a receiver requests, and so learns which ones the base has.
    let mut sources = order.sources.iter().filter_map(|name| mesh.member_named(name));
    let is_confined = sources.any(|source| grant.check_within(source).is_err());
    let Grant { root, path, may_read, .. } = grant;
    Ok(LocalPath { export: root, path, privileged: false, may_read: may_read && !is_confined })
}

/// Resolves the entry that an atomic order replaces at a receiver.
pub(super) fn resolve_release(mesh: &Mesh, author: &Member, order: &Order) -> Result<Release, Refusal> {
    let arrival = order.arrival_path().unwrap_or_default();
    let grant = rights::resolve(mesh, &author.fingerprint, arrival.as_bytes(), Operation::Write);
    let Grant { root, mut path, may_read, privileged, .. } = grant?;
    let absolute = root.clone().unwrap_or_default().join(OsStr::from_bytes(&path));
    // The switch would move an export's directory away, and the new tree would lie outside the export.
    if mesh.config.exports.iter().any(|export| export.path.starts_with(&absolute)) {
        let node = mesh.local().map_or("this node", |member| &member.name);
        return Err(Refusal(format!(
            "{node}:{arrival}: --atomic cannot replace an export or a directory that holds one; name a directory inside it"
        )));
    }
    let name = path.split_off(path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
    // The dataplane reads an empty name as a plain order, which would delete in place.
    if name.is_empty() {
        return Err(Refusal("--atomic cannot replace the root directory; name a directory inside it".into()));
    }
    let source_path = order.from.path().unwrap_or_default().into();
    Ok(Release { directory: LocalPath { export: root, path, privileged, may_read }, name, source_path })
}
