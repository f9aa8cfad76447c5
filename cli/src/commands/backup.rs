//! `dwcp backup` and `dwcp restore`: backups of the state database. The configuration and the identity are separate
//! files and are not included. A backup can be encrypted with a passphrase, which is never sent to the daemon.
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use dwcp_api::client::ClientError;
use dwcp_api::{BackupCheck, PausedWork, Timestamp};
use dwcp_sys::encrypted_file::{self, Sealer};
use dwcp_sys::fs::{Durability, PRIVATE, Replacement};

use super::offline_backup;
use crate::arguments::{Backup, Restore};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn back_up(context: &Context, command: Backup) -> Result<Code, CliError> {
    match command {
        Backup::State { output, passphrase_file } => {
            let passphrase = passphrase_file.as_deref().map(passphrase).transpose()?;
            if output == Path::new("-") {
                write(context, std::io::stdout(), passphrase).await?;
                return Ok(Code::Ok);
            }
            save(context, &output, passphrase).await
        }
        Backup::Verify { file, passphrase_file } => {
            let copy = read(&file, passphrase_file.as_deref())?;
            let check = match context.is_stopped() {
                true => offline_backup::verify(&file, &copy)?,
                false => offer(context, &file, copy, true).await?,
            };
            show(context, &file, &check)
        }
        Backup::List { directory } => list(context, &directory),
    }
}

/// Writes to a temporary name and renames after fsync, so that an incomplete backup never has the final name.
async fn save(context: &Context, target: &Path, passphrase: Option<Vec<u8>>) -> Result<Code, CliError> {
    let failed =
        |error: std::io::Error| CliError::general(format!("{} cannot be written: {error}", target.display()));
    let mut name = target.as_os_str().to_owned();
    name.push(".part");
    // The backup contains hashes of API keys.
    let replacement = Replacement::create(target, name.into(), PRIVATE).map_err(failed)?;
    let (bytes, file) = write(context, replacement.file(), passphrase).await?;
    // The directory is not synced, because the user may be allowed to write to it but not to open it.
    file.sync_all().map_err(failed)?;
    replacement.commit(Durability::Unsynced).map_err(failed)?;
    if context.json {
        output::json(
            &serde_json::json!({"schema": "dwcp.backup/1", "file": target.display().to_string(), "bytes": bytes}),
        )?;
    } else {
        context.note(&format!("{}: {bytes} bytes; `dwcp backup verify` checks it", target.display()));
    }
    Ok(Code::Ok)
}

/// Writes the daemon's backup, encrypted if there is a passphrase. Returns its size before encryption.
async fn write<W: Write>(
    context: &Context,
    mut target: W,
    passphrase: Option<Vec<u8>>,
) -> Result<(u64, W), CliError> {
    let failed = |error: std::io::Error| CliError::general(format!("the backup cannot be written: {error}"));
    let client = context.client()?;
    let Some(passphrase) = passphrase else {
        let bytes = client.back_up(&mut target).await?;
        return Ok((bytes, target));
    };
    let mut sealer = Sealer::new(target, &passphrase).map_err(failed)?;
    let bytes = client.back_up(&mut sealer).await?;
    let mut target = sealer.finish().map_err(failed)?;
    target.flush().map_err(failed)?;
    Ok((bytes, target))
}

pub(super) async fn restore(context: &Context, command: Restore) -> Result<Code, CliError> {
    let Restore::State { input, passphrase_file, dry_run, state_dir } = command;
    let copy = read(&input, passphrase_file.as_deref())?;
    let is_stopped = context.is_stopped();
    let check = match (is_stopped, dry_run) {
        (true, true) => offline_backup::verify(&input, &copy)?,
        (true, false) => offline_backup::restore(&input, &copy, state_dir)?,
        (false, _) => offer(context, &input, copy, dry_run).await?,
    };
    show(context, &input, &check)?;
    if !context.json {
        output::result(&paused_work(&check))?;
    }
    if check.waits_for_restart {
        let when = if is_stopped {
            "the node is not running; the backup takes effect at its next start"
        } else {
            "the backup takes effect after `systemctl restart dwcp-manager`, or a restart of `dwcp server`"
        };
        context.note(&format!("{when}; any previous database is kept as control.db.pre-restore-*"));
    }
    Ok(Code::Ok)
}

/// Lists the work that a restore pauses, with the commands that resume it.
fn paused_work(check: &BackupCheck) -> String {
    let line = |noun: &str, work: &PausedWork| {
        format!("  dwcp {noun} resume {}   # {}\n", work.id, plain(&work.summary))
    };
    let transfers = check.paused_transfers.iter().map(|transfer| line("transfers", transfer));
    let watches = check.paused_watches.iter().map(|watch| line("watches", watch));
    let lines: String = transfers.chain(watches).collect();
    if lines.is_empty() {
        return lines;
    }
    format!(
        "This work comes back paused, except for transfers that are known to have ended.\n\
         Resume it only if its sources are complete, and its destination has no newer data:\n{lines}"
    )
}

