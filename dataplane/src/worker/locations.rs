//! Names the storage that a job uses, so that a stall can be reported by export or by local path.
use dwcp_abi::ipc::Access;
use dwcp_engine::JobKey;

use super::Worker;

impl Worker {
    /// Records the storage of a job that begins to read or to write here. A peer's job needs its grant first.
    pub(super) fn note_location(&self, job: JobKey, access: Access, is_stream: bool) {
        let location = match self.local.get(&job) {
            Some(_) if is_stream => "the state directory".to_owned(),
            Some(local) if access == Access::Write => {
                String::from_utf8_lossy(&local.destination).into_owned()
            }
            Some(local) => {
                summary(local.sources.iter().map(|path| String::from_utf8_lossy(path).into_owned()))
            }
            None => {
                let (plan, Some(grant)) = (self.node.config(), self.grants.get(&job)) else { return };
                let exports = plan.exports.iter().filter(|export| grant.uses(&export.path));
                summary(exports.map(|export| format!("export {}", String::from_utf8_lossy(&export.name))))
            }
        };
        self.node.stalls.add_job(job, &location);
    }
}

/// The first of the names, and how many others there are.
fn summary(mut names: impl Iterator<Item = String>) -> String {
    let first = names.next().unwrap_or_default();
    match names.count() {
        0 => first,
        others => format!("{first} (or one of {others} more)"),
    }
}
