//! The routes of the API, shared by control and the client.
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::TransferId;

/// Health document; 200 while healthy or degraded, 503 when unhealthy.
pub const HEALTH: &str = "/health";
/// 200 when work is accepted, else 503 with reasons.
pub const READY: &str = "/ready";
/// Other names of [`READY`].
pub const READY_ALIASES: [&str; 2] = ["/readyz", "/health/ready"];
/// 200 while the process is responsive.
pub const LIVE: &str = "/live";
/// Other names of [`LIVE`].
pub const LIVE_ALIASES: [&str; 2] = ["/livez", "/health/live"];
/// Prometheus text.
pub const METRICS: &str = "/metrics";
/// The [`crate::Status`] document.
pub const STATUS: &str = "/api/v1/dwcp/status";
/// The [`crate::Stats`] document.
pub const STATS: &str = "/api/v1/dwcp/stats";
/// Route pattern of one subsystem's statistics: transport, compression, prediction, sync or consensus.
pub const STATS_PATTERN: &str = "/api/v1/dwcp/stats/{component}";
/// The [`crate::RateTraceList`] document.
pub const PREDICTION_TRACES: &str = "/api/v1/dwcp/prediction/traces";
/// The rollout percentage, and the running or last rollout.
pub const ROLLOUT: &str = "/api/v1/dwcp/rollout";
/// Starts a rollout.
pub const ROLLOUT_START: &str = "/api/v1/dwcp/rollout/start";
/// Pauses the rollout.
pub const ROLLOUT_PAUSE: &str = "/api/v1/dwcp/rollout/pause";
/// Resumes the rollout.
pub const ROLLOUT_RESUME: &str = "/api/v1/dwcp/rollout/resume";
/// Moves the rollout to its next step.
pub const ROLLOUT_PROMOTE: &str = "/api/v1/dwcp/rollout/promote";
/// Undoes the rollout.
pub const ROLLOUT_ROLLBACK: &str = "/api/v1/dwcp/rollout/rollback";
/// The report on a rollout that has ended.
pub const ROLLOUT_REPORT_PATTERN: &str = "/api/v1/dwcp/rollout/reports/{id}";
/// The [`crate::PlacementStats`] document.
pub const PLACEMENT_STATS: &str = "/api/v1/dwcp/stats/placement";
/// The [`crate::FlowList`] document.
pub const FLOWS: &str = "/api/v1/dwcp/flows";
/// The [`crate::KernelReport`] document.
pub const KERNEL: &str = "/api/v1/dwcp/kernel";
/// The [`crate::TransportReport`] document; `mode` selects the transport.
pub const DEBUG_TRANSPORT: &str = "/api/v1/dwcp/debug/transport";
/// The [`crate::LatencyReport`] document; `job` and `peer` narrow it.
pub const DEBUG_LATENCY: &str = "/api/v1/dwcp/debug/latency";
/// The [`crate::PerformanceHistory`] document.
pub const HISTORY_PERFORMANCE: &str = "/api/v1/dwcp/history/performance";
/// The [`crate::AllocationHistory`] document.
pub const HISTORY_ALLOCATIONS: &str = "/api/v1/dwcp/history/allocations";
/// The send and receive rates of each second in the last five minutes.
pub const HISTORY_RATES: &str = "/api/v1/dwcp/history/rates";
/// The cluster's orders, members, links and pools.
pub const FLEET: &str = "/api/v1/dwcp/fleet";
/// The [`crate::PeerList`] document.
pub const PEERS: &str = "/api/v1/dwcp/peers";
/// Takes a [`crate::CodecRequest`] (POST) and returns a [`crate::CodecSelection`].
pub const COMPRESSION_SELECT: &str = "/api/v1/compression/select";
/// Route pattern of a peer's entry in the configuration: set (PUT), remove (DELETE).
pub const PEER_PATTERN: &str = "/api/v1/dwcp/peers/{name}";
/// Route pattern of an export's entry in the configuration: set (PUT), remove (DELETE).
pub const EXPORT_PATTERN: &str = "/api/v1/dwcp/exports/{name}";
/// The [`crate::ConfigDocument`].
pub const CONFIG: &str = "/api/v1/dwcp/config";
/// The same as [`CONFIG`].
pub const CONFIG_EFFECTIVE: &str = "/api/v1/dwcp/config/effective";
/// Validates a configuration file (POST).
pub const CONFIG_VALIDATE: &str = "/api/v1/dwcp/config/validate";
/// Reloads the configuration (POST).
pub const CONFIG_RELOAD: &str = "/api/v1/dwcp/config/reload";
/// Keys of the transport.
pub const AMST_CONFIG: &str = "/api/v1/dwcp/amst/config";
/// Keys of compression.
pub const HDE_CONFIG: &str = "/api/v1/dwcp/hde/config";
/// The [`crate::CompressionStats`] document.
pub const HDE_STATS: &str = "/api/v1/dwcp/hde/stats";
/// The models of the learned components: list (GET) and import (POST).
pub const MODELS: &str = "/api/v1/dwcp/ml/models";
/// One component's active model.
pub const MODEL_PATTERN: &str = "/api/v1/dwcp/ml/models/{component}";
/// Activates a component's candidate model.
pub const MODEL_PROMOTE_PATTERN: &str = "/api/v1/dwcp/ml/models/{component}/promote";
/// Activates a component's previous model.
pub const MODEL_ROLLBACK_PATTERN: &str = "/api/v1/dwcp/ml/models/{component}/rollback";
/// Starts a training job.
pub const RETRAIN: &str = "/api/v1/dwcp/ml/retrain";
/// One training job.
pub const JOB_PATTERN: &str = "/api/v1/dwcp/jobs/{id}";
/// Baselines: list (GET) and delete (DELETE).
pub const HDE_BASELINES: &str = "/api/v1/dwcp/hde/baselines";
/// The [`crate::ComponentList`] document.
pub const COMPONENTS: &str = "/api/v1/dwcp/components";
/// The [`crate::ModeDocument`]: shown (GET) and set (PUT).
pub const MODE: &str = "/api/v1/dwcp/mode";
/// Draining: show (GET), start (POST) and stop (DELETE).
pub const DRAIN: &str = "/api/v1/dwcp/drain";
/// The [`crate::EventList`] document.
pub const EVENTS: &str = "/api/v1/dwcp/events";
/// The [`crate::LogLines`] document.
pub const LOGS: &str = "/api/v1/dwcp/logs";
/// Creates a consistent backup of the state (POST).
pub const BACKUP: &str = "/api/v1/dwcp/backup";
/// Stages a backup for the next start (POST).
pub const RESTORE: &str = "/api/v1/dwcp/restore";
/// API keys: list (GET) and create (POST).
pub const AUTH_KEYS: &str = "/api/v1/auth/keys";
/// Route pattern of one API key: revoke (DELETE).
pub const AUTH_KEY_PATTERN: &str = "/api/v1/auth/keys/{id}";
/// The [`crate::CertificateList`] document.
pub const CERTIFICATES: &str = "/api/v1/dwcp/certificates";
/// Issues a token (POST).
pub const AUTH_TOKEN: &str = "/api/v1/auth/token";
/// Keys that tokens are signed with: list (GET), replace (POST).
pub const AUTH_TOKEN_KEYS: &str = "/api/v1/auth/token-keys";
/// The [`crate::AuditList`] document.
pub const AUDIT: &str = "/api/v1/dwcp/audit";
/// Runs all validation checks on the node or on a member of its cluster (POST).
pub const VALIDATION: &str = "/api/v1/dwcp/validation";
/// The [`crate::Installation`] document.
pub const VALIDATION_INSTALLATION: &str = "/api/v1/dwcp/validation/installation";
/// Checks the integrity of the state database (POST).
pub const VALIDATION_STORE: &str = "/api/v1/dwcp/validation/store";
/// Software and API versions.
pub const VERSION: &str = "/version";
/// This interface as OpenAPI 3.1.
pub const OPENAPI: &str = "/openapi.json";
/// The [`crate::CircuitBreakers`] document.
pub const BREAKERS: &str = "/api/v1/dwcp/circuit-breakers";
/// State of the node's circuit breaker as one word.
pub const BREAKER_STATE: &str = "/circuit-breaker/state";
/// Closes circuit breakers (POST).
pub const BREAKER_RESET: &str = "/circuit-breaker/reset";
/// List (GET) and create (POST) transfers.
pub const TRANSFERS: &str = "/api/v1/dwcp/transfers";
/// `POST` a transfer request with a deadline: its verdict, without a transfer.
pub const TRANSFER_QUOTE: &str = "/api/v1/dwcp/transfers/quote";
/// `POST` the file of a [`crate::LongList`].
pub const TRANSFER_LISTS: &str = "/api/v1/dwcp/transfers/lists";
/// Route pattern of one transfer: show (GET) and cancel (DELETE).
pub const TRANSFER_PATTERN: &str = "/api/v1/dwcp/transfers/{id}";
/// Route pattern that pauses a transfer (POST).
pub const TRANSFER_PAUSE_PATTERN: &str = "/api/v1/dwcp/transfers/{id}/pause";
/// Route pattern that resumes a transfer (POST).
pub const TRANSFER_RESUME_PATTERN: &str = "/api/v1/dwcp/transfers/{id}/resume";
/// The [`crate::AccessList`] document.
pub const ACCESS: &str = "/api/v1/dwcp/access";
/// The invitations with which other nodes become peers.
pub const INVITATIONS: &str = "/api/v1/dwcp/invitations";
/// Route pattern of one such invitation.
pub const INVITATION_PATTERN: &str = "/api/v1/dwcp/invitations/{id}";
/// Accepts another node's invitation (POST).
pub const PAIRINGS: &str = "/api/v1/dwcp/pairings";
/// Reads the terms of an invitation to a cluster (POST).
pub const CLUSTER_INVITATION_TERMS: &str = "/api/v1/dwcp/cluster/invitation-terms";
/// The changes for which jobs were refused.
pub const CONFIRMATIONS: &str = "/api/v1/dwcp/confirmations";
/// Route pattern that accepts one such change (POST).
pub const CONFIRMATION_PATTERN: &str = "/api/v1/dwcp/confirmations/{token}";
/// The proofs of delivery that this node keeps.
pub const PROOFS: &str = "/api/v1/dwcp/proofs";
/// Route pattern of one file of a proof.
pub const PROOF_FILE_PATTERN: &str = "/api/v1/dwcp/proofs/{name}/{file}";
/// The schedules of this node, and those of its peers that send to it.
pub const SCHEDULES: &str = "/api/v1/dwcp/schedules";
/// Route pattern of one schedule.
pub const SCHEDULE_PATTERN: &str = "/api/v1/dwcp/schedules/{name}";
/// Route pattern that starts a run (POST).
pub const SCHEDULE_RUN_PATTERN: &str = "/api/v1/dwcp/schedules/{name}/run";
/// Route pattern that pauses a schedule (POST).
pub const SCHEDULE_PAUSE_PATTERN: &str = "/api/v1/dwcp/schedules/{name}/pause";
/// Route pattern that resumes a schedule (POST).
pub const SCHEDULE_RESUME_PATTERN: &str = "/api/v1/dwcp/schedules/{name}/resume";
/// The stored watches.
pub const WATCHES: &str = "/api/v1/dwcp/watches";
/// Route pattern of one stored watch.
pub const WATCH_PATTERN: &str = "/api/v1/dwcp/watches/{id}";
/// Route pattern that resumes a restored watch (POST).
pub const WATCH_RESUME_PATTERN: &str = "/api/v1/dwcp/watches/{id}/resume";
/// Route pattern of one transfer's report.
pub const TRANSFER_REPORT_PATTERN: &str = "/api/v1/dwcp/transfers/{id}/report";
/// Route pattern of one transfer's server-sent events.
pub const TRANSFER_EVENTS_PATTERN: &str = "/api/v1/dwcp/transfers/{id}/events";