/// Uploads a backup to the daemon. An unusable backup is reported under its local file name, and not as a usage error.
async fn offer(
    context: &Context,
    file: &Path,
    copy: Vec<u8>,
    dry_run: bool,
) -> Result<BackupCheck, CliError> {
    match context.client()?.restore(copy, dry_run).await {
        Err(ClientError::Refused(problem)) if problem.status == UNUSABLE => {
            Err(CliError::general(format!("{}: {problem}", file.display())).with_kind(&problem))
        }
        answer => Ok(answer?),
    }
}

/// Reads a backup and decrypts it if necessary.
fn read(file: &Path, passphrase_file: Option<&Path>) -> Result<Vec<u8>, CliError> {
    let copy = std::fs::read(file)
        .map_err(|error| CliError::general(format!("{} cannot be read: {error}", file.display())))?;
    match passphrase_file {
        None if encrypted_file::is_sealed(&copy) => {
            Err(CliError::usage(format!("{} is encrypted", file.display()))
                .with_hint("specify its passphrase with --passphrase-file FILE"))
        }
        None => Ok(copy),
        Some(passphrase_file) => encrypted_file::open(copy, &passphrase(passphrase_file)?)
            .map_err(|error| CliError::general(format!("{} cannot be opened: {error}", file.display()))),
    }
}

/// Reads a passphrase and strips the trailing newline that editors add. It comes from a file because other users can
/// see arguments and the environment.
fn passphrase(file: &Path) -> Result<Vec<u8>, CliError> {
    let mut bytes = std::fs::read(file)
        .map_err(|error| CliError::general(format!("{} cannot be read: {error}", file.display())))?;
    while bytes.last().is_some_and(|byte| matches!(byte, b'\n' | b'\r')) {
        bytes.pop();
    }
    if bytes.len() < PASSPHRASE_BYTES_MIN {
        let text =
            format!("the passphrase in {} is shorter than {PASSPHRASE_BYTES_MIN} bytes", file.display());
        return Err(
            CliError::usage(text).with_hint("a short passphrase can be guessed offline from the backup")
        );
    }
    Ok(bytes)
}

/// Lists the files that start like a backup. `verify` checks whether they are intact.
fn list(context: &Context, directory: &Path) -> Result<Code, CliError> {
    let failed = |error: std::io::Error| {
        CliError::general(format!("{} cannot be listed: {error}", directory.display()))
    };
    let mut copies = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(failed)? {
        // Files that are unreadable or have vanished are skipped.
        copies.extend(entry.ok().and_then(|entry| backup_at(entry.path())));
    }
    copies.sort_by_key(|copy| std::cmp::Reverse(copy.at));
    if context.json {
        let copy = |copy: &BackupFile| {
            serde_json::json!({"file": copy.file.display().to_string(), "bytes": copy.bytes,
                "sealed": copy.is_sealed, "written_at": copy.at.to_string()})
        };
        let copies: Vec<_> = copies.iter().map(copy).collect();
        output::json(&serde_json::json!({"schema": "dwcp.backups/1", "copies": copies}))?;
        return Ok(Code::Ok);
    }
    let mut table = Table::new(&[
        ("WRITTEN", Align::Left),
        ("SIZE", Align::Right),
        ("SEALED", Align::Left),
        ("FILE", Align::Left),
    ])
    .dropping(&["SEALED", "SIZE"]);
    for copy in copies {
        let sealed = if copy.is_sealed { "yes" } else { "no" };
        let file = plain(&copy.file.display().to_string());
        table.row([copy.at.to_string(), units::bytes(copy.bytes), sealed.to_owned(), file]);
    }
    output::result(&table.render())?;
    Ok(Code::Ok)
}

struct BackupFile {
    file: PathBuf,
    bytes: u64,
    is_sealed: bool,
    at: Timestamp,
}

fn backup_at(file: PathBuf) -> Option<BackupFile> {
    let metadata = std::fs::metadata(&file).ok().filter(std::fs::Metadata::is_file)?;
    let mut head = Vec::new();
    File::open(&file).ok()?.take(SQLITE.len() as u64).read_to_end(&mut head).ok()?;
    let is_sealed = encrypted_file::is_sealed(&head);
    let at = Timestamp::from(metadata.modified().ok()?);
    (is_sealed || head == SQLITE).then_some(BackupFile { file, bytes: metadata.len(), is_sealed, at })
}

fn show(context: &Context, file: &Path, check: &BackupCheck) -> Result<Code, CliError> {
    if context.json {
        output::json(check)?;
    } else {
        let BackupCheck { layout, transfers, unfinished, .. } = check;
        let file = file.display();
        output::result(&format!(
            "{file}: whole, schema {layout}, {transfers} transfers, {unfinished} of them unfinished\n"
        ))?;
    }
    Ok(Code::Ok)
}

/// The magic string of an SQLite file (SQLite documentation, fileformat2.html).
const SQLITE: &[u8] = b"SQLite format 3\0";
/// The HTTP status with which the daemon rejects an unusable backup.
const UNUSABLE: u16 = 422;
/// Minimum length of a user-chosen secret (NIST SP 800-63B, 5.1.1).
const PASSPHRASE_BYTES_MIN: usize = 8;
