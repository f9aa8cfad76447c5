//! Runs the plans that `dwcp-rsync` makes for `dwcp sync`, `ls` and `check`. No module here sees the arguments.
//!
//! `transfer`, `list` and `diff` each run one kind of plan. They open a `route`, which is the configured node or a pair
//! of temporary nodes, and `follow` ordinary transfers there. `hosts` supplies the facts that a plan depends on.
mod browse;
mod diff;
mod earlier_runs;
mod file_selection;
mod follow;
mod hosts;
mod list;
mod route;
mod transfer;
mod watch;

use dwcp_rsync::Plan;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
pub(crate) use browse::{Browser, try_quietly};
pub(crate) use diff::check;
pub(crate) use earlier_runs::check_before_rsync;
pub(crate) use follow::report::with_report;
pub(crate) use list::ls;
pub(crate) use route::far_program;

pub(crate) async fn run(context: &Context, plan: Plan) -> Result<Code, CliError> {
    match plan {
        Plan::Print(text) => output::result(&text).map(|()| Code::Ok),
        Plan::List(plan) => list::list_only(context, *plan).await,
        Plan::Transfer(plan) => transfer::run(context, *plan).await,
    }
}
