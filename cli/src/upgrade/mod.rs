//! `dwcp upgrade` and `dwcp rollback`: replace the installed package, and return to the previous one.
mod dpkg;
mod health;
mod host;
mod package;
mod procedure;
mod saved;

use std::time::Duration;

use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::arguments::Upgrade;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{output, service};
use dpkg::{Dpkg, Location};
use host::Host;
use saved::Store;

pub(crate) async fn upgrade(context: &Context, arguments: &Upgrade) -> Result<Code, CliError> {
    // The parser requires either a package or `--rollback`.
    let Some(file) = &arguments.package else { return rollback(context).await };
    let new = package::inspect(file)?;
    service::require(context, WITHOUT_UNITS)?;
    let (store, dpkg) = lock(context).await?;
    let from = package::installed_version()?;
    if package::is_older(&new.version, &from) {
        let message = format!("version {} is older than the installed {from}", new.version);
        return Err(
            CliError::usage(message).with_hint("`dwcp upgrade --rollback` returns to the previous version")
        );
    }
    context.note(&format!("saving version {from} and its state in {}", saved::DIRECTORY));
    let previous = store.save(context, from.clone()).await?;
    ignore_signals()?;
    let outcome =
        procedure::upgrade(&mut Host { context, dpkg: &dpkg, previous: &previous }, &new.file).await;
    match outcome {
        procedure::Outcome::Upgraded => store.keep(previous)?,
        procedure::Outcome::Unchanged(cause) => {
            previous.remove()?;
            let message = format!("nothing was installed, and version {from} still runs: {}", cause.message);
            return Err(CliError::general(message).with_hint("correct that, and repeat the command"));
        }
        procedure::Outcome::RolledBack(cause) => {
            previous.remove()?;
            let message = format!("the upgrade failed, and version {from} runs again: {}", cause.message);
            return Err(CliError::general(message).with_hint(JOURNAL));
        }
        procedure::Outcome::Stranded { cause, rollback } => {
            let message = format!(
                "the upgrade failed: {}; the rollback failed too: {}",
                cause.message, rollback.message
            );
            return Err(CliError::general(message).with_hint(format!("{JOURNAL}; then run `dwcp rollback`")));
        }
    }
    report(context, "upgraded", &from, &new.version)
}

/// `dwcp rollback`. An operator who wants to undo a release may type it by mistake, so it asks at a terminal.
pub(crate) async fn confirm_and_roll_back(context: &Context) -> Result<Code, CliError> {
    if output::is_interactive() {
        output::error(
            "This command downgrades DWCP itself on this host to the previously installed version.",
        );
        output::error("To return sites to an earlier release of your files, use `dwcp releases rollback`.");
        if !output::confirm("Downgrade DWCP?") {
            return Err(CliError::usage("the downgrade was not confirmed")
                .with_hint("`dwcp upgrade --rollback` downgrades DWCP without asking"));
        }
    }
    rollback(context).await
}

async fn rollback(context: &Context) -> Result<Code, CliError> {
    service::require(context, WITHOUT_UNITS)?;
    let (store, dpkg) = lock(context).await?;
    let previous = store.latest()?;
    // The only way back to such a version is its backup, which lacks all work since the upgrade.
    if previous.record.schema < OLDEST_CONVERTIBLE_SCHEMA {
        let (version, backup) = (&previous.record.version, previous.backup());
        return Err(CliError::new(
            Code::Refused,
            format!("the database cannot be converted for version {version}"),
        )
        .with_hint(format!(
            "to give up the work that was accepted since the upgrade, install that version and restore {}",
            backup.display()
        )));
    }
    let from = package::installed_version()?;
    let to = previous.record.version.clone();
    ignore_signals()?;
    let result = procedure::roll_back(&mut Host { context, dpkg: &dpkg, previous: &previous }).await;
    result.map_err(|error| error.with_hint(format!("{JOURNAL}; then repeat the command")))?;
    previous.remove()?;
    report(context, "rolled back", &from, &to)
}

/// Excludes a second upgrade, and then other package managers.
async fn lock(context: &Context) -> Result<(Store, Dpkg), CliError> {
    // A host without the package may have no dpkg either, and this call explains what to do there.
    package::installed_version()?;
    let store = Store::lock(saved::DIRECTORY.as_ref())?;
    let on_wait = || context.note("waiting for another package manager to release dpkg's lock");
    let dpkg = Dpkg::lock(Location::of_host(), context.timeout_or(LOCK_TIMEOUT), on_wait).await?;
    Ok((store, dpkg))
}

/// Once the installation changes, the procedure must finish even if the terminal closes or a caller's timeout expires.
/// A handler stays installed after its stream is dropped.
fn ignore_signals() -> Result<(), CliError> {
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit(), SignalKind::terminate()] {
        let stream = signal(kind);
        drop(stream.map_err(|error| CliError::general(format!("cannot handle signals: {error}")))?);
    }
    Ok(())
}

fn report(context: &Context, action: &str, from: &str, to: &str) -> Result<Code, CliError> {
    if context.json {
        output::json(&json!({"schema": "dwcp.upgrade/1", "from": from, "to": to}))?;
    } else {
        output::result(&format!("{action} from {from} to {to}; the node is ready\n"))?;
    }
    Ok(Code::Ok)
}

/// The schema of release 0.6.0.
const OLDEST_CONVERTIBLE_SCHEMA: u64 = 22;
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const WITHOUT_UNITS: &str =
    "replace the programs by hand, as \"Upgrade and roll back\" in docs/guide/upgrade.md describes";
const JOURNAL: &str = "see `journalctl -u dwcp-manager -u dwcp-dataplane`";
