//! The queries that switch to a release, and compare the disk with one.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::{self as ipc, Command, ReleaseCondition};
use dwcp_fleet::order::{Found, Ledger};

use super::messages::{local_path, root};
use super::table::Results;
use super::{PartOptions, Release, SwarmError, Swarms, TREE_TIMEOUT, no_result};
use crate::util::clean;

/// The result of a switch.
#[derive(Debug)]
pub(crate) struct ReleaseReport {
    /// In hexadecimal.
    pub(crate) digest: Option<String>,
    /// The release was in place already.
    pub(crate) is_repeat: bool,
    pub(crate) warning: Option<String>,
}

impl Swarms {
    /// Switches to an order's release. A repeated call changes nothing.
    pub(crate) async fn switch(
        &self,
        release: &Release,
        ledger: &Ledger,
        previous_releases: u8,
    ) -> Result<ReleaseReport, SwarmError> {
        let reverted = ledger.order.options.reverted().map(|reverted| reverted.key).unwrap_or_default();
        let command = |token| {
            Command::Switch(ipc::Switch {
                release: query(token, release, ledger),
                order_id: ledger.id,
                previous_releases,
                reverted,
            })
        };
        let results = self.query(TREE_TIMEOUT, command).await?;
        let report = decode(&results)?;
        Ok(ReleaseReport {
            digest: root(report.digest).map(|digest| blake3::Hash::from_bytes(digest).to_string()),
            is_repeat: report.condition == ReleaseCondition::Repeated,
            warning: (!report.text.is_empty()).then(|| clean(report.text)),
        })
    }

    /// Compares the disk with an order's release. Unless `is_full`, it reads only the files whose status has changed.
    pub(crate) async fn inspect(
        &self,
        release: &Release,
        ledger: &Ledger,
        options: &PartOptions,
        is_full: bool,
    ) -> Result<Found, SwarmError> {
        let command = |token| {
            Command::Inspect(ipc::Inspect {
                release: query(token, release, ledger),
                options: options.tree,
                filters: &options.filters,
                is_full,
            })
        };
        let results = self.query(TREE_TIMEOUT, command).await?;
        let report = decode(&results)?;
        Ok(match report.condition {
            ReleaseCondition::Intact | ReleaseCondition::Repeated => Found::Intact,
            ReleaseCondition::Edited => Found::Edited(clean(report.text)),
            ReleaseCondition::Unlisted => Found::Unlisted,
            ReleaseCondition::Other => Found::Other(report.order_id),
            ReleaseCondition::Missing => Found::Missing,
            ReleaseCondition::Unreadable => Found::Unreadable(clean(report.text)),
        })
    }
}

fn query<'a>(token: u64, release: &'a Release, ledger: &Ledger) -> ipc::ReleaseQuery<'a> {
    let Release { directory, name, source_path } = release;
    ipc::ReleaseQuery {
        token,
        directory: local_path(directory),
        name,
        source_path,
        order: ledger.swarm_key(),
    }
}

fn decode(results: &Results) -> Result<ipc::ReleaseReport<'_>, SwarmError> {
    ipc::ReleaseReport::decode(results.bytes.as_deref().unwrap_or_default()).map_err(|_| no_result())
}
