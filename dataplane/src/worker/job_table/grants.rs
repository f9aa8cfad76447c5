//! Tracks the export permissions that peers' jobs rely on, and stops a job if a new configuration revokes them.
use std::collections::HashMap;

use dwcp_abi::ipc::Access;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{Input, JobKey, PeerId};

use crate::jobs::Refusal;
use crate::runtime_config::{RuntimeConfig, WriteTerms};
use crate::worker::context::Context;

/// The permissions of the jobs that peers started.
#[derive(Default)]
pub(super) struct Grants(HashMap<JobKey, Grant>);

/// The permissions of one incoming job.
pub(super) struct Grant {
    access: Access,
    /// The paths, as the peer specified them.
    paths: Vec<Vec<u8>>,
    /// For each path, its export's directory and the terms on which the job writes there.
    directories: Vec<(Vec<u8>, WriteTerms)>,
}

impl Grant {
    /// Whether the job uses the export with this directory.
    pub(super) fn uses(&self, directory: &[u8]) -> bool {
        self.directories.iter().any(|(used, _)| used == directory)
    }
}

impl Grants {
    pub(super) fn get(&self, job: JobKey) -> Option<&Grant> {
        self.0.get(&job)
    }

    pub(super) fn has_peer(&self, peer: PeerId) -> bool {
        self.0.keys().any(|job| job.peer == peer)
    }

    pub(super) fn remove(&mut self, job: JobKey) {
        self.0.remove(&job);
    }

    /// Records the exports that a peer's job is about to use. If access is denied, opening its tree fails later.
    pub(super) fn record(&mut self, cx: &Context, job: JobKey, access: Access, paths: Vec<Vec<u8>>) {
        let directories = cx.node.config().directories(&cx.node.peer_name(job.peer), &paths, access);
        if let Ok(directories) = directories {
            self.0.insert(job, Grant { access, paths, directories });
        }
    }

    /// Records all sources of a fetch whose request had only the first one.
    pub(super) fn record_listed(&mut self, cx: &mut Context, job: JobKey, paths: Vec<Vec<u8>>) {
        let access = Access::Read;
        let directories = cx.node.config().directories(&cx.node.peer_name(job.peer), &paths, access);
        match directories {
            Ok(directories) => drop(self.0.insert(job, Grant { access, paths, directories })),
            // The job's thread may have opened the sources under the previous configuration.
            Err(refusal) => cx.input(Input::ScannerOpened { job, result: Err(refusal) }),
        }
    }

    /// Stops the jobs that the configuration no longer allows.
    pub(super) fn review(&mut self, cx: &mut Context, config: &RuntimeConfig) {
        let refusal = |job: &JobKey, grant: &Grant| -> Option<Refusal> {
            let name = cx.node.peer_name(job.peer);
            if config.peer(&name).is_none() {
                // The peer may be added again, so keep the received data, as for an unreachable peer.
                return Some(Refusal::new(
                    ErrorCode::Again,
                    "this node was removed from the peer's configuration",
                ));
            }
            match config.directories(&name, &grant.paths, grant.access) {
                Ok(now) => {
                    changed(&grant.directories, &now).map(|text| Refusal::new(ErrorCode::Forbidden, text))
                }
                Err(refusal) => Some(refusal),
            }
        };
        let refused: Vec<(JobKey, Access, Refusal)> = (self.0.iter())
            .filter_map(|(job, grant)| Some((*job, grant.access, refusal(job, grant)?)))
            .collect();
        for (job, access, refusal) in refused {
            self.0.remove(&job);
            let result = Err(refusal.suffixed(" (changed during the transfer)"));
            // The engine accepts an open failure at any time, and aborts the job.
            cx.input(if access == Access::Write {
                Input::ReceiverOpened { job, result }
            } else {
                Input::ScannerOpened { job, result }
            });
        }
    }
}

/// Returns why a job must stop, if it must. Gaining privileges is not a reason.
fn changed(before: &[(Vec<u8>, WriteTerms)], now: &[(Vec<u8>, WriteTerms)]) -> Option<&'static str> {
    before.iter().zip(now).find_map(|((before, old_terms), (now, terms))| {
        if before != now {
            Some("the export's directory has changed")
        } else if old_terms.is_privileged && !terms.is_privileged {
            Some("the export is no longer privileged")
        } else if terms.append_only > old_terms.append_only {
            Some("the export has become append-only, or holds its snapshots for longer")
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
        let at = |path: &str, is_privileged| {
            [(path.as_bytes().to_vec(), WriteTerms { is_privileged, append_only: None })]
        };
        let mut append_only = at("/a", false);
        append_only[0].1.append_only = Some(std::time::Duration::from_secs(1));
        assert!(changed(&at("/a", false), &append_only).is_some());
        assert_eq!(changed(&at("/a", false), &at("/a", true)), None);
        assert!(changed(&at("/a", true), &at("/a", false)).is_some());
        assert!(changed(&at("/a", false), &at("/b", false)).is_some());
    }
}
