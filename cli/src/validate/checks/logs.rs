//! Reads the JSON lines of the node's log files and of the journal.
use std::io::ErrorKind;
use std::path::PathBuf;

use dwcp_api::Timestamp;
use serde::Deserialize;

use crate::checks::finding::{Known, SUDO, fail, skip};
use crate::validate::daemon::{CONTROL_UNIT, DATAPLANE_UNIT};
use crate::validate::facts::Facts;

/// The fields that every log line has.
#[derive(Deserialize)]
pub(super) struct Line {
    pub(super) timestamp: Timestamp,
    pub(super) level: String,
    pub(super) component: String,
    pub(super) message: String,
}

/// The valid lines of a log.
pub(super) fn lines(text: &str) -> impl Iterator<Item = Line> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// The end of a log file.
pub(super) struct LogFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// The files `*.log` in the node's log directory. There is at least one.
pub(super) fn files(facts: &Facts<'_>) -> Known<Vec<LogFile>> {
    let Some(directory) = &facts.installation.as_ref()?.logs_directory else {
        let fix = "start the daemons with LOGS_DIRECTORY set to a directory; the packaged units do";
        return Err(fail("the node writes no log file", fix));
    };
    let read = |path: PathBuf| Ok(LogFile { text: facts.system.tail(&path)?, path });
    let paths = facts.system.list(directory.as_path(), ".log");
    match paths.and_then(|paths| paths.into_iter().take(FILES_MAX).map(read).collect::<Result<Vec<_>, _>>()) {
        Ok(files) if !files.is_empty() => Ok(files),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(skip(format!("{directory}: {error}"), SUDO)),
        _ => Err(fail(format!("{directory} has no log file"), "let the node's user write to that directory")),
    }
}

/// The daemons' latest entries in the journal.
pub(super) fn journal(facts: &Facts<'_>) -> Known<String> {
    let arguments = [
        "--no-pager",
        "--output=cat",
        "--all",
        "--lines=5000",
        "--unit",
        CONTROL_UNIT,
        "--unit",
        DATAPLANE_UNIT,
    ];
    let ran = facts.system.runner.run("journalctl", &arguments);
    let ran = ran.map_err(|error| skip(format!("journalctl: {error}"), SUDO))?;
    // A user who may read only part of the journal gets this hint and exit code 0.
    if !ran.succeeded || ran.output.contains("Hint: You are currently not seeing") {
        return Err(skip("this user cannot read the journal", SUDO));
    }
    Ok(ran.output)
}

const FILES_MAX: usize = 16;
