//! Answers control's queries about local storage, each on its own thread, because a file system may hang.
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dwcp_abi::ipc::pool::{Verified, Verify};
use dwcp_abi::ipc::swarm::{PathQuery, QUERIES_MAX, Scan, Scanned, Space};
use dwcp_abi::wire::ErrorCode;
use dwcp_order_storage::{CopyInfo, Damage, Fault, Tree, Unreadable};

use super::context::Context;
use super::inbox::Message;
use super::locations::{Location, refusal_of};
use super::verify::VerifyStep;
use crate::runtime_config::Refusal;

/// The result of a query.
pub(super) enum Answer {
    Done,
    Bytes(Vec<u8>),
    Scanned(Scanned),
    Space(Space),
    Probed(dwcp_abi::ipc::swarm::Probed),
    Copies(Vec<CopyInfo>),
    Verified(Verified),
    Damaged { name: String, damage: Damage },
}

#[derive(Default)]
pub(super) struct Queries {
    /// Each running query holds a clone.
    running: Arc<()>,
    /// Set when the control that asked has disconnected. Its tokens mean nothing to the next one.
    is_abandoned: Arc<AtomicBool>,
    pub(super) listings: Arc<super::dry_run::Listings>,
}

impl Queries {
    pub(super) fn scan(&self, scan: &Scan<'_>, unreadable: Unreadable, cx: &Context) {
        let recent = Arc::clone(&cx.recent_scan);
        let directory = cx.state_directory.clone();
        let Scan { token, options, .. } = *scan;
        let (location, filters) = (Location::new(&scan.path, &cx.config), scan.filters.to_vec());
        let stop = Arc::clone(&self.is_abandoned);
        self.start(token, cx, move || {
            let tree = Tree { source: location.source()?, options, filters };
            let found = recent
                .scan(&location, &tree, unreadable, &directory, &stop)
                .map_err(|error| refusal_of(&error))?;
            let coded = (u128::from(found.coded_bytes) * 1000).checked_div(found.bytes.into());
            let coded_thousandths = coded.unwrap_or(1000).clamp(1, 1000) as u16;
            let (bytes, files, is_directory) = (found.bytes, found.files, found.is_directory);
            Ok(Answer::Scanned(Scanned {
                token,
                bytes,
                files,
                is_directory,
                coded_thousandths,
                stamp: found.stamp,
            }))
        });
    }

    pub(super) fn space(&self, query: &PathQuery<'_>, cx: &Context) {
        let (token, location) = (query.token, Location::new(&query.path, &cx.config));
        self.start(token, cx, move || {
            let found = location.file_system()?;
            let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
            let (free_bytes, total_bytes) = (bytes(found.blocks_available()), bytes(found.blocks()));
            Ok(Answer::Space(Space { token, free_bytes, total_bytes }))
        });
    }

    pub(super) fn check_pool(&self, query: &PathQuery<'_>, cx: &Context) {
        let location = Location::new(&query.path, &cx.config);
        let node = cx.identity.fingerprint();
        self.start(query.token, cx, move || location.check_pool(&node).map(|()| Answer::Done));
    }

    pub(super) fn list_copies(&self, query: &PathQuery<'_>, cx: &Context) {
        let location = Location::new(&query.path, &cx.config);
        let node = cx.identity.fingerprint();
        self.start(query.token, cx, move || {
            location.readable_pool(&node)?.list().map(Answer::Copies).map_err(|error| refusal_of(&error))
        });
    }

    pub(super) fn remove_copy(&self, query: &PathQuery<'_>, cx: &Context) {
        self.start_in_pool(query, cx, |pool, name| pool.remove(&name).map(|()| Answer::Done));
    }

    pub(super) fn mark_verified(&self, query: &PathQuery<'_>, cx: &Context) {
        self.start_in_pool(query, cx, |pool, name| pool.mark_verified(&name).map(|()| Answer::Done));
    }

    pub(super) fn verify_copy(&self, query: &Verify<'_>, cx: &Context) {
        let step = VerifyStep::new(query);
        let copy = PathQuery { token: query.token, path: query.path };
        self.start_in_pool(&copy, cx, move |pool, name| match step.run(pool, &name) {
            Ok(verified) => Ok(Answer::Verified(verified)),
            Err(Fault::Damaged(damage)) => Ok(Answer::Damaged { name, damage }),
            Err(Fault::Failed(error)) => Err(error),
        });
    }

    /// `action` gets this node's pool and the name of the copy.
    fn start_in_pool(
        &self,
        query: &PathQuery<'_>,
        cx: &Context,
        action: impl FnOnce(&dwcp_order_storage::Pool, String) -> Result<Answer, dwcp_order_storage::Error>
        + Send
        + 'static,
    ) {
        let location = Location::new(&query.path, &cx.config);
        let node = cx.identity.fingerprint();
        self.start(query.token, cx, move || {
            action(&location.pool(&node)?, location.name()).map_err(|error| refusal_of(&error))
        });
    }

    /// Stops the scans, and suppresses the answers of all running queries.
    pub(super) fn abandon(&mut self) {
        // Relaxed: the flag guards no other data.
        std::mem::take(&mut self.is_abandoned).store(true, std::sync::atomic::Ordering::Relaxed);
    }

    pub(super) fn start(
        &self,
        token: u64,
        cx: &Context,
        query: impl FnOnce() -> Result<Answer, Refusal> + Send + 'static,
    ) {
        let refuse = |text| {
            cx.inbox.post(Message::Answered { token, result: Err(Refusal::new(ErrorCode::Busy, text)) })
        };
        if Arc::strong_count(&self.running) > QUERIES_MAX {
            return refuse(format!(
                "{QUERIES_MAX} queries wait for storage, which is the limit; retry later"
            ));
        }
        let (slot, is_abandoned) = (Arc::clone(&self.running), Arc::clone(&self.is_abandoned));
        let inbox = cx.inbox.clone();
        let spawned = std::thread::Builder::new().name("dwcp-query".to_owned()).spawn(move || {
            let result = query();
            drop(slot);
            if !is_abandoned.load(std::sync::atomic::Ordering::Relaxed) {
                inbox.post(Message::Answered { token, result });
            }
        });
        if let Err(error) = spawned {
            refuse(format!("cannot start a thread: {error}; retry later"));
        }
    }
}
