//! Resolves what a part needs to know about other versions of its tree, and switches between releases.
use std::path::PathBuf;

use dwcp_abi::ipc::swarm as ipc;
use dwcp_pieces::{Base, Receipts, Release};

use super::context::Context;
use super::locations::{Location, refusal_of};
use super::queries::{Answer, Queries};
use crate::runtime_config::Refusal;

/// An owned [`ipc::Versions`].
#[derive(Debug, Clone)]
pub(super) struct Versions {
    pub(super) own: Option<[u8; 16]>,
    pub(super) base: Option<[u8; 16]>,
    base_location: Option<Location>,
    pub(super) release: Option<Vec<u8>>,
    receipts_directory: PathBuf,
}

impl Versions {
    pub(super) fn new(versions: &ipc::Versions<'_>, cx: &Context) -> Self {
        let base_path = Some(&versions.base_path).filter(|path| **path != ipc::LocalPath::NONE);
        Self {
            own: unless_zero(versions.own),
            base: unless_zero(versions.base),
            base_location: base_path.map(|path| Location::new(path, &cx.config)),
            release: (!versions.release.is_empty()).then(|| versions.release.to_vec()),
            receipts_directory: cx.state_directory.join("order-receipts"),
        }
    }

    /// Opens the export of a receiver's base. If that fails, the order only sends more data.
    pub(super) fn open_base(&self) -> Option<Base> {
        let location = self.base_location.as_ref()?;
        Some(Base { root: location.root().ok()?, may_read: location.may_read })
    }

    pub(super) fn receipts(&self) -> Option<Receipts> {
        Some(Receipts { directory: self.receipts_directory.clone(), own: self.own?, base: self.base })
    }
}

/// Answers a [`ipc::Command::Switch`].
pub(super) fn switch(queries: &Queries, command: &ipc::Switch<'_>, cx: &Context) {
    let ipc::Switch { token, order, reverted, .. } = *command;
    let directory = Location::new(&command.directory, &cx.config);
    let name = command.name.to_vec();
    let source_path = command.source_path.to_vec();
    queries.start(token, cx, move || -> Result<Answer, Refusal> {
        let release = Release::new(directory.root()?, &name, &source_path, order);
        let switched = release.and_then(|release| match unless_zero(reverted) {
            Some(reverted) => release.revert(reverted),
            None => release.switch(),
        });
        switched.map(|()| Answer::Done).map_err(|error| refusal_of(&error))
    });
}

fn unless_zero(key: [u8; 16]) -> Option<[u8; 16]> {
    (key != [0; 16]).then_some(key)
}
