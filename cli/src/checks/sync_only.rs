//! Adapts the checks to a host on which no node has ever run. `dwcp sync` needs no node, so its absence is no fault.
use std::path::Path;

use dwcp_config::Config;

use super::{Check, Verdict, node};

/// Whether nothing shows that a node has run here or is being set up.
pub(crate) fn applies(state_directory: &Path, config: &Config) -> bool {
    !node::may_have_identity(state_directory) && config.peers.is_empty() && config.exports.is_empty()
}

/// Skips a finding that concerns only a node. It keeps its text, for a user who is about to start one.
pub(crate) fn adapt(check: Check) -> Check {
    if check.id == "daemon" {
        let evidence = "no node has run on this host; `dwcp sync` over ssh needs none";
        return Check { verdict: Verdict::Skipped, evidence: evidence.to_owned(), ..check };
    }
    let subject = check.id.split('.').next().unwrap_or_default();
    if NODE_SUBJECTS.contains(&subject) && matches!(check.verdict, Verdict::Warn | Verdict::Fail) {
        let evidence = format!("matters only to a node: {}", check.evidence);
        return Check { verdict: Verdict::Skipped, evidence, ..check };
    }
    check
}

const NODE_SUBJECTS: [&str; 7] = ["capabilities", "cgroup2", "hugepages", "memlock", "room", "port", "peers"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_run_has_left_its_identity() {
        let state = tempfile::tempdir().unwrap();
        assert!(applies(state.path(), &Config::default()));
        std::fs::write(state.path().join("identity.pem"), "").unwrap();
        assert!(!applies(state.path(), &Config::default()));
    }

    #[test]
    fn only_the_faults_of_a_node_are_skipped() {
        let verdicts =
            ["daemon", "port.api", "kernel"].map(|id| adapt(Check::fail(id, "wrong", "fix")).verdict);
        assert_eq!(verdicts, [Verdict::Skipped, Verdict::Skipped, Verdict::Fail]);
    }
}
