//! Resolves what a part needs to know about other versions of its tree.
use std::path::PathBuf;
use std::sync::Arc;

use dwcp_abi::ipc::swarm as ipc;
use dwcp_order_storage::{Base, Receipts, ReleaseCopies};

use super::context::Context;
use super::locations::Location;

/// An owned [`ipc::Versions`].
#[derive(Debug, Clone)]
pub(super) struct Versions {
    pub(super) own: Option<[u8; 16]>,
    pub(super) base: Option<[u8; 16]>,
    base_location: Option<Location>,
    pub(super) release: Option<Vec<u8>>,
    pub(super) is_archived: bool,
    pub(super) restores: Option<[u8; 32]>,
    pub(super) restored_order: Option<[u8; 16]>,
    pub(super) keeps_copy: bool,
    pub(super) is_repair: bool,
    pub(super) watch_key: Option<u64>,
    pub(super) copies: Arc<ReleaseCopies>,
    pub(super) state_directory: PathBuf,
}

impl Versions {
    pub(super) fn new(versions: &ipc::Versions<'_>, cx: &Context) -> Self {
        let base_path = Some(&versions.base_path).filter(|path| **path != ipc::LocalPath::NONE);
        Self {
            own: unless_zero(versions.own),
            base: unless_zero(versions.base),
            base_location: base_path.map(|path| Location::new(path, &cx.config)),
            release: (!versions.release.is_empty()).then(|| versions.release.to_vec()),
            is_archived: versions.is_archived,
            restores: versions.restores.try_into().ok(),
            restored_order: unless_zero(versions.restored_order),
            keeps_copy: versions.keeps_copy,
            is_repair: versions.is_repair,
            watch_key: Some(versions.watch_key).filter(|key| *key != 0),
            copies: Arc::clone(&cx.release_copies),
            state_directory: cx.state_directory.clone(),
        }
    }

    /// Opens the export of a receiver's base. If that fails, the order only sends more data.
    pub(super) fn open_base(&self) -> Option<Base> {
        let location = self.base_location.as_ref()?;
        Some(Base { root: location.root().ok()?, may_read: location.may_read })
    }

    pub(super) fn receipts(&self) -> Option<Receipts> {
        Some(Receipts {
            directory: self.state_directory.join("order-receipts"),
            own: self.own?,
            base: self.base,
        })
    }
}

pub(super) fn unless_zero<const N: usize>(key: [u8; N]) -> Option<[u8; N]> {
    (key != [0; N]).then_some(key)
}