/// The [`crate::IncomingList`] document.
pub const INCOMING: &str = "/api/v1/dwcp/incoming";
/// Route pattern of one [`crate::IncomingTransfer`].
pub const INCOMING_PATTERN: &str = "/api/v1/dwcp/incoming/{id}";

/// List (GET) and store (POST) data sets.
pub const DATASETS: &str = "/api/v1/dwcp/datasets";
/// Route pattern of one [`crate::Dataset`].
pub const DATASET_PATTERN: &str = "/api/v1/dwcp/datasets/{name}";
/// Route pattern that fetches a data set to this node (POST).
pub const DATASET_FETCH_PATTERN: &str = "/api/v1/dwcp/datasets/{name}/fetch";
/// Route pattern that changes a data set's rule (POST).
pub const DATASET_CHANGE_PATTERN: &str = "/api/v1/dwcp/datasets/{name}/change";
/// Route pattern that removes a data set (POST).
pub const DATASET_REMOVE_PATTERN: &str = "/api/v1/dwcp/datasets/{name}/remove";
/// Route pattern that has every holder verify its copy of a data set (POST).
pub const DATASET_VERIFY_PATTERN: &str = "/api/v1/dwcp/datasets/{name}/verify";
/// The [`crate::PoolList`] document.
pub const POOLS: &str = "/api/v1/dwcp/pools";
/// Lists the data sets in the pools again (POST).
pub const POOLS_RESCAN: &str = "/api/v1/dwcp/pools/rescan";
/// Route pattern of a member's evacuation: start (PUT), end (DELETE).
pub const EVACUATION_PATTERN: &str = "/api/v1/dwcp/pools/{name}/evacuation";
/// Plans and starts moves between pools (POST).
pub const REBALANCE: &str = "/api/v1/dwcp/rebalance";

