//! `dwcp report`: writes a support archive with the node's status, the findings of `doctor`, and versions. It contains
//! no credential, because no API response does. `--redact` also removes names, addresses, paths and messages.
mod redaction;

use std::collections::BTreeMap;
use std::fs::{OpenOptions, Permissions};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use dwcp_api::EventQuery;
use dwcp_api::client::{Client, ClientError};
use serde::Serialize;
use serde_json::Value;

use redaction::Redaction;

use crate::arguments::Report;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{doctor, output};

pub(super) async fn run(context: &Context, arguments: &Report) -> Result<Code, CliError> {
    let client = context.client()?;
    let mut parts = collect(&client).await;
    parts.insert("doctor.json", to_text(&doctor::findings(context).await?)?);
    if arguments.redact {
        let mut redaction = Redaction::default();
        for text in parts.values_mut() {
            *text = redaction.apply(text)?;
        }
    }
    parts.insert("about.json", to_text(&about())?);
    let target = arguments.output.clone().unwrap_or_else(|| PathBuf::from("dwcp-report.tar"));
    write(&target, &parts)?;
    if context.json {
        let files: Vec<&str> = parts.keys().copied().collect();
        output::json(
            &serde_json::json!({"schema": "dwcp.report/1", "file": target.display().to_string(), "parts": files}),
        )?;
    } else {
        context.note(&format!("{}: {} parts; review it before you share it", target.display(), parts.len()));
    }
    Ok(Code::Ok)
}

/// Collects the daemon's responses. A failed request is recorded as its error.
async fn collect(client: &Client) -> BTreeMap<&'static str, String> {
    let query = EventQuery { limit: Some(EventQuery::LIMIT_MAX), ..EventQuery::default() };
    let mut parts = BTreeMap::new();
    parts.insert("status.json", part(client.status().await));
    parts.insert("health.json", part(client.health_verbose().await));
    parts.insert("stats.json", part(client.stats().await));
    parts.insert("peers.json", part(client.peers().await));
    parts.insert("config.json", part(client.config_with_origins().await));
    parts.insert("circuit-breakers.json", part(client.circuit_breakers().await));
    parts.insert("components.json", part(client.components().await));
    parts.insert("transfers.json", part(client.transfers(&dwcp_api::TransferQuery::default()).await));
    parts.insert("events.json", part(client.events(&query).await));
    parts.insert("logs.json", part(client.logs(&query).await));
    parts.insert(
        "metrics.txt",
        client.metrics().await.unwrap_or_else(|error| format!("{NO_ANSWER}{error}\n")),
    );
    parts
}

fn part(answer: Result<impl Serialize, ClientError>) -> String {
    match answer {
        Ok(document) => to_text(&document).unwrap_or_default(),
        Err(error) => format!("{NO_ANSWER}{error}\n"),
    }
}

fn to_text(value: &impl Serialize) -> Result<String, CliError> {
    let text = serde_json::to_string_pretty(value).map_err(|error| CliError::general(error.to_string()))?;
    Ok(text + "\n")
}

fn about() -> Value {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    serde_json::json!({
        "command": env!("CARGO_PKG_VERSION"),
        "kernel": read("/proc/sys/kernel/osrelease"),
        "memory": read("/proc/meminfo").lines().next().unwrap_or_default(),
        "processors": std::thread::available_parallelism().map_or(0, std::num::NonZero::get),
        "load": read("/proc/loadavg"),
    })
}

/// Writes a reproducible tar archive that only its owner can read.
fn write(target: &Path, parts: &BTreeMap<&'static str, String>) -> Result<(), CliError> {
    let failed =
        |error: std::io::Error| CliError::general(format!("{} cannot be written: {error}", target.display()));
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(PRIVATE).open(target).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    // An earlier archive keeps its mode. A file system without modes, such as FAT, refuses the change.
    if metadata.is_file()
        && metadata.permissions().mode() & 0o077 != 0
        && let Err(error) = file.set_permissions(Permissions::from_mode(PRIVATE))
    {
        output::error(&format!("other users may be able to read {}: {error}", target.display()));
    }
    let mut archive = tar::Builder::new(file);
    for (name, text) in parts {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(PRIVATE);
        header.set_mtime(0);
        archive.append_data(&mut header, format!("dwcp-report/{name}"), text.as_bytes()).map_err(failed)?;
    }
    archive.into_inner().and_then(|file| file.sync_all()).map_err(failed)
}

/// Begins the part of a request that has failed.
const NO_ANSWER: &str = "no answer: ";
const PRIVATE: u32 = 0o600;

#[cfg(test)]
mod tests {
    use dwcp_testkit::{Need, require};

    use super::*;

    #[test]
    fn tar_can_read_the_archive() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("r.tar");
        let parts = ["events.json", "peers.json", "status.json"].map(|name| (name, "{}\n".to_owned()));
        std::fs::write(&target, "earlier").unwrap();
        std::fs::set_permissions(&target, Permissions::from_mode(0o644)).unwrap();
        write(&target, &BTreeMap::from(parts)).unwrap();
        assert_eq!(target.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let bytes = std::fs::read(&target).unwrap();
        assert_eq!(bytes.len() % 512, 0);
        if !require(&[Need::Program("tar")]) {
            return;
        }
        let listed = std::process::Command::new("tar").arg("-tf").arg(&target).output().unwrap();
        assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
        let names = String::from_utf8(listed.stdout).unwrap();
        assert_eq!(names, "dwcp-report/events.json\ndwcp-report/peers.json\ndwcp-report/status.json\n");
    }
}
