//! Runs jobs whose results a command reads itself, and does not print: listings of directories, and trial runs.
use std::ffi::OsString;
use std::time::Duration;

use dwcp_api::{PathText, ReportItem, SafeguardedRequest, Transfer, TransferState};
use dwcp_rsync::{JobPlan, Plan, SyncArguments};
use tokio::time::Instant;

use super::follow::{Following, many_sources};
use super::route::Route;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

/// Lists directories below one place, over a single login.
pub(crate) struct Browser {
    route: Route,
    request: SafeguardedRequest,
}

impl Browser {
    /// `place` is an operand with a trailing slash, and `options` are those of `dwcp sync`.
    pub(crate) async fn open(
        context: &Context,
        place: OsString,
        options: Vec<OsString>,
    ) -> Result<Self, CliError> {
        let job = plan(context, SyncArguments::from_words(options, vec![place])?).await?;
        let (route, request) = Route::open(context, job).await?;
        Ok(Self { route, request })
    }

    /// All entries of a directory. `below` is empty, or a relative path with a trailing slash.
    pub(crate) async fn list(&self, below: &str) -> Result<Vec<ReportItem>, CliError> {
        let mut request = self.request.clone();
        let [place] = &mut request.sources[..] else {
            return Err(CliError::usage("the path matches several directories; name one of them"));
        };
        *place = PathText::new([place.as_bytes(), below.as_bytes()].concat())
            .map_err(|error| CliError::usage(error.to_string()))?;
        let ended = many_sources::run(&self.route, &request, Following::default()).await?;
        let is_done = ended.transfer.state == TransferState::Done;
        let complete =
            ended.report.filter(|report| is_done && report.summary.is_some_and(|summary| !summary.truncated));
        let reason = ended.transfer.error.as_deref().unwrap_or("the listing is incomplete");
        complete.map(|report| report.items).ok_or_else(|| CliError::new(Code::General, plain(reason)))
    }

    pub(crate) async fn close(self) {
        self.route.close().await;
    }
}

/// Runs a small job, and gives up soon if its peer does not answer.
pub(crate) async fn try_quietly(context: &Context, arguments: SyncArguments) -> Result<Transfer, CliError> {
    let (route, request) = Route::open(context, plan(context, arguments).await?).await?;
    let following = Following { stop_at: Some(Instant::now() + TRIAL_TIMEOUT), ..Following::default() };
    let ended = many_sources::run(&route, &request, following).await;
    route.close().await;
    ended.map(|ended| ended.transfer).map_err(|failure| match failure.code {
        Code::SyncTimeout => CliError::new(failure.code, format!("{} does not answer", request.peer)),
        _ => failure,
    })
}

async fn plan(context: &Context, arguments: SyncArguments) -> Result<JobPlan, CliError> {
    match arguments.into_plan(context.rsync_verbosity(), context).await? {
        Plan::List(plan) => Ok(plan.job),
        Plan::Transfer(plan) => Ok(plan.job),
        Plan::Print(_) => Err(CliError::usage("the options ask for a text, and not for a transfer")),
    }
}

const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
