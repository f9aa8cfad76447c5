//! What peers' jobs use by leave of an export: a job ends when a new plan takes its leave away.
use dwcp_abi::link::Access;
use dwcp_abi::wire::Code;
use dwcp_engine::{Input, JobKey};

use super::Worker;
use crate::jobs::Refusal;
use crate::plan::Plan;

/// The leave of one job of a peer.
pub(super) struct Grant {
    access: Access,
    /// As the peer wrote them.
    paths: Vec<Vec<u8>>,
    /// Of the exports that the paths lie below, one for each, and whether the job is privileged there.
    directories: Vec<(Vec<u8>, bool)>,
}

impl Grant {
    /// Whether the job uses the export with this directory.
    pub(super) fn uses(&self, directory: &[u8]) -> bool {
        self.directories.iter().any(|(used, _)| used == directory)
    }
}

impl Worker {
    /// Notes what a peer's job is about to use. Where it may not, its tree is refused.
    pub(super) fn note_grant(&mut self, job: JobKey, access: Access, paths: Vec<Vec<u8>>) {
        let directories = self.node.plan().directories(&self.node.peer_name(job.peer), &paths, access);
        if let Ok(directories) = directories {
            self.grants.insert(job, Grant { access, paths, directories });
        }
    }

    /// Ends jobs that the plan does not allow any more.
    pub(super) fn review_grants(&mut self, plan: &Plan) {
        let refusal = |job: &JobKey, grant: &Grant| -> Option<Refusal> {
            let name = self.node.peer_name(job.peer);
            if plan.peer(&name).is_none() {
                // It may be put back: what has arrived waits for it, as for one that is away.
                return Some((Code::Again, "this node is no peer there any more".to_owned()));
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
            // The engine gives a job up whose tree cannot be had, at any time.
            self.engine_input(if access == Access::Write {
                Input::ReceiverOpened { job, result }
            } else {
                Input::ScannerOpened { job, result }
            });
        }
    }
}

/// What a job may not go on with. That it might do more now is no reason to end it.
fn changed(before: &[(Vec<u8>, bool)], now: &[(Vec<u8>, bool)]) -> Option<&'static str> {
    before.iter().zip(now).find_map(|((before, was_privileged), (now, is_privileged))| {
        if before != now {
            Some("the export has another directory now")
        } else if *was_privileged && !is_privileged {
            Some("the export is not privileged any more")
        } else {
            None
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_ends_where_it_may_do_less_than_it_does() {
        let at = |path: &str, privileged| [(path.as_bytes().to_vec(), privileged)];
        assert_eq!(changed(&at("/a", false), &at("/a", true)), None);
        assert!(changed(&at("/a", true), &at("/a", false)).is_some());
        assert!(changed(&at("/a", false), &at("/b", false)).is_some());
    }
}
