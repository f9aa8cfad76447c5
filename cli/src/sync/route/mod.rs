//! Opens the nodes that carry a planned job: the configured node, or a pair of temporary nodes.
mod configured;
mod copy_as;
mod far_home;
mod far_paths;
pub(crate) mod far_program;
mod install;
mod snapshots;
mod temporary;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{DetailedReport, PathText, SafeguardedRequest, TransferId};
use dwcp_rsync::{JobPlan, RoutePlan};
use tokio::sync::mpsc;

use crate::context::Context;
use crate::exit::CliError;
use crate::progress::{self, Report};
use crate::remote_path::local;
use crate::submission;
use crate::sync_node::Pair;

/// The node at which transfers are created.
pub(super) enum Route {
    Configured(Context),
    Temporary(Box<Pair>),
}

impl Route {
    /// Starts temporary nodes if they are needed, and returns the request as the near node needs it.
    pub(super) async fn open(
        context: &Context,
        job: JobPlan,
    ) -> Result<(Self, SafeguardedRequest), CliError> {
        if let Some(note) = &job.route_note {
            context.note(note);
        }
        match &job.route {
            RoutePlan::Peer(peer) => {
                let request = configured::request(context, peer.clone(), job)?;
                Ok((Self::Configured(context.clone()), request))
            }
            RoutePlan::Ssh(_) | RoutePlan::Local => temporary::open(context, job).await,
        }
    }

    pub(super) fn context(&self) -> &Context {
        match self {
            Self::Configured(context) => context,
            Self::Temporary(pair) => pair.context(),
        }
    }

    /// Creates a transfer, and returns its ID and its reports.
    pub(super) async fn start(
        &self,
        request: &SafeguardedRequest,
    ) -> Result<(TransferId, mpsc::Receiver<Report>), CliError> {
        match self {
            Self::Configured(context) => {
                let client = context.client_with_timeout(REQUEST_TIMEOUT)?;
                let id =
                    submission::create_transfer(&client, request, None, Client::RETURN_TIMEOUT).await?.id;
                Ok((
                    id,
                    progress::reports(client.reports(id, Client::RETURN_TIMEOUT).tolerating_initial_outage()),
                ))
            }
            Self::Temporary(pair) => pair.start_transfer(request).await,
        }
    }

    /// Reads the report of a transfer that has ended.
    pub(super) async fn report(&self, id: TransferId) -> Result<DetailedReport, CliError> {
        match self {
            Self::Configured(context) => {
                let client = context.polling(&context.client_with_timeout(REQUEST_TIMEOUT)?);
                client.detailed_report(id).await.map_err(|error| progress::unreported(id, error))
            }
            Self::Temporary(pair) => pair.report(id).map_err(|error| {
                CliError::general(format!("cannot read the report of the transfer: {error}"))
            }),
        }
    }

    /// One page of a transfer's report, which may still grow.
    pub(super) async fn report_page(&self, id: TransferId, cursor: Option<&str>) -> Option<DetailedReport> {
        match self {
            Self::Configured(context) => context.client().ok()?.detailed_report_page(id, cursor).await.ok(),
            Self::Temporary(pair) => {
                let start = cursor.map_or(Ok(0), str::parse).ok()?;
                pair.report_page(id, start).ok()
            }
        }
    }

    /// Completes if a temporary node or its remote shell ends.
    pub(super) async fn lost(&self) -> CliError {
        match self {
            Self::Configured(_) => std::future::pending().await,
            Self::Temporary(pair) => pair.lost().await,
        }
    }

    pub(super) async fn close(self) {
        if let Self::Temporary(pair) = self {
            pair.close().await;
        }
    }
}

/// A request can carry long lists.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn absolute(path: &[u8]) -> Result<PathText, CliError> {
    local(OsStr::from_bytes(path))
}

fn absolute_all(paths: &[Vec<u8>]) -> Result<Vec<PathText>, CliError> {
    paths.iter().map(|path| absolute(path)).collect()
}
