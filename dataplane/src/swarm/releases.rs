//! Answers control's queries about releases.
use std::path::PathBuf;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::{self as ipc, KEPT_DIGESTS_MAX, ReleaseCondition, ReleaseReport};
use dwcp_order_storage::{Depth, Inspection, Release, ReleaseSpec, SwitchSpec};

use super::context::Context;
use super::locations::{Location, part_directory, refusal_of};
use super::pins::PinnedRoot;
use super::queries::{Answer, Queries};
use super::versions::unless_zero;
use crate::jobs::pins::destination_root;
use crate::runtime_config::Refusal;

/// Everything that is needed to open an order's release on another thread.
pub(super) struct ReleaseLocation {
    pub(super) directory: Location,
    pub(super) name: Vec<u8>,
    pub(super) source_path: Vec<u8>,
    pub(super) order: [u8; 16],
    pub(super) state_directory: PathBuf,
}

impl ReleaseLocation {
    fn new(query: &ipc::ReleaseQuery<'_>, cx: &Context) -> Self {
        Self {
            directory: Location::new(&query.directory, &cx.config),
            name: query.name.to_vec(),
            source_path: query.source_path.to_vec(),
            order: query.order,
            state_directory: cx.state_directory.clone(),
        }
    }

    pub(super) fn open(&self, restores: Option<[u8; 32]>) -> Result<Release, Refusal> {
        let directory = self.directory.root()?;
        directory.check_rename(&self.name)?;
        let spec = ReleaseSpec {
            directory,
            path: &[&self.directory.export[..], &self.directory.path].join(&b'/'),
            name: &self.name,
            source_path: &self.source_path,
            order: self.order,
            records: self.state_directory.join("releases"),
            restores,
        };
        Release::new(spec).map_err(|error| refusal_of(&error))
    }

    /// Fails if the destination is not on the file system that the order's part has pinned.
    fn check_mounted(&self) -> Result<(), Refusal> {
        let part = part_directory(&self.state_directory, &self.order);
        if !part.exists() {
            return Ok(());
        }
        PinnedRoot::open(&part, destination_root(b"the destination", &self.directory.root()?)?, false)
            .map(drop)
    }
}

/// Answers a [`ipc::Command::Switch`].
pub(super) fn switch(queries: &Queries, command: &ipc::Switch<'_>, cx: &Context) {
    let ipc::Switch { order_id, previous_releases, reverted, digest, .. } = *command;
    let pinned = command.pinned.as_chunks::<32>().0.to_vec();
    let location = ReleaseLocation::new(&command.release, cx);
    queries.start(command.release.token, cx, move || {
        let spec = SwitchSpec {
            order_id,
            previous_releases,
            reverted: unless_zero(reverted),
            digest: unless_zero(digest),
            pinned: &pinned,
        };
        let switched = location.open(None)?.switch(spec).map_err(|error| refusal_of(&error))?;
        let condition =
            if switched.is_repeat { ReleaseCondition::Repeated } else { ReleaseCondition::Intact };
        let found = Inspection {
            order_id,
            digest: switched.digest,
            kept: switched.kept,
            ..Inspection::new(condition)
        };
        Ok(answer(&found, &switched.warning.unwrap_or_default()))
    });
}

/// Answers a [`ipc::Command::Inspect`].
pub(super) fn inspect(queries: &Queries, command: &ipc::Inspect<'_>, cx: &Context) {
    let location = ReleaseLocation::new(&command.release, cx);
    let options = command.options;
    let filters = command.filters.to_vec();
    let depth = if command.is_full { Depth::Full } else { Depth::Quick };
    queries.start(command.release.token, cx, move || {
        let inspect = || -> Result<Inspection, Refusal> {
            let found =
                location.open(None)?.inspect(options, &filters, depth).map_err(|error| refusal_of(&error))?;
            // A missing release would be delivered again, which must not fill a mount point.
            if found.condition == ReleaseCondition::Missing {
                location.check_mounted()?;
            }
            Ok(found)
        };
        Ok(match inspect() {
            // A write-only export does not reveal its names.
            Ok(found) if found.examples.is_empty() || !location.directory.may_read => {
                answer(&found, &found.edits)
            }
            Ok(found) => answer(&found, &format!("{} ({})", found.edits, found.examples.join(", "))),
            Err(error) => answer(&Inspection::new(ReleaseCondition::Unreadable), &error.to_string()),
        })
    });
}

fn answer(found: &Inspection, text: &str) -> Answer {
    let Inspection { condition, order_id, digest, .. } = *found;
    let text = &text.as_bytes()[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    let kept = found.kept[..found.kept.len().min(KEPT_DIGESTS_MAX)].as_flattened();
    let mut bytes = [0; 2 * TEXT_BYTES_MAX + 32 * KEPT_DIGESTS_MAX];
    let length = ReleaseReport { condition, order_id, digest, kept, text }
        .encode(&mut bytes)
        .expect("the text is bounded");
    Answer::Bytes(bytes[..length].to_vec())
}

const TEXT_BYTES_MAX: usize = 512;
