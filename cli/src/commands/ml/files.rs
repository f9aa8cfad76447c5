//! The files that `dwcp ml` reads and writes for the user, and `dwcp ml export`.
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::Component;
use dwcp_models::{ReadError, read_model};
use dwcp_sys::fs::{Durability, PRIVATE, Replacement};
use serde_json::json;

use super::node::Node;
use crate::arguments::Export;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

/// Reads and checks a model file; `-` is standard input.
pub(super) fn read(file: &Path, component: Option<Component>) -> Result<AnyModel, CliError> {
    let model = if file == Path::new("-") {
        read_model(io::stdin().lock(), component)
    } else {
        File::open(file).map_err(ReadError::Io).and_then(|file| read_model(file, component))
    };
    model.map_err(|error| {
        CliError::general(format!("{}: {error}", shown(file)))
            .with_hint("a model is a file from `dwcp ml export` or `dwcp ml retrain --output`")
    })
}

/// An output file that gets its final name only when it is complete. It is created early, to find out whether the path
/// is writable.
pub(super) struct Output {
    path: PathBuf,
    replacement: Replacement,
}

impl Output {
    pub(super) fn create(path: &Path, may_replace: bool) -> Result<Self, CliError> {
        if let Ok(existing) = path.symlink_metadata() {
            // A rename would replace a device or a symlink instead of writing to it.
            if !existing.is_file() {
                return Err(CliError::usage(format!(
                    "{} is not a regular file; give a file name",
                    shown(path)
                )));
            }
            if !may_replace {
                return Err(CliError::general(format!("{} already exists", shown(path)))
                    .with_hint("choose another name, or replace it with --force"));
            }
        }
        let temporary = dwcp_sys::fs::parent(path).join(format!(".dwcp-ml.{}.tmp", std::process::id()));
        let replacement =
            Replacement::create(path, temporary, PRIVATE).map_err(|error| cannot_write(path, &error))?;
        Ok(Self { path: path.to_owned(), replacement })
    }

    pub(super) fn finish(self, bytes: &[u8]) -> Result<(), CliError> {
        let Self { path, replacement } = self;
        let written = replacement.file().write_all(bytes);
        written
            .and_then(|()| replacement.commit(Durability::Synced))
            .map_err(|error| cannot_write(&path, &error))
    }
}

pub(super) async fn export(context: &Context, arguments: Export) -> Result<Code, CliError> {
    let component = match (&arguments.traces, arguments.component) {
        (Some(directory), None | Some(Component::Predictor | Component::Allocator)) => {
            return export_traces(context, directory, arguments.force).await;
        }
        (None, Some(component)) => component,
        (Some(_), Some(Component::Compression)) | (None, None) => {
            return Err(CliError::usage("--traces exports bandwidth traces, which compression does not use"));
        }
    };
    let path =
        arguments.file.or(arguments.output).unwrap_or_else(|| format!("{component}.safetensors").into());
    let model = Node::open(context, &arguments.state.path)?.active(component).await?;
    let (id, bytes) = (model.file().id(), model.file().bytes());
    if path == Path::new("-") {
        if output::stdout_is_terminal() {
            return Err(CliError::usage("a model is binary; redirect the output, or give a file name"));
        }
        let mut stdout = io::stdout().lock();
        stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| cannot_write(&path, &error))?;
        return Ok(Code::Ok);
    }
    Output::create(&path, arguments.force)?.finish(bytes)?;
    print_written(context, &[path], &format!("{component} model {id}"))
}

async fn export_traces(context: &Context, directory: &Path, may_replace: bool) -> Result<Code, CliError> {
    let traces = context.client()?.rate_traces().await?;
    if traces.is_empty() {
        return Err(CliError::general("the node has not measured any path yet")
            .with_hint("a path is measured while a transfer fills it"));
    }
    std::fs::create_dir_all(directory).map_err(|error| cannot_write(directory, &error))?;
    let paths: Vec<PathBuf> = traces.iter().map(|trace| directory.join(trace.file_name())).collect();
    // Refuse before any file is written.
    for path in &paths {
        Output::create(path, may_replace)?;
    }
    for (path, trace) in paths.iter().zip(&traces) {
        Output::create(path, may_replace)?.finish(trace.text.as_bytes())?;
    }
    print_written(context, &paths, "trace")
}

fn print_written(context: &Context, paths: &[PathBuf], content: &str) -> Result<Code, CliError> {
    if context.json {
        let files: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        output::json(&json!({"schema": "dwcp.ml-export/1", "files": files}))?;
    } else {
        output::result(
            &paths.iter().map(|path| format!("{}: {content}\n", shown(path))).collect::<String>(),
        )?;
    }
    Ok(Code::Ok)
}

fn cannot_write(path: &Path, error: &io::Error) -> CliError {
    CliError::general(format!("cannot write {}: {error}", shown(path)))
}

pub(super) fn shown(path: &Path) -> String {
    plain(&path.to_string_lossy())
}