/// List (GET) and create (POST) orders.
pub const ORDERS: &str = "/api/v1/dwcp/orders";
/// Quote an order without submitting it (POST).
pub const ORDER_QUOTE: &str = "/api/v1/dwcp/orders/quote";
/// Route pattern of the explanation of an unfinished order.
pub const ORDER_EXPLANATION_PATTERN: &str = "/api/v1/dwcp/orders/{id}/explanation";
/// Route pattern of one order: show (GET), change (PATCH) and cancel (DELETE).
pub const ORDER_PATTERN: &str = "/api/v1/dwcp/orders/{id}";
/// Route pattern that ends this node's part of an order (POST).
pub const ORDER_WITHDRAW_PATTERN: &str = "/api/v1/dwcp/orders/{id}/withdraw";
/// Route pattern that repeats an order for the receivers that have failed (POST).
pub const ORDER_RETRY_PATTERN: &str = "/api/v1/dwcp/orders/{id}/retry";
/// Route pattern that returns the receivers of an atomic order to their previous release (POST).
pub const ORDER_REVERT_PATTERN: &str = "/api/v1/dwcp/orders/{id}/revert";
/// Route pattern of one order's server-sent events.
pub const ORDER_EVENTS_PATTERN: &str = "/api/v1/dwcp/orders/{id}/events";

