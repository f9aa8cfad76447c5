//! Applies and reverts tuning steps. Files are changed under a root directory, so that tests can supply a fake host.
use std::fs;
use std::path::Path;

use super::plan::{Change, Step};
use super::tools::{self, run};

/// Reads and changes a host's settings. Tests substitute an implementation that applies a value only in part.
pub(super) trait HostSettings {
    /// Sets the step's setting to `value`.
    ///
    /// # Errors
    /// A one-line description of the failure, or of the value that was read back instead.
    fn set(&self, step: &Step, value: &str) -> Result<(), String>;

    /// The current value, or `None` if it cannot be read.
    fn now(&self, step: &Step) -> Option<String>;
}

/// The host whose files are under this directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Host<'a>(pub(super) &'a Path);

impl HostSettings for Host<'_> {
    fn set(&self, step: &Step, value: &str) -> Result<(), String> {
        match &step.change {
            Change::File(path) => write(self.0, path, value)?,
            Change::Discipline { interface, queues } if value == step.wanted => {
                if let Err(reason) = discipline(interface, *queues) {
                    // Roll back, or the next run would mistake the partial setup for a manual configuration.
                    restore_default_qdisc(self.0, interface, &step.current)?;
                    return Err(reason);
                }
            }
            Change::Discipline { interface, .. } => restore_default_qdisc(self.0, interface, value)?,
            Change::Rings { interface } => rings(interface, value)?,
            Change::AllowedCores { unit } => allowed_cores(unit, value)?,
        }
        // The kernel may accept a value and apply less, for example if too few hugepages are available.
        match self.now(step) {
            Some(found) if !step.change.is_same(&found, value) => {
                Err(format!("set to {value}, but reads back as {found}"))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn now(&self, step: &Step) -> Option<String> {
        match &step.change {
            Change::File(path) => Some(plain(&fs::read_to_string(self.0.join(path)).ok()?)),
            Change::Discipline { interface, .. } => {
                let (own, leaves) = tools::disciplines(self.0, interface);
                let (kind, _) = own?;
                let has_fq = tools::has_fq(&kind, &leaves);
                Some(if has_fq { step.wanted.clone() } else { tools::queueing(&kind, &leaves) })
            }
            Change::Rings { interface } => {
                let [(receive, _), (transmit, _)] = tools::rings(self.0, interface)?;
                Some(format!("rx {receive} tx {transmit}"))
            }
            Change::AllowedCores { unit } => tools::allowed_cores(self.0, unit),
        }
    }
}

fn write(root: &Path, path: &str, value: &str) -> Result<(), String> {
    let place = root.join(path);
    fs::write(&place, value).map_err(|error| format!("{}: {error}", place.display()))
}

/// Normalizes whitespace to single spaces, as in plans.
fn plain(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn discipline(interface: &str, queues: u32) -> Result<(), String> {
    if queues < 2 {
        return run("tc", &["qdisc", "replace", "dev", interface, "root", "fq"]).map(drop);
    }
    // The kernel's default mq has no handle, so no child qdisc can be attached to it.
    run("tc", &["qdisc", "replace", "dev", interface, "root", "handle", "1:", "mq"])?;
    for queue in 1..=queues {
        run("tc", &["qdisc", "replace", "dev", interface, "parent", &format!("1:{queue:x}"), "fq"])?;
    }
    Ok(())
}

/// Restores the kernel's default qdisc on an interface. The kernel uses the current `default_qdisc`, so that is set to
/// `previous` temporarily.
fn restore_default_qdisc(root: &Path, interface: &str, previous: &str) -> Result<(), String> {
    let remove = || run("tc", &["qdisc", "delete", "dev", interface, "root"]).map(drop);
    let kind = tools::queue_kind(previous);
    let default = fs::read_to_string(root.join(DEFAULT_DISCIPLINE)).unwrap_or_default();
    // The kernel selects noqueue by itself, and a network namespace has no such parameter.
    if kind == "noqueue" || default.is_empty() || default.trim() == kind {
        return remove();
    }
    write(root, DEFAULT_DISCIPLINE, kind)?;
    let removed = remove();
    write(root, DEFAULT_DISCIPLINE, default.trim())?;
    removed
}

fn rings(interface: &str, text: &str) -> Result<(), String> {
    let words: Vec<&str> = text.split(' ').collect();
    let arguments = ["-G", interface].into_iter().chain(words);
    run("ethtool", &arguments.collect::<Vec<_>>()).map(drop)
}

fn allowed_cores(unit: &str, cores: &str) -> Result<(), String> {
    run("systemctl", &["set-property", "--runtime", unit, &format!("AllowedCPUs={cores}")]).map(drop)
}

const DEFAULT_DISCIPLINE: &str = "proc/sys/net/core/default_qdisc";
