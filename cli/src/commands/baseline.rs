//! `dwcp baseline`: lists and deletes stored versions of sent files.
use dwcp_api::{BaselineList, BaselineQuery, PathText};

use crate::arguments::{Baseline, Prune};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::remote_path::local;
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Baseline) -> Result<Code, CliError> {
    match command {
        Baseline::List => list(context).await,
        Baseline::Prune(arguments) => prune(context, arguments).await,
    }
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.baselines().await?;
    if context.json {
        output::json(&list)?;
    } else if list.objects.is_empty() {
        context.note(NO_BASELINES);
    } else {
        output::result(&render(&list))?;
    }
    Ok(Code::Ok)
}

async fn prune(context: &Context, arguments: Prune) -> Result<Code, CliError> {
    // Baselines are stored under the path as `send` resolves it.
    let path = arguments.path.map(|path| local(path.as_ref())).transpose()?;
    let query = BaselineQuery {
        keep_bytes: arguments.keep.map(|size| size.0).or(arguments.all.then_some(0)),
        unused_seconds: arguments.unused.map(|time| time.as_secs()),
        path: path.as_ref().map(|path| path.as_path().to_string_lossy().into_owned()),
    };
    let list = context.client()?.prune_baselines(&query).await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    let deleted = units::count(list.deleted_versions, "version", "versions");
    let left = units::count(list.versions, "version", "versions");
    let (freed, bytes) = (units::bytes(list.deleted_bytes), units::bytes(list.bytes));
    context.note(&format!("{deleted} deleted, {freed}; {left} left, {bytes}"));
    if let Some(path) = path.filter(|path| list.deleted_versions == 0 && !has_any_of(&list, path)) {
        context.note(&format!("no baselines of {path}: see `dwcp baseline list`"));
    }
    Ok(Code::Ok)
}

/// Whether any versions remain of the file `path`, or of files under it.
fn has_any_of(list: &BaselineList, path: &PathText) -> bool {
    let mut paths = list.objects.iter().filter_map(|object| object.path.as_ref());
    paths.any(|object| object.as_path().starts_with(path.as_path()))
}

/// Shown for an empty list. If the cause is lack of disk space, the dataplane logs that.
const NO_BASELINES: &str = "no baselines: they are stored for files of at least 256 KiB that were updated or sent over a slow path, if 1 GiB remains \
 free on the state directory's disk";

fn render(list: &BaselineList) -> String {
    let mut table = Table::new(&[
        ("FILE", Align::Left),
        ("VERSIONS", Align::Right),
        ("AS DIFFERENCES", Align::Right),
        ("BYTES", Align::Right),
        ("KEPT", Align::Left),
        ("LAST USED", Align::Left),
    ])
    .dropping(&["KEPT", "AS DIFFERENCES", "VERSIONS", "LAST USED"]);
    for object in &list.objects {
        table.row([
            object.path.as_ref().map_or_else(|| "(unknown)".to_owned(), ToString::to_string),
            object.versions.to_string(),
            object.packed.to_string(),
            units::bytes(object.bytes),
            object.kept.to_string(),
            object.used.to_string(),
        ]);
    }
    table.render()
}
