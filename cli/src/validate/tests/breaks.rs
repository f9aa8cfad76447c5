//! For each check, at least one test breaks its subject on an intact node and sees the check fail for that reason.
use std::time::Duration;

use dwcp_api::paths::{self, VALIDATION_INSTALLATION as INSTALLATION};
use dwcp_api::{DeploymentEnvironment, Mode, ValidationStatus};
use serde_json::json;

use super::node::{
    CLOSED_PORT, CONTROL, DASHBOARD, DATAPLANE, LOG, Node, PROGRAM, ago, log_event, log_line, tls_server,
};
use crate::validate::catalogue::CHECKS;
use crate::validate::probes::Targets;

/// Each row is a test: the check, the test's name, the kind of node, a part of the evidence, and the damage.
macro_rules! breaks {
    ($($id:ident $name:ident($kind:ident, $evidence:literal, $damage:expr);)*) => {
        const TESTED: &[&str] = &[$(stringify!($id)),*];
        $(
            #[tokio::test]
            async fn $name() {
                assert_fails(Node::$kind(), stringify!($id), $evidence, $damage).await;
            }
        )*
    };
}

async fn assert_fails(mut node: Node, id: &str, evidence: &str, damage: fn(&mut Node)) {
    if id == "S1" && !node.require_service_user() {
        return;
    }
    damage(&mut node);
    let check = node.validate().await.checks.into_iter().find(|check| check.id == id).unwrap();
    assert_eq!(check.status, ValidationStatus::Fail, "{check:?}");
    assert!(check.evidence.contains(evidence), "{check:?}");
    assert!(check.fix.is_some_and(|fix| !fix.is_empty()));
}

#[test]
fn every_check_has_a_test_that_breaks_it() {
    let untested: Vec<&str> = CHECKS.iter().map(|check| check.id).filter(|id| !TESTED.contains(id)).collect();
    assert!(untested.is_empty(), "{untested:?}");
}

