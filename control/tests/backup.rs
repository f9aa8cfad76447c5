//! Backups: taken and verified while control serves other requests, and restored over HTTP or offline.
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::{Output, Stdio};

use dwcp_testkit::until;

use crate::support::{Control, Site};

const BACKUP: &str = "/api/v1/dwcp/backup";
const DRAIN: &str = "/api/v1/dwcp/drain";
const KEYS: &str = "/api/v1/auth/keys";

fn backup_of(control: &Control) -> Vec<u8> {
    let response = control.request("POST", BACKUP, "");
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("content-length").unwrap(), response.body.len().to_string());
    let digest = blake3::hash(&response.body).to_hex();
    assert_eq!(response.header("etag").unwrap(), format!("\"{digest}\""));
    response.body
}

/// Runs `dwcp-control` with a backup on its standard input.
fn run_offline(site: &Site, arguments: &[&str], backup: &[u8]) -> Output {
    let mut command = site.command();
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The process may have exited already.
    drop(child.stdin.take().unwrap().write_all(backup));
    child.wait_with_output().unwrap()
}

#[test]
fn requests_are_served_during_a_backup_upload() {
    let site = Site::new();
    let control = site.start();
    let copy = backup_of(&control);
    let (first, rest) = copy.split_at(copy.len() / 2);
    let mut stream = UnixStream::connect(site.path("run/control.sock")).unwrap();
    let length = copy.len();
    write!(
        stream,
        "POST /api/v1/dwcp/restore?dry_run=true HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/vnd.sqlite3\r\ncontent-length: {length}\r\n\r\n"
    )
    .unwrap();
    stream.write_all(first).unwrap();
    assert_eq!(control.get("/live").status, 200);
    assert_eq!(control.submit(), 1);
    stream.write_all(rest).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("\"transfers\":0"), "{response}");
}

/// Otherwise the alert for stale backups would stop working after a restart.
#[test]
fn last_backup_time_survives_a_restart() {
    let site = Site::new();
    let mut control = site.start();
    let bytes = backup_of(&control).len();
    // Reading the audit log waits for the backup's entry to be written.
    assert_eq!(control.get("/api/v1/dwcp/audit").json()["entries"][0]["detail"], format!("{bytes} bytes"));
    control.kill();
    drop(control);
    let page = site.start().get("/metrics").text();
    assert!(page.contains(&format!("\ndwcp_backup_size_bytes {bytes}\n")), "{page}");
    assert!(page.contains("\ndwcp_backup_last_success_timestamp_seconds 1"), "{page}");
}

#[test]
fn backup_is_restored_offline() {
    let site = Site::new();
    let mut control = site.start();
    let first = control.submit();
    let copy = backup_of(&control);
    let second = control.submit();
    let refused = run_offline(&site, &["--backup", "restore"], &copy);
    assert!(!refused.status.success() && refused.stdout.is_empty());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("control.db"), "{refused:?}");
    let verified = run_offline(&site, &["--backup", "verify"], &copy);
    let verdict: serde_json::Value = serde_json::from_slice(&verified.stdout).unwrap();
    assert_eq!((&verdict["transfers"], &verdict["waits_for_restart"]), (&1.into(), &false.into()));
    control.kill();
    drop(control);

    let half = run_offline(&site, &["--backup", "restore"], &copy[..copy.len() / 2]);
    assert!(!half.status.success(), "{half:?}");
    let restored = run_offline(&site, &["--backup", "restore"], &copy);
    let verdict: serde_json::Value = serde_json::from_slice(&restored.stdout).unwrap();
    assert_eq!((&verdict["transfers"], &verdict["waits_for_restart"]), (&1.into(), &true.into()));
    let control = site.start();
    let path = |id: u64| format!("/api/v1/dwcp/transfers/{id}");
    assert_eq!((control.get(&path(first)).status, control.get(&path(second)).status), (200, 404));
    let names = std::fs::read_dir(site.path("state")).unwrap().map(|entry| entry.unwrap().file_name());
    let names: Vec<String> = names.map(|name| name.to_string_lossy().into_owned()).collect();
    assert!(names.iter().any(|name| name.starts_with("control.db.pre-restore-")), "{names:?}");
    assert!(!names.iter().any(|name| name.contains("aside")), "{names:?}");
}

