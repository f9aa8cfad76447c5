//! Builds the request of a job that runs between this host's node and one of its configured peers.
use dwcp_api::{Direction, PathText, SafeguardedRequest};
use dwcp_rsync::{JobPlan, Origin};

use super::{absolute, absolute_all};
use crate::context::Context;
use crate::exit::CliError;
use crate::view::DataplaneView;

pub(super) fn request(
    context: &Context,
    peer: String,
    mut job: JobPlan,
) -> Result<SafeguardedRequest, CliError> {
    if job.copy_as.is_some() {
        return Err(CliError::usage("--copy-as cannot change the user of the service")
            .with_hint(format!("write USER@{peer} to use ssh")));
    }
    let direction = job.operands.direction();
    let is_pull = direction == Direction::Fetch;
    if !is_pull {
        job.resolved.refuse_home(&peer)?;
    }
    let sources = job
        .resolved
        .select(job.operands.sources.clone(), if is_pull { Origin::Export } else { Origin::FileSystem })?;
    let remote = |path: &[u8]| {
        PathText::new(path).map_err(|error| {
            CliError::usage(format!("{peer}: {error}"))
                .with_hint(format!("write {peer}:EXPORT/PATH; `dwcp ls {peer}:` lists the exports"))
        })
    };
    let (sources, destination) = match is_pull {
        true => (
            sources.iter().map(|path| remote(path)).collect::<Result<_, _>>()?,
            absolute(&job.operands.destination)?,
        ),
        false => (absolute_all(&sources)?, remote(&job.operands.destination)?),
    };
    let request = job.resolved.request(direction, peer, sources, destination)?;
    let (paths, safeguards) = request.clone().into_parts();
    DataplaneView::open(context).check(&paths, safeguards.backup_dir.as_ref().map(PathText::as_path))?;
    Ok(request)
}
