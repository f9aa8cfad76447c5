//! The requests that an operator can send to a member.
use std::rc::Rc;

use dwcp_api::{DatasetChange, DatasetFetch, RebalanceRequest, RebalanceStrategy, Spread};
use dwcp_member::fleet::Fleet;
use dwcp_member::fleet::orders::OrderError;
use dwcp_member::fleet::placement::{self, Evacuation, Readiness};
use dwcp_orchestration::placement::DataSet;

use super::pool::Source;

/// One request.
#[derive(Debug, Clone)]
pub enum Command {
    /// `dwcp store`.
    Store(NewSet),
    /// `dwcp fetch` of the data set with this name.
    Fetch(String),
    /// `dwcp datasets change NAME --copies N`.
    ChangeCopies(String, u8),
    /// `dwcp rebalance`.
    Rebalance(RebalanceStrategy),
    /// `dwcp cluster evacuate` of the member with this index.
    Evacuate(usize, Evacuation),
    /// The check of `dwcp cluster leave`. The member may leave if it succeeds.
    PrepareLeave,
}

/// A data set to store. Only its author may fetch it.
#[derive(Debug, Clone)]
pub struct NewSet {
    /// Its name.
    pub name: String,
    /// The size of one copy.
    pub bytes: u64,
    /// The number of copies.
    pub copies: u8,
    /// What must differ between the holders.
    pub spread: Spread,
    /// `all` or `region=NAME`.
    pub holders: &'static str,
}

impl Command {
    /// Sends it through the functions that control's routes call.
    pub(super) async fn send(self, fleet: &Rc<Fleet>) -> Result<(), OrderError> {
        match self {
            Self::Store(NewSet { name, bytes, copies, spread, holders }) => {
                let source = Source { name, bytes };
                let request = serde_json::json!({
                    "path": source.path(), "name": source.name, "where": holders, "copies": copies, "spread": spread,
                });
                let request = serde_json::from_value(request).expect("the request is valid");
                placement::store(fleet, &request).await.map(drop)
            }
            Self::Fetch(name) => {
                let request = DatasetFetch { into: format!("/fetched/{name}/"), ..DatasetFetch::default() };
                placement::fetch(fleet, &find(fleet, &name)?, &request.into()).await.map(drop)
            }
            Self::ChangeCopies(name, copies) => {
                let mut change = DatasetChange::default();
                change.copies = Some(copies);
                placement::change(fleet, &find(fleet, &name)?, &change).await
            }
            Self::Rebalance(strategy) => {
                placement::rebalance(fleet, RebalanceRequest { strategy, dry_run: false }).await.map(drop)
            }
            Self::Evacuate(member, change) => placement::evacuate(fleet, &format!("n{member}"), change).await,
            Self::PrepareLeave => {
                // The command line repeats its request for as long as the witnesses verify their copies.
                while placement::prepare_leave(fleet).await? != Readiness::Ready {}
                Ok(())
            }
        }
    }
}

fn find(fleet: &Fleet, name: &str) -> Result<DataSet, OrderError> {
    let view = placement::current_view(fleet);
    let set = view.catalog.named(name, view.agreed_ms).cloned();
    set.ok_or_else(|| OrderError::Invalid(format!("no data set is called {name}")))
}
