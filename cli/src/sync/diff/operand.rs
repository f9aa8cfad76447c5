//! One operand of `dwcp diff`: the nodes that read it, its type, and the requests that list it.
use dwcp_api::{
    CauseKind, ItemKind, PathText, RemarkKind, ReportItem, SafeguardedRequest, SyncExtraFlag, SyncFlag,
};
use dwcp_rsync::{CheckOperand, Ended, Failure, RoutePlan};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::sync::follow::{Following, many_sources};
use crate::sync::route::{self, Route};

/// An operand that exists.
pub(super) struct Operand {
    /// Its name in messages.
    pub(super) shown: String,
    pub(super) route: Route,
    pub(super) shape: Shape,
    /// Its own entry. For a volume, the size is that of the content.
    pub(super) top: ReportItem,
    /// A listing of its path with the user's options.
    request: SafeguardedRequest,
}

/// The type of an operand. As in diff(1), a named symbolic link stands for its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Directory,
    File,
    /// A block device, which stands for its content.
    Volume,
}

impl Operand {
    pub(super) async fn open(context: &Context, operand: CheckOperand) -> Result<Self, CliError> {
        let CheckOperand { shown, mut job } = operand;
        // A local path becomes absolute first, so that the node does not expand a leading `~`.
        if matches!(job.route, RoutePlan::Local) {
            for source in &mut job.operands.sources {
                *source = route::absolute(source)?.as_bytes().to_vec();
            }
        }
        let (route, request) = Route::open(context, job).await?;
        let (shape, top) = identify(&route, &request, &shown).await?;
        if shape != Shape::Directory && request.sources.len() > 1 {
            return Err(CliError::usage(format!("{shown} matches several files"))
                .with_hint("name their directory, and select them with --include and --exclude"));
        }
        Ok(Self { shown, route, shape, top, request })
    }

    pub(super) fn is_directory(&self) -> bool {
        self.shape == Shape::Directory
    }

    /// The path as its node names it.
    pub(super) fn path(&self) -> &PathText {
        &self.request.sources[0]
    }

    /// Replaces this directory with its entry that has the name of `file`. Returns false if there is none.
    pub(super) async fn descend_to(&mut self, file: &Self) -> Result<bool, CliError> {
        if self.request.sources.len() > 1 {
            return Err(CliError::usage(format!("{} matches several paths", self.shown)));
        }
        let name = file.path().as_bytes().rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        self.request.sources = vec![below(self.path(), name)?];
        (self.shape, self.top) = match identify(&self.route, &self.request, &self.shown).await {
            Err(error) if error.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::NotFound) => {
                return Ok(false);
            }
            identified => identified?,
        };
        if self.is_directory() {
            return Err(CliError::general(format!(
                "{} is a file, but {} has a directory of that name",
                file.shown, self.shown
            )));
        }
        Ok(true)
    }

    /// The request that lists everything that is compared.
    pub(super) fn listing(&self) -> Result<SafeguardedRequest, CliError> {
        if !self.is_directory() {
            return Ok(with_volumes(only_named(&self.request)));
        }
        let mut request = self.request.clone();
        request.sources = request.sources.iter().map(|path| below(path, b"")).collect::<Result<_, _>>()?;
        // The comparison covers the same volumes as a transfer that writes them, including those behind links.
        if request.sync.has_extra(SyncExtraFlag::CopyDevices) {
            request.sync.extra_flags.insert(SyncExtraFlag::WriteDevices);
        }
        Ok(request)
    }
}

/// Finds the type and the entry of a request's source.
async fn identify(
    route: &Route,
    request: &SafeguardedRequest,
    shown: &str,
) -> Result<(Shape, ReportItem), CliError> {
    let request = only_named(request);
    let (top, remark) = top_entry(route, &request, shown).await?;
    match top.kind {
        ItemKind::Directory => Ok((Shape::Directory, top)),
        ItemKind::File => Ok((Shape::File, top)),
        ItemKind::Device if remark != Some(RemarkKind::CharacterDevice) => {
            let mut request = with_volumes(request);
            // With this flag, a node that may not read the device gives its reason, and does not list the device node.
            request.sync.extra_flags.insert(SyncExtraFlag::WriteDevices);
            Ok((Shape::Volume, top_entry(route, &request, shown).await?.0))
        }
        // Two pipes would be equal as entries, whatever they deliver.
        ItemKind::Device | ItemKind::Special | ItemKind::Symlink => Err(CliError::new(
            Code::Partial,
            format!("cannot compare {shown}: it is not a directory, a regular file or a block device"),
        )),
    }
}

async fn top_entry(
    route: &Route,
    request: &SafeguardedRequest,
    shown: &str,
) -> Result<(ReportItem, Option<RemarkKind>), CliError> {
    let Ended { transfer, report } = many_sources::run(route, request, Following::default()).await?;
    let report = report.unwrap_or_default();
    if let Some(top) = report.items.into_iter().next() {
        return Ok((top, report.remarks.first().map(|remark| remark.kind)));
    }
    let failure = Failure::all_of(&transfer).into_iter().next();
    let reason = failure.as_ref().map_or_else(|| "its name is reserved".to_owned(), Failure::text);
    Err(CliError::new(Code::Partial, format!("cannot compare {shown}: {reason}"))
        .with_cause(failure.as_ref().map(|failure| &failure.cause)))
}

/// A listing of the named entry alone. No option may leave it out, because two empty lists would be equal.
fn only_named(request: &SafeguardedRequest) -> SafeguardedRequest {
    let mut request = request.clone();
    request.sync.rules.clear();
    request.sync.rule_texts.clear();
    request.sync.min_size = None;
    request.sync.max_size = None;
    request.sync.extra_flags.clear();
    request.sync.flags.extend([SyncFlag::NoRecursive, SyncFlag::CopyLinks]);
    request
}

fn with_volumes(mut request: SafeguardedRequest) -> SafeguardedRequest {
    request.sync.flags.insert(SyncFlag::Inplace);
    request
}

fn below(directory: &PathText, name: &[u8]) -> Result<PathText, CliError> {
    let bytes = directory.as_bytes();
    PathText::new([bytes.strip_suffix(b"/").unwrap_or(bytes), b"/", name].concat())
        .map_err(|error| CliError::usage(format!("{directory}: {error}")))
}