/// The release that each site should have, and the one that it has.
pub const RELEASES: &str = "/api/v1/dwcp/releases";
/// Promote, abort, hold or remove a release (POST).
pub const RELEASES_CHANGE: &str = "/api/v1/dwcp/releases/change";
/// Return a destination to an earlier release (POST).
pub const RELEASES_ROLLBACK: &str = "/api/v1/dwcp/releases/rollback";
/// Let sites verify or repair their release, or run their hook again (POST).
pub const RELEASES_REPAIR: &str = "/api/v1/dwcp/releases/repair";
/// `POST`: the effect of an action on a release, without running it.
pub const RELEASES_PREVIEW: &str = "/api/v1/dwcp/releases/preview";

/// Tunnels: list (GET), add (POST), remove (DELETE).
pub const TUNNELS: &str = "/api/v1/dwcp/tunnels";

/// Creates a cluster (POST).
pub const CLUSTER: &str = "/api/v1/dwcp/cluster";
/// Members: list (GET), join (POST), remove (DELETE).
pub const CLUSTER_MEMBERS: &str = "/api/v1/dwcp/cluster/members";
/// Issues a join token (POST).
pub const CLUSTER_TOKEN: &str = "/api/v1/dwcp/cluster/token";
/// The roster: show (GET); create a cluster or join one with the owner key (POST).
pub const CLUSTER_ROSTER: &str = "/api/v1/dwcp/cluster/roster";
/// Route pattern of one member's attributes: change (PATCH).
pub const CLUSTER_ROSTER_MEMBER_PATTERN: &str = "/api/v1/dwcp/cluster/roster/{name}";
/// Creates invitations (POST).
pub const CLUSTER_INVITATIONS: &str = "/api/v1/dwcp/cluster/invitations";
/// The [`crate::ClusterContact`] document.
pub const CLUSTER_CONTACT: &str = "/api/v1/dwcp/cluster/contact";
/// Creates or joins the cluster of a list of seeds (POST).
pub const CLUSTER_BOOTSTRAP: &str = "/api/v1/dwcp/cluster/bootstrap";
/// Brings another node into the cluster (POST).
pub const CLUSTER_ADMISSIONS: &str = "/api/v1/dwcp/cluster/admissions";
/// Removes a member with the owner key (POST).
pub const CLUSTER_REMOVALS: &str = "/api/v1/dwcp/cluster/removals";
/// Makes a member a voter or a non-voter (POST).
pub const CLUSTER_ROLES: &str = "/api/v1/dwcp/cluster/roles";
/// Creates or approves an owner key (POST).
pub const CLUSTER_OWNER_KEY: &str = "/api/v1/dwcp/cluster/owner-key";
/// Deletes the records of former members (POST).
pub const CLUSTER_PURGE: &str = "/api/v1/dwcp/cluster/purge";
/// Restores the cluster from the records of its members (POST).
pub const CLUSTER_RESTORE: &str = "/api/v1/dwcp/cluster/restore";
/// The state that members have exchanged by gossip.
pub const CLUSTER_STATE: &str = "/api/v1/dwcp/cluster/state";
/// Prefix of the routes of replicated values.
pub const CLUSTER_VALUES: &str = "/api/v1/dwcp/cluster/values";
/// Route pattern of one replicated value: read (GET), set (PUT), remove (DELETE).
pub const CLUSTER_VALUE_PATTERN: &str = "/api/v1/dwcp/cluster/values/{*key}";
/// Route pattern of a consensus group: show (GET), change (PUT).
pub const CONSENSUS_PATTERN: &str = "/api/v1/dwcp/consensus/{group}";
/// Route pattern of a group's suspects.
pub const CONSENSUS_SUSPECTS_PATTERN: &str = "/api/v1/dwcp/consensus/{group}/byzantine";
/// Route pattern that pings a peer (POST).
pub const PING_PATTERN: &str = "/api/v1/dwcp/peers/{name}/ping";

