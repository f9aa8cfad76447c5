//! Selects the receive mode for large frames. It is measured once per kernel, shortly after the first start, and
//! cached. Workers start with a safe default and adopt the result while running, so nothing waits for the measurement.
use std::ffi::c_long;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use dwcp_sys::proactor::{IoModes, ReceiveMode, SendMode};
use dwcp_sys::{io_calibration, scheduling};
use nix::unistd::{SysconfVar, sysconf};

/// The selected mode, shared by all workers.
#[derive(Debug, Default)]
pub struct RecvMode {
    paths: IoModes,
    /// The reason for the selection, for the feature report.
    reason: Arc<Mutex<String>>,
}

impl RecvMode {
    /// Uses the result cached in `state`, or schedules a measurement.
    #[must_use]
    pub fn open(state: &Path) -> Self {
        let mode = Self::default();
        if let Some(receive) = io_calibration::remembered(state) {
            mode.choice().apply(receive);
            return mode;
        }
        set_reason(&mode.reason, "not measured yet");
        let (choice, state) = (mode.choice(), state.to_owned());
        let measuring = thread::Builder::new().name("trial".into()).spawn(move || measure(&state, &choice));
        if let Err(error) = measuring {
            tracing::debug!(%error, "cannot start measuring the receive mode");
        }
        mode
    }

    /// The I/O modes to open proactors with.
    #[must_use]
    pub fn paths(&self) -> IoModes {
        self.paths.clone()
    }

    /// The line for the feature report: name, `on` or `off`, and the reason.
    #[must_use]
    pub fn line(&self) -> String {
        let state = if self.paths.receive() == ReceiveMode::LowWater { "on" } else { "off" };
        let reason = self.reason.lock().unwrap_or_else(PoisonError::into_inner);
        format!("low-water receive\t{state}\t{reason}\n")
    }

    fn choice(&self) -> Choice {
        Choice { paths: self.paths.clone(), reason: Arc::clone(&self.reason) }
    }
}

struct Choice {
    paths: IoModes,
    reason: Arc<Mutex<String>>,
}

impl Choice {
    fn apply(&self, receive: ReceiveMode) {
        self.paths.set(SendMode::Measured, receive);
        let reason = match receive {
            ReceiveMode::LowWater => "measured: waiting for large frames saves CPU time",
            ReceiveMode::WaitAll => "measured: waiting for large frames saves nothing",
        };
        set_reason(&self.reason, reason);
    }
}

fn set_reason(reason: &Mutex<String>, text: &str) {
    text.clone_into(&mut reason.lock().unwrap_or_else(PoisonError::into_inner));
}

/// Measures at low priority, and gives up if the host never has two idle CPUs.
fn measure(state: &Path, choice: &Choice) {
    for pause in DELAYS {
        thread::sleep(pause);
        if let Err(error) = scheduling::lower_priority() {
            tracing::debug!(%error, "cannot lower the priority of the measurement");
        }
        // The measurement notices a busy host only after it has added its own load.
        let loadavg = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let cpus = sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten().unwrap_or(c_long::MAX);
        match if is_saturated(&loadavg, cpus) { Ok(None) } else { io_calibration::choose_receive_path() } {
            Ok(Some(receive)) => {
                choice.apply(receive);
                tracing::info!(?receive, "measured the receive mode for large frames");
                if let Err(error) = io_calibration::remember(state, receive) {
                    tracing::warn!(%error, "cannot cache the receive mode; it is measured again at the next start");
                }
                return;
            }
            Ok(None) => set_reason(&choice.reason, "not measured: the host was busy"),
            Err(error) => return set_reason(&choice.reason, &format!("not measured: {error}")),
        }
    }
}

/// Whether more threads are runnable than the host has CPUs (proc_loadavg(5)).
fn is_saturated(loadavg: &str, cpus: c_long) -> bool {
    let runnable = loadavg.split([' ', '/']).nth(3).and_then(|count| count.parse::<c_long>().ok());
    runnable.is_some_and(|runnable| runnable > cpus)
}

/// Delays before each attempt. The first keeps the measurement out of start-up.
const DELAYS: [Duration; 4] = [
    Duration::from_secs(20),
    Duration::from_secs(300),
    Duration::from_secs(3600),
    Duration::from_secs(21_600),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::FirstSeen;

    #[test]
    fn a_host_is_saturated_if_threads_wait_for_its_cpus() {
        assert!(is_saturated("0.20 0.18 0.12 3/80 11206\n", 2));
        assert!(!is_saturated("9.20 9.18 9.12 2/80 11206\n", 2));
        assert!(!is_saturated("", 2));
    }

    #[test]
    fn a_cached_mode_is_loaded_from_the_shared_state_directory() {
        let state = tempfile::tempdir().unwrap();
        let _jobs = FirstSeen::open(state.path()).unwrap();
        for receive in [ReceiveMode::LowWater, ReceiveMode::WaitAll] {
            io_calibration::remember(state.path(), receive).unwrap();
            let mode = RecvMode::open(state.path());
            assert_eq!(mode.paths().receive(), receive);
            assert!(mode.line().contains("measured: "), "{}", mode.line());
        }
    }
}
