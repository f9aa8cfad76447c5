//! The queries that switch to a release, and compare the disk with one.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::{self as ipc, Command, KEPT_DIGESTS_MAX, PINNED_DIGESTS_MAX, ReleaseCondition};
use dwcp_abi::wire::ErrorCode;

use dwcp_orchestration::release::Found;

use super::messages::{local_path, root};
use super::table::Results;
use super::{
    OrderKey, PartOptions, Release, ReleaseReport, SwarmError, Swarms, SwitchRequest, TREE_TIMEOUT, Trees,
    no_result,
};
use crate::util::clean;

impl Swarms {
    /// Switches to an order's release. A repeated call changes nothing.
    pub(crate) async fn switch(
        &self,
        release: &Release,
        request: &SwitchRequest,
    ) -> Result<ReleaseReport, SwarmError> {
        if request.pinned.len() > PINNED_DIGESTS_MAX {
            let text = format!("a switch can pin at most {PINNED_DIGESTS_MAX} releases");
            return Err(SwarmError::new(ErrorCode::Protocol, text));
        }
        let digest = request.digest.as_deref().map(parse_digest).transpose()?;
        // Other members report these digests. A malformed one names no tree, and must not prevent the switch.
        let pinned: Vec<u8> =
            request.pinned.iter().filter_map(|text| parse_digest(text).ok()).flatten().collect();
        let command = |token| {
            Command::Switch(ipc::Switch {
                release: query(token, release, request.key),
                order_id: request.order_id,
                previous_releases: request.previous_releases,
                reverted: request.reverted.unwrap_or_default(),
                digest: digest.unwrap_or_default(),
                pinned: &pinned,
            })
        };
        let results = self.query(TREE_TIMEOUT, command).await?;
        let report = decode(&results)?;
        let Trees { digest, kept, .. } = trees(&report);
        Ok(ReleaseReport {
            digest,
            kept,
            is_repeat: report.condition == ReleaseCondition::Repeated,
            warning: (!report.text.is_empty()).then(|| clean(report.text)),
        })
    }

    /// Compares the disk with an order's release. Unless `is_full`, it reads only the files whose status has changed.
    pub(crate) async fn inspect(
        &self,
        release: &Release,
        key: OrderKey,
        options: &PartOptions,
        is_full: bool,
    ) -> Result<(Found, Trees), SwarmError> {
        let command = |token| {
            Command::Inspect(ipc::Inspect {
                release: query(token, release, key),
                options: options.tree,
                filters: &options.filters,
                is_full,
            })
        };
        let results = self.query(TREE_TIMEOUT, command).await?;
        let report = decode(&results)?;
        let found = match report.condition {
            ReleaseCondition::Intact | ReleaseCondition::Repeated => Found::Intact,
            ReleaseCondition::Edited => Found::Edited(clean(report.text)),
            ReleaseCondition::Unlisted => Found::Unlisted,
            ReleaseCondition::Other => Found::Other(report.order_id),
            ReleaseCondition::Missing => Found::Missing,
            ReleaseCondition::Unreadable => Found::Unreadable(clean(report.text)),
        };
        Ok((found, trees(&report)))
    }
}

fn query<'a>(token: u64, release: &'a Release, order: OrderKey) -> ipc::ReleaseQuery<'a> {
    let Release { directory, name, source_path } = release;
    ipc::ReleaseQuery { token, directory: local_path(directory), name, source_path, order }
}

fn trees(report: &ipc::ReleaseReport<'_>) -> Trees {
    let to_hex = |digest: [u8; 32]| blake3::Hash::from_bytes(digest).to_string();
    let kept = report.kept.as_chunks::<32>().0.iter().take(KEPT_DIGESTS_MAX);
    Trees {
        order: report.order_id,
        digest: root(report.digest).map(to_hex),
        kept: kept.copied().map(to_hex).collect(),
    }
}

fn parse_digest(text: &str) -> Result<[u8; 32], SwarmError> {
    let invalid =
        |_| SwarmError::new(ErrorCode::Protocol, "the release's digest is malformed; send the release again");
    blake3::Hash::from_hex(text).map(Into::into).map_err(invalid)
}

fn decode(results: &Results) -> Result<ipc::ReleaseReport<'_>, SwarmError> {
    ipc::ReleaseReport::decode(results.bytes.as_deref().unwrap_or_default()).map_err(|_| no_result())
}