/// The parameterless routes that version 0.1.0 had. The length of the array is part of its public type, so newer routes
/// are added only to [`fixed`].
pub const ALL: [&str; 42] = [
    HISTORY_PERFORMANCE,
    HISTORY_ALLOCATIONS,
    FLOWS,
    KERNEL,
    DEBUG_TRANSPORT,
    DEBUG_LATENCY,
    HEALTH,
    READY,
    LIVE,
    METRICS,
    STATUS,
    STATS,
    PEERS,
    CONFIG,
    CONFIG_EFFECTIVE,
    CONFIG_VALIDATE,
    CONFIG_RELOAD,
    AMST_CONFIG,
    HDE_CONFIG,
    HDE_STATS,
    HDE_BASELINES,
    COMPONENTS,
    MODE,
    DRAIN,
    EVENTS,
    LOGS,
    BREAKERS,
    TRANSFERS,
    TUNNELS,
    VERSION,
    OPENAPI,
    BACKUP,
    RESTORE,
    CERTIFICATES,
    AUTH_KEYS,
    AUTH_TOKEN,
    AUTH_TOKEN_KEYS,
    AUDIT,
    CLUSTER,
    CLUSTER_MEMBERS,
    CLUSTER_TOKEN,
    CLUSTER_STATE,
];

const NEWER: &[&str] = &[
    ACCESS,
    TRANSFER_QUOTE,
    TRANSFER_LISTS,
    PROOFS,
    SCHEDULES,
    CLUSTER_ROSTER,
    CLUSTER_INVITATIONS,
    CLUSTER_CONTACT,
    CLUSTER_BOOTSTRAP,
    CLUSTER_ADMISSIONS,
    CLUSTER_REMOVALS,
    CLUSTER_ROLES,
    CLUSTER_OWNER_KEY,
    CLUSTER_PURGE,
    CLUSTER_RESTORE,
    RELEASES,
    RELEASES_CHANGE,
    RELEASES_ROLLBACK,
    RELEASES_REPAIR,
    RELEASES_PREVIEW,
    ROLLOUT,
    ROLLOUT_START,
    ROLLOUT_PAUSE,
    ROLLOUT_RESUME,
    ROLLOUT_PROMOTE,
    ROLLOUT_ROLLBACK,
    DATASETS,
    POOLS,
    POOLS_RESCAN,
    REBALANCE,
    COMPRESSION_SELECT,
    PLACEMENT_STATS,
    PREDICTION_TRACES,
    HISTORY_RATES,
    FLEET,
    MODELS,
    RETRAIN,
    ORDERS,
    ORDER_QUOTE,
    VALIDATION,
    VALIDATION_INSTALLATION,
    VALIDATION_STORE,
];

