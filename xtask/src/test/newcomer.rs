//! The tests of a plain `cargo xtask test`: all unit, simulator and tree tests, and a sample of the end-to-end tests. They
//! share the demo's build, and need no program that a machine with Rust lacks.
use anyhow::{Result, ensure};

use super::{
    queues,
    suites::{self, Suite},
};
use crate::build::Variant;

/// Builds the suites, and limits each end-to-end suite to its part of the sample.
///
/// # Errors
/// The build fails, or a test of the sample does not exist.
pub(super) fn build() -> Result<Vec<Suite>> {
    select(&queues::shortened(suites::build(Variant::Lean)?))
}

/// The newcomer's share of the suites.
///
/// # Errors
/// A test of the sample does not exist.
pub(super) fn select(built: &[Suite]) -> Result<Vec<Suite>> {
    let whole =
        built.iter().filter(|suite| !suite.is_integration || WHOLE.contains(&target_name(&suite.name)));
    let sampled = SAMPLE.iter().map(|(name, tests)| suites::find(built, name)?.select(tests));
    whole.cloned().map(Ok).chain(sampled).collect()
}

/// Fails if an integration test of the workspace is in none of the lists below. Otherwise a new one would silently be
/// missing from the newcomer's tests.
///
/// # Errors
/// The error names the suites.
pub(super) fn check_names(workspace: &[Suite]) -> Result<()> {
    let is_listed = |suite: &Suite| {
        let name = suite.name.as_str();
        WHOLE.contains(&target_name(name))
            || SAMPLE.iter().any(|(sampled, _)| *sampled == name)
            || OMITTED.contains(&name)
    };
    let unlisted = workspace.iter().filter(|suite| suite.is_integration && !is_listed(suite));
    let names: Vec<_> = unlisted.map(|suite| suite.name.as_str()).collect();
    ensure!(
        names.is_empty(),
        "add these suites to a list in xtask/src/test/newcomer.rs: {}",
        names.join(", ")
    );
    Ok(())
}

fn target_name(suite: &str) -> &str {
    suite.rsplit('/').next().unwrap_or(suite)
}

/// Printed at the end of a run.
pub(super) const FULL_ADDS: &str = "\
`cargo xtask test --full`, which CI runs, adds:
  - the format check and clippy;
  - the other end-to-end tests, the comparison with rsync, the recipes, and the state and wire formats of earlier releases;
  - eBPF, PostgreSQL, AWS-LC and `dwcp top`, which this build omits;
  - the demo, the container image, the Debian package, and RDMA and seven file systems in a virtual machine.
As root, it installs about 50 packages, among them LLVM, QEMU, Chromium and two database services.";

/// The integration tests that run whole, by the last part of their name. They start no daemon.
const WHOLE: [&str; 16] = [
    "causes",
    "compression",
    "config",
    "connector",
    "connector_fd_limit",
    "engine",
    "golden",
    "ipc",
    "lines",
    "parse",
    "proactor",
    "reflinks",
    "rules",
    "simulation",
    "tidy",
    "tree",
];

/// One end-to-end test for each system. Each runs on loopback without privileges.
const SAMPLE: [(&str, &[&str]); 5] = [
    // Its seeded runs take minutes in this build.
    ("sim/fleetsim/fleet", &["records::", "releases::"]),
    (
        "tests/appliance",
        &[
            // Transfers, their recovery, and streams.
            "a_killed_receiving_dataplane_restarts_and_the_transfer_resumes",
            "control_restarts_during_a_transfer_and_reports_its_result",
            "streams::streams_are_sent_and_fetched",
            // `dwcp sync` with a peer, with temporary nodes, as rsync, and as a watch.
            "sync::a_second_run_sends_only_what_changed_in_either_direction",
            "ssh::two_local_paths_need_no_running_node",
            "ssh::reuse::a_moved_tree_keeps_its_inodes",
            "ssh::callers::rsnapshot_links_unchanged_files_which_only_ii_lists",
            "watch::a_foreground_watch_mirrors_changes_without_a_rescan",
            // The scheduler and the learned components.
            "deadlines::a_deadline_is_judged_at_once_and_survives_a_restart",
            "prediction::a_transfer_gets_an_eta_and_its_path_a_forecast_that_survives_a_restart",
            "selector::the_workers_use_the_model_and_continue_without_a_corrupt_one",
            // The fallback from RDMA.
            "a_missing_rdma_device_is_reported_and_the_node_stays_healthy",
            // Orders, releases, data sets, relays, rollouts and validation.
            "fleet::orders::a_third_member_copies_and_replicates_with_its_own_rights",
            "fleet::convergence::a_failed_canary_keeps_a_release_from_the_other_sites",
            "fleet::pool_safety::damage_is_reported_and_repaired_and_a_fetch_names_it",
            "fleet::relays::a_relay_is_used_while_the_direct_path_is_down",
            "fleet::rollout::a_canary_whose_breaker_opens_is_rolled_back",
            "fleet::validation::a_standalone_node_transfers_to_itself_and_keeps_its_configuration",
        ],
    ),
    (
        "control/control",
        &[
            "access::api_keys_are_limited_to_their_role",
            "backup::backup_is_restored_offline",
            "cluster::four_nodes_make_progress_while_one_restarts",
            "cluster::gossip_works_without_a_quorum",
            "every_endpoint::anonymous_clients_reach_only_public_endpoints",
            "models::an_imported_model_acts_only_after_promotion_and_survives_a_restart",
            "page::page_may_contact_only_this_node",
        ],
    ),
    (
        "dataplane/pair",
        &[
            "compression::every_codec_saves_wire_bytes_and_changes_none",
            "deltas::next_version_is_sent_as_a_delta",
            "images::only_changed_pages_are_sent_and_moved_data_is_found",
            "tunnels::half_close_and_reset_are_forwarded",
        ],
    ),
    ("cli/cli", &["rendering::documents_for_people", "exit_codes::"]),
];

/// The suites that need other programs, a virtual machine or the complete build.
const OMITTED: [&str; 13] = [
    "crates/base/sys/rdma",
    "dataplane/bpf",
    "tests/acceptance",
    "tests/alerts",
    "tests/booted",
    "tests/callers",
    "tests/compat",
    "tests/differential",
    "tests/guests",
    "tests/recipes",
    "tests/storage",
    "tests/units",
    "tests/wan",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unlisted_integration_test_is_reported() {
        let names = [
            "crates/files/fstree/tree",
            "tests/appliance",
            "tests/compat",
            "crates/new/lib",
            "crates/new/wire",
        ];
        let mut workspace = names.map(Suite::named);
        workspace[3].is_integration = false;
        assert!(check_names(&workspace[..4]).is_ok());
        assert!(check_names(&workspace).unwrap_err().to_string().ends_with(".rs: crates/new/wire"));
    }
}
