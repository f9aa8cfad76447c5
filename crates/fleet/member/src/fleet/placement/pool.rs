//! This node's pool: its configuration, and its content as the dataplane lists it.
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use dwcp_config::Export;
use dwcp_orchestration::placement::{LocalPool, Names, Rule, hex};

use crate::fleet::Fleet;
use crate::fleet::state::pools::{DiskCopy, Listing};
use crate::mesh::{Member, Mesh};
use crate::swarm::{LocalPath, SwarmError};

/// The export that is this node's pool.
pub(crate) fn own_pool(mesh: &Mesh) -> Option<&Export> {
    mesh.config.exports.iter().find(|export| export.pool.is_some())
}

/// Refuses a directory that is another node's pool, before it is configured as this node's.
///
/// # Errors
/// The text names the other node and the fix.
pub async fn check_new_pool(fleet: &Fleet, directory: &Path) -> Result<(), String> {
    match fleet.swarms.check_pool(directory).await {
        Err(error) if error.code == ErrorCode::Changed => Err(format!("{}: {error}", directory.display())),
        // The directory may not be mounted yet. The dataplane checks its owner again before each use.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The members that may store in this node's pool, and may ask it to move its copies.
pub(super) fn admitted(mesh: &Mesh) -> Names {
    let pool = own_pool(mesh);
    let is_admitted = |member: &&Member| {
        member.fingerprint == mesh.membership().local
            || pool.is_some_and(|pool| mesh.rights_to(pool, &member.fingerprint).next().is_some())
    };
    mesh.membership().members.iter().filter(is_admitted).map(|member| member.name.clone()).collect()
}

/// The pool's limit and content, for the checks of a new copy.
pub(super) fn local_pool(fleet: &Fleet, mesh: &Mesh) -> LocalPool {
    let listing = fleet.pools.state().listing.clone().unwrap_or_default();
    let complete = listing.copies.iter().filter(|entry| entry.1.manifest.is_some());
    LocalPool {
        bytes: own_pool(mesh).and_then(|pool| pool.pool).map_or(0, |size| size.0),
        admits: admitted(mesh),
        stored: complete.map(|(id, copy)| (id.clone(), copy.rule.bytes)).collect(),
    }
}

/// The location of a data set's copy in a pool. Placement writes and deletes no other path.
pub(crate) fn copy_path(pool: &Path, rule: &Rule) -> LocalPath {
    LocalPath {
        export: Some(pool.to_owned()),
        path: rule.directory().into_bytes(),
        privileged: false,
        may_read: true,
    }
}

/// Lists the pool. A directory whose name does not match its rule is not a copy, and is never touched.
///
/// # Errors
/// The dataplane is not running or cannot read the directory. With [`ErrorCode::Changed`], another node owns it.
pub(crate) async fn list_pool(fleet: &Fleet, directory: &Path) -> Result<Arc<Listing>, SwarmError> {
    let found = fleet.swarms.list_copies(directory).await?;
    let copies = found.into_iter().filter_map(|copy| {
        let rule = Rule::from_bytes(&copy.rule).filter(|rule| rule.directory() == copy.name)?;
        Some((
            rule.id(),
            DiskCopy { rule, manifest: copy.root.as_ref().map(hex), verified_ms: copy.verified_ms },
        ))
    });
    let copies = copies.collect();
    Ok(Arc::new(Listing { free_bytes: free_bytes(fleet, directory).await?, copies }))
}

pub(super) async fn free_bytes(fleet: &Fleet, directory: &Path) -> Result<u64, SwarmError> {
    let root =
        LocalPath { export: Some(directory.to_owned()), path: Vec::new(), privileged: false, may_read: true };
    Ok(fleet.swarms.space(&root).await?.free_bytes)
}
