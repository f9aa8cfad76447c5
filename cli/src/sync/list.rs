//! Runs the plans of `dwcp sync --list-only` and `dwcp ls`.
use dwcp_api::{ItemKind, PathText};
use dwcp_rsync::{ListPlan, LsPlan};

use super::follow::{Following, many_sources};
use super::route::Route;
use crate::context::Context;
use crate::exit::{CliError, Code};

pub(super) async fn list_only(context: &Context, plan: ListPlan) -> Result<Code, CliError> {
    let (route, request) = Route::open(context, plan.job).await?;
    let ended = many_sources::run(&route, &request, Following::default()).await?;
    route.close().await;
    plan.printer.print(ended)
}

pub(crate) async fn ls(context: &Context, plan: LsPlan) -> Result<Code, CliError> {
    let (route, mut request) = Route::open(context, plan.job).await?;
    let mut ended = many_sources::run(&route, &request, Following::default()).await?;
    let listed = ended.report.as_ref().map_or(&[][..], |report| &report.items);
    // As in ls(1), a named directory stands for its contents, which takes a second job.
    if let ([directory], [source]) = (listed, &request.sources[..])
        && directory.kind == ItemKind::Directory
        && directory.path.as_bytes() != b"."
        && !plan.printer.lists_exports
        && let Ok(contents) = PathText::new([source.as_bytes(), b"/"].concat())
    {
        request.sources = vec![contents];
        ended = many_sources::run(&route, &request, Following::default()).await?;
    }
    route.close().await;
    plan.printer.print(ended)
}
