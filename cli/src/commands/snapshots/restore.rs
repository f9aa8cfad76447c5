//! Restores from a snapshot, as a `dwcp sync` with the options that undo what `--retain` has done.
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path, PathBuf};

use dwcp_api::Schedule;
use dwcp_rsync::{SyncArguments, is_remote};

use super::series::{self, below};
use crate::arguments::SnapshotRestore;
use crate::commands::sync;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

pub(in crate::commands) async fn restore(
    context: &Context,
    place: &OsStr,
    arguments: SnapshotRestore,
) -> Result<Code, CliError> {
    if is_remote(&arguments.into)? {
        return Err(CliError::usage("--into must be a local directory")
            .with_hint("write ./NAME for a name with a colon"));
    }
    let mut paths: Vec<PathBuf> =
        arguments.paths.iter().map(|path| inside_snapshot(path)).collect::<Result<_, _>>()?;
    if paths.is_empty() {
        paths.push(PathBuf::new());
    }
    check_targets(&arguments, &paths)?;
    let snapshots = series::read(context, place, arguments.rsync.route_words()?).await?;
    let name = series::select(&snapshots, arguments.from.as_deref())?.name;
    // The newest snapshot may be that of another job, and restoring its files would look like a success.
    let is_named =
        arguments.from.as_deref().is_some_and(|from| from.trim_end_matches('/') == name.to_string());
    if series::has_several_jobs(&snapshots) && !is_named {
        return Err(CliError::new(
            Code::Refused,
            "different jobs or sources have made the snapshots there, so nothing was restored",
        )
        .with_hint(format!("name one, as in --from {name}; `dwcp snapshots list` shows the job of each")));
    }
    context.note(&format!("restoring from the snapshot {name}"));
    if let Some(newest) = snapshots.last().filter(|newest| newest.name.is_partial && arguments.from.is_none())
    {
        context
            .note(&format!("a newer snapshot lacks some entries; --from {} selects that one", newest.name));
    }
    // The name is fixed, so that a run which moves `latest` meanwhile changes nothing.
    let snapshot = below(place, format!("{name}/").as_ref());
    let mut options = options(&arguments, is_remote(place)?)?;
    let mut places = Vec::from_iter(paths.iter().map(|path| below(&snapshot, path.as_os_str())));
    // The top of the snapshot would give a directory such as /tmp its owner and its mode, so only its entries are sent.
    let mut list = None;
    if paths == [PathBuf::new()] && Path::new(&arguments.into).exists() {
        let names = series::entries(context, snapshot, arguments.rsync.route_words()?).await?;
        let file = list.insert(
            list_file(&names).map_err(|error| CliError::general(format!("cannot write a list: {error}")))?,
        );
        options.extend(["--recursive".into(), "--from0".into(), "--files-from".into(), file.path().into()]);
    }
    places.push(below(&arguments.into, "".as_ref()));
    let code = sync::run(context, SyncArguments::from_words(options, places)?).await?;
    if code != Code::Ok && !arguments.paths.is_empty() {
        context.note("if a path is missing from this snapshot, --from selects an earlier one, and `dwcp ls` shows what each has");
    }
    Ok(code)
}

fn list_file(names: &[OsString]) -> std::io::Result<tempfile::NamedTempFile> {
    let file = tempfile::NamedTempFile::new()?;
    // A line that starts with `#` or `;` could be a comment, and `./` would list the top too.
    let lines = names.iter().flat_map(|name| [b"/", name.as_encoded_bytes(), b"\0"].concat());
    std::fs::write(&file, Vec::from_iter(lines)).map(|()| file)
}

fn options(arguments: &SnapshotRestore, is_remote: bool) -> Result<Vec<OsString>, CliError> {
    let mut options = vec!["-aHAX", "--numeric-ids", "--mkpath"];
    // A receiver that could not set owners has kept them in attributes. In a local copy, -M applies to the destination.
    if is_remote {
        options.push("-M--fake-super");
    } else {
        options.extend([
            "--fake-super",
            if nix::unistd::geteuid().is_root() { "-M--super" } else { "-M--no-super" },
        ]);
    }
    // A damaged file may still have its size and time.
    options.push(if arguments.overwrite { "--checksum" } else { "--ignore-existing" });
    if arguments.dry_run {
        options.extend(["--dry-run", "--itemize-changes"]);
    }
    let limit = arguments.bwlimit.as_ref().map(|limit| format!("--bwlimit={limit}").into());
    Ok(options.into_iter().map(OsString::from).chain(limit).chain(arguments.rsync.words()?).collect())
}

/// A path relative to the top of a snapshot. The empty one is the whole snapshot.
fn inside_snapshot(typed: &OsStr) -> Result<PathBuf, CliError> {
    let components = Path::new(typed).components();
    if components.clone().any(|component| component == Component::ParentDir) {
        return Err(CliError::usage(format!(
            "{}: a path in a snapshot has no `..`",
            plain(&typed.to_string_lossy())
        )));
    }
    Ok(components.filter(|component| matches!(component, Component::Normal(_))).collect())
}

/// Refuses a restore that would meet existing files, because one that skipped them would look like a success.
fn check_targets(arguments: &SnapshotRestore, paths: &[PathBuf]) -> Result<(), CliError> {
    let into = Path::new(&arguments.into);
    for (index, path) in paths.iter().enumerate() {
        let name = path.file_name();
        if paths[..index]
            .iter()
            .any(|other| other.file_name() == name || name.is_none() || other.file_name().is_none())
        {
            return Err(CliError::usage(format!(
                "{} could get the same name as another path",
                plain(&path.to_string_lossy())
            ))
            .with_hint("restore them into different directories"));
        }
        let (target, is_taken) = match name {
            Some(name) => (into.join(name), into.join(name).symlink_metadata().is_ok()),
            None => (
                into.to_owned(),
                into.read_dir().is_ok_and(|mut entries| {
                    entries.any(|it| it.is_ok_and(|it| it.file_name() != "lost+found"))
                }),
            ),
        };
        if is_taken && !arguments.overwrite && !arguments.ignore_existing {
            let state = if name.is_some() { "exists" } else { "is not empty" };
            return Err(CliError::new(Code::Refused, format!("{} {state}, so nothing was restored", plain(&target.to_string_lossy())))
                .with_hint("choose another --into, or pass --overwrite, or --ignore-existing to add only what is missing"));
        }
    }
    Ok(())
}

/// The path in a schedule's snapshots of a file that the user has named by its original, absolute path. Any other path
/// stays as it is.
pub(in crate::commands) fn path_in_snapshot(schedule: &Schedule, typed: &OsStr) -> OsString {
    let keeps_paths = schedule.options.iter().any(|word| {
        word == "--relative" || word.starts_with('-') && !word.starts_with("--") && word.contains('R')
    });
    let sources = schedule.sources.iter().filter(|source| Path::new(typed).starts_with(source));
    let Some(source) = sources.max_by_key(|source| source.len()) else { return typed.to_owned() };
    // The part of the source's path that the snapshot lacks.
    let dropped = if keeps_paths {
        Path::new(source.split_once("/./").map_or("/", |(above, _)| above))
    } else if source.ends_with('/') || source.ends_with("/.") {
        Path::new(source)
    } else {
        Path::new(source).parent().unwrap_or(Path::new("/"))
    };
    Path::new(typed).strip_prefix(dropped).map_or(typed, Path::as_os_str).to_owned()
}