/// All routes without parameters.
pub fn fixed() -> impl Iterator<Item = &'static str> {
    ALL.into_iter().chain(NEWER.iter().copied())
}

/// Path of one transfer; the `Location` of a created one.
#[must_use]
pub fn transfer(id: TransferId) -> String {
    format!("{TRANSFERS}/{id}")
}

/// Path that pauses a transfer.
#[must_use]
pub fn transfer_pause(id: TransferId) -> String {
    format!("{TRANSFERS}/{id}/pause")
}

/// Path that resumes a transfer.
#[must_use]
pub fn transfer_resume(id: TransferId) -> String {
    format!("{TRANSFERS}/{id}/resume")
}

/// Path of one transfer's report.
#[must_use]
pub fn transfer_report(id: TransferId) -> String {
    format!("{TRANSFERS}/{id}/report")
}

/// Path of one transfer's events.
#[must_use]
pub fn transfer_events(id: TransferId) -> String {
    format!("{TRANSFERS}/{id}/events")
}

/// Path of one order; the `Location` of a created one.
#[must_use]
pub fn order(id: u64) -> String {
    format!("{ORDERS}/{id}")
}

/// Path of one incoming transfer.
#[must_use]
pub fn incoming(id: crate::IncomingId) -> String {
    format!("{INCOMING}/{id}")
}

/// Path of one replicated value. The key is percent-encoded. Its slashes stay unencoded, unless a proxy that normalizes
/// paths could remove or merge the resulting segments.
#[must_use]
pub fn cluster_value(key: &str) -> String {
    if key.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
        return format!("{CLUSTER_VALUES}/{}", percent_encode(key));
    }
    key.split('/')
        .fold(CLUSTER_VALUES.to_owned(), |path, segment| format!("{path}/{}", percent_encode(segment)))
}

/// Path of a consensus group.
#[must_use]
pub fn consensus(group: &str) -> String {
    CONSENSUS_PATTERN.replace("{group}", &percent_encode(group))
}

/// Percent-encodes a path segment or a query value. Only the unreserved characters of RFC 3986 section 2.3 stay as they
/// are. The dot segments `.` and `..` (section 3.3) are encoded too.
pub(crate) fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let set = if matches!(text, "." | "..") { NON_ALPHANUMERIC } else { ENCODED };
    utf8_percent_encode(text, set).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_cannot_change_the_structure_of_a_url() {
        for (key, encoded) in [
            ("rollout/percent", "rollout/percent"),
            ("config/hde.level", "config/hde.level"),
            ("k#old", "k%23old"),
            ("a?b", "a%3Fb"),
            ("my key", "my%20key"),
            ("%6B", "%256B"),
            ("ö/x", "%C3%B6/x"),
            (".", "%2E"),
            ("..", "%2E%2E"),
            ("a/../b", "a%2F..%2Fb"),
            ("/a//b/", "%2Fa%2F%2Fb%2F"),
        ] {
            assert_eq!(cluster_value(key), format!("{CLUSTER_VALUES}/{encoded}"));
        }
        assert_eq!(consensus("../a?b"), "/api/v1/dwcp/consensus/..%2Fa%3Fb");
    }

    #[test]
    fn patterns_and_paths_agree() {
        assert_eq!(TRANSFER_PATTERN.replace("{id}", "7"), transfer(TransferId(7)));
        assert_eq!(TRANSFER_PAUSE_PATTERN.replace("{id}", "7"), transfer_pause(TransferId(7)));
        assert_eq!(TRANSFER_RESUME_PATTERN.replace("{id}", "7"), transfer_resume(TransferId(7)));
        assert_eq!(TRANSFER_EVENTS_PATTERN.replace("{id}", "7"), transfer_events(TransferId(7)));
    }
}
