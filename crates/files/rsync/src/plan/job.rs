//! The part that the plans of all commands share.
use dwcp_abi::options::Opt;
use dwcp_terminal::output::plain;

use super::places::Operands;
use super::request::ResolvedOptions;
use super::route::{RemoteDirectory, RoutePlan};
use crate::arguments::ParsedOptions;
use crate::output::Verbosity;

/// Everything that the caller needs to open the nodes of a job and to build its request.
#[derive(Clone)]
pub struct JobPlan {
    /// The sources and the destination.
    pub operands: Operands,
    /// The nodes that carry the job.
    pub route: RoutePlan,
    /// Set if the route was chosen automatically.
    pub routed_directory: Option<RemoteDirectory>,
    /// A note to print before the route is opened.
    pub route_note: Option<String>,
    /// The options of the request.
    pub resolved: ResolvedOptions,
    /// The `USER[:GROUP]` that this process becomes before it touches a file of the job.
    pub copy_as: Option<String>,
    /// The sender needs permission to remove its sources.
    pub removes_sources: bool,
    /// Temporary nodes compress even if they would not choose to.
    pub always_compresses: bool,
}

impl JobPlan {
    pub(super) fn new(
        parsed: &ParsedOptions,
        verbosity: Verbosity,
        operands: Operands,
        route: RoutePlan,
        mut resolved: ResolvedOptions,
    ) -> Self {
        if matches!(route, RoutePlan::Local) {
            resolved.super_user = resolved.super_user.for_local_copy();
        }
        let is_verbose = verbosity.level > 0 && !parsed.has(Opt::NotVerbose);
        Self {
            routed_directory: RemoteDirectory::of(parsed, &operands),
            operands,
            route_note: if is_verbose { route.note() } else { None },
            route,
            resolved,
            copy_as: parsed.value(Opt::CopyAs).map(|account| plain(&account.to_string_lossy())),
            removes_sources: parsed.has(Opt::RemoveSourceFiles),
            always_compresses: parsed.has(Opt::Compress),
        }
    }
}