breaks! {
    I1 missing_group(packaged, "group dwcp", |node| node.edit("etc/group", "dwcp", "other"));
    I1 other_slice(packaged, "Slice=system", |node| node.edit_output(DATAPLANE, "Slice=dwcp", "Slice=system"));
    I1 separate_cgroups(container, "differ", |node| node.write("proc/11/cgroup", "0::/other"));
    I2 not_enabled(packaged, "disabled", |node| node.edit_output("systemctl dwcp.service", "enabled", "disabled"));
    I2 masked_unit(packaged, "masked", |node| node.edit_output(CONTROL, "=loaded", "=masked"));
    I2 edited_unit(packaged, "changed on disk", |node| node.edit_output(CONTROL, "Reload=no", "Reload=yes"));
    I2 no_supervisor(container, "would restart", |node| node.edit("proc/9/status", "dwcp", "bash"));
    I3 closed_peer_port(packaged, "peer port", |node| node.set(paths::CONFIG, "/config/peer.listen", json!(CLOSED_PORT)));
    I3 closed_api_port(packaged, "/health", |node| node.set(INSTALLATION, "/http_address", json!(CLOSED_PORT)));
    I3 unbound_api(packaged, "does not listen", |node| node.set(INSTALLATION, "/http_address", json!(null)));
    I4 world_readable_configuration(packaged, "0644", |node| node.chmod("etc/dwcp/config.yaml", 0o644));
    I4 deleted_configuration(packaged, "does not exist", |node| node.remove("etc/dwcp/config.yaml"));
    I4 invalid_configuration(packaged, "no key", |node| node.set(INSTALLATION, "/config_errors", json!(["no key"])));
    I5 readable_key(packaged, "0640", |node| node.chmod("var/lib/dwcp/state/identity.pem", 0o640));
    I5 deleted_key(packaged, "does not exist", |node| node.remove("var/lib/dwcp/state/identity.pem"));
    I5 bad_certificate(packaged, "its key", |node| node.set(paths::CERTIFICATES, "/findings/0/verdict", json!("fail")));
    I6 other_version(packaged, "0.2.0", |node| node.edit_output(&format!("/{PROGRAM}"), "0.1.0", "0.2.0"));
    I6 replaced_binary(packaged, "differs", |node| node.write(PROGRAM, "machine code 2"));
    I7 world_writable_directory(packaged, "world-writable", |node| node.chmod("var/log/dwcp", 0o777));
    I7 foreign_directory(packaged, "belongs to", |node| node.edit("proc/10/status", &format!("\t{0}\t{0}", node.uid()), "\t7\t7"));
    I7 missing_export(container, "/srv/gone", |node| node.export("/srv/gone"));
    I7 export_hidden_from_the_dataplane(packaged, "does not see it", |node| {
        node.write("home/ann/file", "");
        node.write("proc/11/root/srv/file", "");
        node.export("/home/ann");
    });

    H1 detached_dataplane(packaged, "not connected", |node| node.set(paths::STATUS, "/dataplane/connected", json!(false)));
    H1 starting_dataplane(packaged, "activating", |node| node.edit_output(DATAPLANE, "=active", "=activating"));
    H2 silent_control(packaged, "refused by", |node| node.refuse(paths::STATUS, 500));
    H2 stopping_control(packaged, "stop-sigterm", |node| node.edit_output(CONTROL, "=running", "=stop-sigterm"));
    H3 damaged_database(packaged, "damaged", |node| node.set(paths::VALIDATION_STORE, "/error", json!("damaged")));
    H4 unhealthy_node(packaged, "unhealthy", |node| node.set(paths::HEALTH, "/status", json!("unhealthy")));
    H5 draining_node(packaged, "draining", |node| node.set(paths::READY, "", json!({"ready": false, "reasons": ["draining"]})));
    H6 no_metrics_route(packaged, "refused by", |node| node.refuse(paths::METRICS, 404));
    H6 taken_metrics_port(packaged, "metrics_port", |node| {
        node.control.state().metrics += "dwcp_metrics_listener_up{port=\"9090\"} 0\n";
    });
    H7 restarted_unit(packaged, "restarted", |node| node.edit_output(DATAPLANE, "NRestarts=0", "NRestarts=1"));
    H7 restarted_control(container, "control was", |node| node.edit("proc/10/stat", "90000", "91000"));
    H7 restarted_dataplane(container, "dataplane was", |node| node.set(paths::STATUS, "/dataplane/restarts", json!(1)));

    C1 unhealthy_transport(packaged, "is not 1", |node| node.edit_metrics("\"amst\"} 1", "\"amst\"} 0"));
    C2 degraded_compression(packaged, "degraded", |node| node.set(paths::COMPONENTS, "/components/1/state", json!("degraded")));
    C3 prediction_without_metrics(packaged, "no family", |node| node.edit_metrics("dwcp_pba_", "other_"));
    C4 starting_gossip(packaged, "starting", |node| node.set(paths::COMPONENTS, "/components/3/state", json!("starting")));
    C5 unhealthy_consensus(packaged, "is not 1", |node| node.edit_metrics("\"acp\"} 1", "\"acp\"} 0"));
    C6 placement_without_health(packaged, "has no", |node| node.edit_metrics("\"itp\"", "\"other\""));
    C7 error_in_log_file(packaged, "logged an error", |node| node.write(LOG, &log_line("error", 60)));
    C7 error_in_control_log(container, "logged an error", |node| node.set(paths::LOGS, "/lines/1", log_event("error", 60)));
    C7 error_in_journal(packaged, "logged an error", |node| {
        node.remove(LOG);
        node.program("journalctl", &log_line("error", 60));
    });

    P1 refused_transfer(packaged, "refused by", |node| node.refuse(paths::TRANSFERS, 503));
    P2 inflated_data(packaged, "enlarges", |node| node.set(paths::HDE_STATS, "/bytes_compressed", json!(1_u64 << 30)));
    P3 slow_earlier_requests(packaged, "90000.0 ms", |node| node.edit_metrics("p99_ms 1\n", "p99_ms 90000\n"));
    P3 slow_requests_under_load(packaged, "limit: 100.0 ms", |node| {
        node.targets.p99 = Targets::REQUIRED.p99;
        node.control.state().health_delay = Targets::REQUIRED.p99;
    });
    P4 faults(packaged, "0.10 %", |node| node.edit_metrics("dwcp_fault_rate 0\n", "dwcp_fault_rate 0.1\n"));
    P5 slow_health(packaged, "limit: 5.0 ms", |node| {
        node.targets.health_median = Targets::REQUIRED.health_median;
        node.control.state().health_delay = Targets::REQUIRED.health_median;
    });
    P6 failed_requests(packaged, "3 failed", |node| node.refuse(paths::HEALTH, 500));
    P6 low_request_rate(packaged, "of 11 requests", |node| {
        (node.targets.requests, node.targets.load_duration) = (11, Duration::from_millis(110));
        node.control.state().health_delay = Duration::from_millis(60);
    });

    S1 root_process(packaged, "as root", |node| node.edit("proc/11/status", &format!("\t{0}\t{0}", node.uid()), "\t0\t0"));
    S1 root_unit(sandboxed, "as root", |node| node.edit_output(DATAPLANE, "User=dwcp", "User="));
    S2 password_variable(packaged, "PGPASSWORD", |node| node.write("proc/10/environ", "PGPASSWORD=x\0"));
    S2 password_in_url(container, "DATABASE", |node| node.write("proc/11/environ", "DATABASE=postgres://a:b@c/d\0"));
    S2 token_in_unit(sandboxed, "API_TOKEN", |node| node.edit_output(DATAPLANE, "=hybrid", "=hybrid API_TOKEN=x"));
    S3 no_cpu_limit(packaged, "neither", |node| node.edit("sys/fs/cgroup/dwcp.slice/cpu.max", "200000", "max"));
    S4 no_memory_limit(container, "no memory limit", |node| node.write("sys/fs/cgroup/memory.max", "max"));
    S5 writable_root(container, "/, /usr, /etc", |node| node.edit("proc/10/mountinfo", "/ ro,", "/ rw,"));
    S5 writable_etc(packaged, "has /etc mounted", |node| node.edit("proc/11/mountinfo", "/etc/hosts", "/etc"));
    S5 unprotected_unit(sandboxed, "read-write", |node| node.edit_output(DATAPLANE, "=strict", "=full"));
    S5 writable_path_in_unit(sandboxed, "has /usr mounted", |node| node.edit_output(DATAPLANE, "-/srv", "-/srv /usr"));
    S6 cap_sys_admin(packaged, "1 capability that", |node| node.edit("proc/11/status", "c000005000", "c000205000"));
    S6 new_privileges(container, "no_new_privs", |node| node.edit("proc/10/status", "NoNewPrivs:\t1", "NoNewPrivs:\t0"));
    S6 cap_sys_admin_in_unit(sandboxed, "1 capability that", |node| node.edit_output(DATAPLANE, "cap_bpf", "cap_sys_admin"));
    S7 accepted_tls_1_2(packaged, "accepts", |node| {
        node.set(INSTALLATION, "/https_address", json!(tls_server([22, 3, 3, 0, 80, 2, 0])));
    });
    S7 no_common_cipher(packaged, "does not answer with", |node| {
        node.set(INSTALLATION, "/https_address", json!(tls_server([21, 3, 3, 0, 2, 2, 40])));
    });
    S7 unbound_https(packaged, "does not listen", |node| node.set(INSTALLATION, "/https_address", json!(null)));
    S8 exposed_control(packaged, "1.6", |node| node.edit_output("systemd-analyze dwcp-manager.service", "1.1", "1.6"));
    S8 exposed_dataplane(packaged, "2.6", |node| node.edit_output("systemd-analyze dwcp-dataplane.service", "2.1", "2.6"));
    S8 exposed_beyond_the_grants(packaged, "3.3 (limit: 3.2)", |node| node.grant_owners("3.3"));
    S8 no_seccomp(container, "seccomp", |node| node.edit("proc/11/status", "Seccomp:\t2", "Seccomp:\t0"));

    M1 no_scrape(packaged, "has not scraped", |node| {
        node.set(INSTALLATION, "/scraped_at", json!(ago(400)));
        node.write("etc/prometheus/prometheus.yml", "scrape_configs:\n  - job_name: node\n#  - job_name: dwcp\n");
    });
    M2 few_metrics(packaged, "1 metric", |node| node.control.state().metrics = "# TYPE dwcp_enabled gauge\n".into());
    M3 empty_journal(packaged, "journal has no", |node| node.program("journalctl", "-- No entries --\n"));
    M3 empty_control_log(container, "log has no", |node| node.set(paths::LOGS, "/lines", json!([])));
    M4 invalid_log_line(packaged, "not JSON", |node| node.edit(LOG, "\n", "\nplain text\n"));
    M4 stale_log_file(packaged, "latest entries", |node| node.write(LOG, &log_line("info", 3600)));
    M4 no_log_file(packaged, "no log file", |node| node.remove(LOG));
    M5 invalid_dashboard(packaged, "EOF", |node| node.write(DASHBOARD, "{"));
    M5 unknown_metric(packaged, "no metric dwcp_typo", |node| node.edit(DASHBOARD, "dwcp_latency_seconds", "dwcp_typo"));
    M5 no_dashboard(packaged, "no file", |node| node.remove(DASHBOARD));
    M6 invalid_rules(packaged, "FAILED", |node| node.program("promtool", "! FAILED: line 3"));
    M7 missing_metric(packaged, "lacks dwcp_enabled", |node| node.edit_metrics("# TYPE dwcp_enabled gauge\n", ""));

    F1 rollout_in_progress(packaged, "at 50 %", |node| node.edit_metrics("percentage 100", "percentage 50"));
    F1 rollout_in_staging(packaged, "0 % in staging", |node| node.set(paths::STATUS, "/environment", json!("staging")));
    F1 unexpected_rollout(packaged, "expected: 10 %", |node| node.expected.rollout_percentage = Some(10));
    F2 other_mode(packaged, "not hybrid", |node| node.set(paths::STATUS, "/mode", json!("internet")));
    F2 unexpected_mode(packaged, "not datacenter", |node| node.expected.mode = Some(Mode::Datacenter));
    F3 other_environment(packaged, "not staging", |node| node.expected.environment = Some(DeploymentEnvironment::Staging));
    F3 contradicting_variable(container, "DWCP_ENV", |node| node.write("proc/11/environ", "DWCP_ENV=staging\0"));
    F3 variable_needs_restart(packaged, "DWCP_MODE", |node| node.edit_output(CONTROL, "=hybrid", "=internet"));
    F4 ignored_key(packaged, "no effect", |node| node.set(INSTALLATION, "/config_warnings", json!(["no effect"])));
    F5 edited_file(packaged, "differs", |node| node.set(INSTALLATION, "/disk_hash", json!("other")));
    F5 pending_restart(packaged, "peer.listen", |node| node.set(paths::CONFIG, "/restart_required", json!(["peer.listen"])));

    N1 unresponsive_dataplane(packaged, "refused by", |node| node.refuse(paths::HDE_BASELINES, 503));
    // This address fails without a DNS query.
    N2 unresolvable_address(packaged, "peer berlin", |node| node.set(paths::PEERS, "/peers/0/address", json!("berlin")));
    N3 silent_peer(packaged, "berlin does not", |node| node.control.state().silent_peers.push("berlin"));
    N3 silent_own_port(packaged, "own peer port", |node| node.control.state().silent_peers.push("dwcp-validate"));
    N3 disconnected_member(packaged, "lima", |node| node.set(paths::CLUSTER_MEMBERS, "/members/1/reached", json!(false)));
    N4 flipped_bit(packaged, "differs", |node| node.control.state().in_transit = |data| data[4321] ^= 1);
    N4 longer_copy(packaged, "differs", |node| node.control.state().in_transit = |data| data.push(0));
    N5 blocked_peer(packaged, "peer berlin", |node| node.set(paths::PEERS, "/peers/0/address", json!(CLOSED_PORT)));
    N5 blocked_member(packaged, "member lima", |node| node.set(paths::CLUSTER_MEMBERS, "/members/1/address", json!(CLOSED_PORT)));
}
