//! What a job with `--retain` needs between temporary nodes, which know nothing about earlier runs.
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dwcp_api::{Direction, PathText, RuleAction, SyncRule};
use dwcp_rsync::{JobPlan, RoutePlan};

use crate::exit::CliError;

pub(super) fn complete(
    job: &mut JobPlan,
    sources: &[PathText],
    destination: &PathText,
) -> Result<(), CliError> {
    if job.resolved.sync.retain.is_empty() {
        return Ok(());
    }
    // Several hosts may have the same paths, and a temporary node has no name that would tell them apart.
    let host = match &job.route {
        RoutePlan::Ssh(ssh) if job.operands.direction() == Direction::Fetch => ssh.host.name.clone(),
        _ => nix::unistd::gethostname().unwrap_or_default(),
    };
    let mut parts = Vec::from_iter(sources.iter().map(|source| source.as_bytes().escape_ascii().to_string()));
    parts.sort();
    job.resolved.sync.retain_group = format!("{}\n{}", host.to_string_lossy(), parts.join("\n"));
    if matches!(job.route, RoutePlan::Local) {
        for source in sources {
            let rule = exclusion(source.as_path(), destination.as_path(), job.resolved.sync.has_paths())?;
            job.resolved.sync.rules.splice(..0, rule);
        }
    }
    Ok(())
}

/// The rule that leaves out a destination inside its source. Each snapshot would otherwise contain all earlier ones.
fn exclusion(source: &Path, destination: &Path, has_paths: bool) -> Result<Option<SyncRule>, CliError> {
    let inside = source.canonicalize().ok().zip(resolve(destination));
    let Some(below) = inside.and_then(|(source, it)| it.strip_prefix(source).map(Path::to_owned).ok()) else {
        return Ok(None);
    };
    if below.as_os_str().is_empty() {
        return Err(CliError::usage("the snapshots need another directory than their source"));
    }
    let sends_contents =
        has_paths || [&b"/"[..], b"/."].iter().any(|end| source.as_os_str().as_bytes().ends_with(end));
    let top = source.file_name().filter(|_| !sends_contents).unwrap_or_default();
    let literal = |byte: &u8| match byte {
        b'*' | b'?' | b'[' => vec![b'[', *byte, b']'],
        b'\\' => br"[\\]".to_vec(),
        _ => vec![*byte],
    };
    let pattern =
        Vec::from_iter(Path::new("/").join(top).join(below).as_os_str().as_bytes().iter().flat_map(literal));
    let pattern = PathText::new(pattern).map_err(|error| CliError::usage(error.to_string()))?;
    Ok(Some(SyncRule { action: RuleAction::Exclude, pattern, negated: false }))
}

/// The canonical form of a path whose end may not exist yet.
fn resolve(path: &Path) -> Option<PathBuf> {
    path.ancestors().find_map(|above| {
        let missing = path.strip_prefix(above).ok()?;
        Some(above.canonicalize().ok()?.components().chain(missing.components()).collect())
    })
}