/// Uploads a backup to restore, and calls `midway` halfway through.
fn restore(site: &Site, copy: &[u8], midway: impl FnOnce()) -> String {
    let mut stream = UnixStream::connect(site.path("run/control.sock")).unwrap();
    let length = copy.len();
    write!(
        stream,
        "POST /api/v1/dwcp/restore HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/vnd.sqlite3\r\ncontent-length: {length}\r\n\r\n"
    )
    .unwrap();
    let (first, rest) = copy.split_at(length / 2);
    stream.write_all(first).unwrap();
    until("the upload to start", || {
        let mut files = std::fs::read_dir(site.path("state")).unwrap().flatten();
        files.any(|file| file.file_name().to_string_lossy().contains("db.aside")).then_some(())
    });
    midway();
    stream.write_all(rest).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn ending_a_drain_cancels_a_pending_restore() {
    let site = Site::new();
    let control = site.start();
    let copy = backup_of(&control);
    let pending = site.path("state/control.db.pending");
    assert_eq!(control.request("POST", DRAIN, "").status, 202);
    let response = restore(&site, &copy, || {});
    assert!(response.starts_with("HTTP/1.1 202") && pending.exists(), "{response}");
    assert_eq!(control.request("DELETE", DRAIN, "").json()["restore_given_up"], true);
    assert!(!pending.exists());
    assert_eq!(control.request("DELETE", DRAIN, "").json()["restore_given_up"], false);

    assert_eq!(control.request("POST", DRAIN, "").status, 202);
    let response = restore(&site, &copy, || assert_eq!(control.request("DELETE", DRAIN, "").status, 200));
    assert!(response.starts_with("HTTP/1.1 503") && !pending.exists(), "{response}");
}

#[test]
fn restore_does_not_revive_a_revoked_key() {
    let site = Site::new();
    let mut control = site.start();
    let key = |name: &str| {
        let made = control.request("POST", KEYS, &format!(r#"{{"name": "{name}", "role": "read"}}"#));
        made.json()["id"].as_str().unwrap().to_owned()
    };
    let (kept, revoked) = (key("kept"), key("revoked"));
    let copy = backup_of(&control);
    assert_eq!(control.request("DELETE", &format!("{KEYS}/{revoked}"), "").status, 200);
    // The audit log is written in order, so the revocation is durable once this entry appears.
    assert_eq!(control.get("/api/v1/dwcp/audit").json()["entries"][0]["method"], "DELETE");
    // The second time, the previous state is itself a restored backup.
    for _ in 0..2 {
        control.kill();
        let restored = run_offline(&site, &["--backup", "restore"], &copy);
        assert!(restored.status.success(), "{restored:?}");
        control = site.start();
        let keys = control.get(KEYS).json()["keys"].clone();
        let ids: Vec<&str> = keys.as_array().unwrap().iter().map(|key| key["id"].as_str().unwrap()).collect();
        assert_eq!(ids, [&kept]);
    }
}

#[test]
fn a_restore_starts_no_transfer() {
    check_restored_transfers(&Site::new());
}

/// Restores a backup with three unfinished transfers, of which one was cancelled afterwards and one is a stream.
pub(crate) fn check_restored_transfers(site: &Site) {
    let mut control = site.start();
    let unfinished = control.submit();
    let cancelled = control.submit();
    let request = r#"{"direction": "send", "peer": "paris", "sources": ["-"], "destination": "in/x"}"#;
    let stream = control.request("POST", "/api/v1/dwcp/transfers", request).json()["id"].as_u64().unwrap();
    let copy = backup_of(&control);
    assert_eq!(control.request("DELETE", &format!("/api/v1/dwcp/transfers/{cancelled}"), "").status, 202);
    // The second time, the previous state is itself a restored backup.
    for _ in 0..2 {
        control.kill();
        let restored = run_offline(site, &["--backup", "restore"], &copy);
        let check: serde_json::Value = serde_json::from_slice(&restored.stdout).unwrap();
        assert_eq!(check["paused_transfers"][0]["summary"], "send /srv/a and 1 more to paris:in/x");
        control = site.start();
        let paused = control.wait_for_state(unfinished, "paused");
        assert_eq!(paused["cause"]["kind"], "restored", "{paused}");
        assert_eq!(control.transfer(cancelled)["state"], "cancelled");
        assert_eq!(control.transfer(stream)["state"], "failed");
        let resumed = control.request("POST", &format!("/api/v1/dwcp/transfers/{unfinished}/resume"), "");
        assert_eq!(resumed.json()["state"], "queued");
        assert!(!resumed.text().contains("restored"), "{}", resumed.text());
    }
}
