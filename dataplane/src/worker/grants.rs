//! Tracks the export permissions that peers' jobs rely on, and stops a job if a new configuration revokes them.
use dwcp_abi::ipc::Access;
use dwcp_abi::wire::Code;
use dwcp_engine::{Input, JobKey};

use super::Worker;
use crate::jobs::Refusal;
use crate::runtime_config::RuntimeConfig;

/// The permissions of one incoming job.
pub(super) struct Grant {
    access: Access,
    /// The paths, as the peer specified them.
    paths: Vec<Vec<u8>>,
    /// For each path, its export's directory and whether the job is privileged there.
    directories: Vec<(Vec<u8>, bool)>,
}

impl Grant {
    /// Whether the job uses the export with this directory.
    pub(super) fn uses(&self, directory: &[u8]) -> bool {
        self.directories.iter().any(|(used, _)| used == directory)
    }
}

impl Worker {
    /// Records the exports that a peer's job is about to use. If access is denied, opening its tree fails later.
    pub(super) fn record_grant(&mut self, job: JobKey, access: Access, paths: Vec<Vec<u8>>) {
        let directories = self.node.config().directories(&self.node.peer_name(job.peer), &paths, access);
        if let Ok(directories) = directories {
            self.grants.insert(job, Grant { access, paths, directories });
        }
    }

    /// Stops the jobs that the configuration no longer allows.
    pub(super) fn review_grants(&mut self, plan: &RuntimeConfig) {
        let refusal = |job: &JobKey, grant: &Grant| -> Option<Refusal> {
            let name = self.node.peer_name(job.peer);
            if plan.peer(&name).is_none() {
                // The peer may be added again, so keep the received data, as for an unreachable peer.
                return Some((Code::Again, "this node was removed from the peer's configuration".to_owned()));
            }
            match plan.directories(&name, &grant.paths, grant.access) {
                Ok(now) => changed(&grant.directories, &now).map(|text| (Code::Forbidden, text.to_owned())),
                Err(refusal) => Some(refusal),
            }
        };
        let refused: Vec<(JobKey, Access, Refusal)> = (self.grants.iter())
            .filter_map(|(job, grant)| Some((*job, grant.access, refusal(job, grant)?)))
            .collect();
        for (job, access, (code, text)) in refused {
            self.grants.remove(&job);
            let text = format!("{text} (changed during the transfer)");
            let result = Err((code, text.as_str()));
            // The engine accepts an open failure at any time, and aborts the job.
            self.engine_input(if access == Access::Write {
                Input::ReceiverOpened { job, result }
            } else {
                Input::ScannerOpened { job, result }
            });
        }
    }
}

/// Returns why a job must stop, if it must. Gaining privileges is not a reason.
fn changed(before: &[(Vec<u8>, bool)], now: &[(Vec<u8>, bool)]) -> Option<&'static str> {
    before.iter().zip(now).find_map(|((before, was_privileged), (now, is_privileged))| {
        if before != now {
            Some("the export's directory has changed")
        } else if *was_privileged && !is_privileged {
            Some("the export is no longer privileged")
        } else {
            None
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_stops_if_its_permissions_are_reduced() {
        let at = |path: &str, privileged| [(path.as_bytes().to_vec(), privileged)];
        assert_eq!(changed(&at("/a", false), &at("/a", true)), None);
        assert!(changed(&at("/a", true), &at("/a", false)).is_some());
        assert!(changed(&at("/a", false), &at("/b", false)).is_some());
    }
}
