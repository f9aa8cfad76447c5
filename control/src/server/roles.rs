//! The table of who may call each route. A route that has no row is open only to administrators.
//!
//! A route that admits a caller without a role must not answer it with paths or messages; see
//! [`crate::http::Audience`].
use axum::http::Method;
use dwcp_api::{Role, paths};

use crate::admin::page;

/// Who may call a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// Any host, without a credential.
    Anyone,
    /// A file of the web page. It contains no data, and a browser needs it before it can sign in.
    PageFile,
    /// Every account of this host, and remote callers with at least this role.
    LocalUserOr(Role),
    /// Callers with at least this role.
    Role(Role),
}

impl Access {
    /// The access to `route`, which is the pattern that the router has matched.
    pub(super) fn of(method: &Method, route: &str) -> Self {
        listed(method, route).unwrap_or(ADMIN)
    }

    /// The role that admits a caller from anywhere.
    pub(super) fn role(self) -> Role {
        match self {
            Self::Anyone | Self::PageFile => Role::Read,
            Self::LocalUserOr(role) | Self::Role(role) => role,
        }
    }
}

fn listed(method: &Method, route: &str) -> Option<Access> {
    // The router answers HEAD with the handler of GET.
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    if method == "GET" && page::is_file(route) {
        return Some(Access::PageFile);
    }
    ROUTES.iter().find(|row| (row.0, row.1) == (method, route)).map(|(.., access)| *access)
}

const LOCAL_OR_READ: Access = Access::LocalUserOr(Role::Read);
const READ: Access = Access::Role(Role::Read);
const OPERATE: Access = Access::Role(Role::Operate);
const ADMIN: Access = Access::Role(Role::Admin);

const ROUTES: &[(&str, &str, Access)] = &[
    ("GET", paths::HEALTH, Access::Anyone),
    ("GET", paths::READY, Access::Anyone),
    ("GET", paths::READY_ALIASES[0], Access::Anyone),
    ("GET", paths::READY_ALIASES[1], Access::Anyone),
    ("GET", paths::LIVE, Access::Anyone),
    ("GET", paths::LIVE_ALIASES[0], Access::Anyone),
    ("GET", paths::LIVE_ALIASES[1], Access::Anyone),
    ("GET", paths::METRICS, Access::Anyone),
    ("GET", paths::BREAKER_STATE, Access::Anyone),
    ("GET", paths::CLUSTER_CONTACT, Access::Anyone),
    ("GET", paths::STATUS, LOCAL_OR_READ),
    ("GET", paths::AMST_CONFIG, LOCAL_OR_READ),
    ("GET", paths::HDE_CONFIG, LOCAL_OR_READ),
    ("GET", paths::HDE_STATS, LOCAL_OR_READ),
    ("GET", paths::VERSION, LOCAL_OR_READ),
    ("GET", paths::OPENAPI, LOCAL_OR_READ),
    ("GET", page::CALLER, LOCAL_OR_READ),
    // Runbooks reset the breakers with curl as an ordinary user. A reset only causes another attempt.
    ("POST", paths::BREAKER_RESET, Access::LocalUserOr(Role::Operate)),
    ("GET", paths::ACCESS, READ),
    ("GET", paths::CERTIFICATES, READ),
    ("GET", paths::BREAKERS, READ),
    ("GET", paths::CLUSTER_MEMBERS, READ),
    ("GET", paths::CLUSTER_ROSTER, READ),
    ("GET", paths::CLUSTER_STATE, READ),
    ("GET", paths::CLUSTER_VALUE_PATTERN, READ),
    ("GET", paths::COMPONENTS, READ),
    ("GET", paths::CONFIG, READ),
    ("GET", paths::CONFIG_EFFECTIVE, READ),
    ("GET", paths::CONSENSUS_PATTERN, READ),
    ("GET", paths::CONSENSUS_SUSPECTS_PATTERN, READ),
    ("GET", paths::DATASETS, READ),
    ("GET", paths::DATASET_PATTERN, READ),
    ("GET", paths::DEBUG_LATENCY, READ),
    ("GET", paths::DEBUG_TRANSPORT, READ),
    ("GET", paths::DRAIN, READ),
    ("GET", paths::EVENTS, READ),
    ("GET", paths::FLEET, READ),
    ("GET", paths::FLOWS, READ),
    ("GET", paths::HDE_BASELINES, READ),
    ("GET", paths::HISTORY_ALLOCATIONS, READ),
    ("GET", paths::HISTORY_PERFORMANCE, READ),
    ("GET", paths::HISTORY_RATES, READ),
    ("GET", paths::INCOMING, READ),
    ("GET", paths::INCOMING_PATTERN, READ),
    ("GET", paths::INVITATIONS, READ),
    ("GET", paths::JOB_PATTERN, READ),
    ("GET", paths::KERNEL, READ),
    ("GET", paths::LOGS, READ),
    ("GET", paths::MODE, READ),
    ("GET", paths::MODELS, READ),
    ("GET", paths::MODEL_PATTERN, READ),
    ("GET", paths::ORDERS, READ),
    ("GET", paths::ORDER_EVENTS_PATTERN, READ),
    ("GET", paths::ORDER_EXPLANATION_PATTERN, READ),
    ("GET", paths::ORDER_PATTERN, READ),
    ("GET", paths::PEERS, READ),
    ("GET", paths::PLACEMENT_STATS, READ),
    ("GET", paths::POOLS, READ),
    ("GET", paths::PREDICTION_TRACES, READ),
    ("GET", paths::RELEASES, READ),
    ("GET", paths::ROLLOUT, READ),
    ("GET", paths::ROLLOUT_REPORT_PATTERN, READ),
    ("GET", paths::STATS, READ),
    ("GET", paths::STATS_PATTERN, READ),
    ("GET", paths::TRANSFERS, READ),
    ("GET", paths::TRANSFER_EVENTS_PATTERN, READ),
    ("GET", paths::TRANSFER_PATTERN, READ),
    ("GET", paths::TUNNELS, READ),
    ("GET", paths::VALIDATION_INSTALLATION, READ),
    ("GET", paths::PROOFS, READ),
    ("GET", paths::SCHEDULES, READ),
    ("GET", paths::SCHEDULE_PATTERN, READ),
    ("GET", paths::WATCHES, READ),
    ("POST", paths::COMPRESSION_SELECT, READ),
    ("POST", paths::CONFIG_VALIDATE, READ),
    // The handler limits a token to the caller's own role.
    ("POST", paths::AUTH_TOKEN, READ),
    ("POST", paths::CONFIRMATION_PATTERN, OPERATE),
    ("POST", paths::DATASETS, OPERATE),
    ("POST", paths::DATASET_FETCH_PATTERN, OPERATE),
    ("POST", paths::DATASET_VERIFY_PATTERN, OPERATE),
    ("POST", paths::DRAIN, OPERATE),
    ("POST", paths::ORDERS, OPERATE),
    ("POST", paths::ORDER_QUOTE, OPERATE),
    ("POST", paths::ORDER_RETRY_PATTERN, OPERATE),
    ("POST", paths::ORDER_REVERT_PATTERN, OPERATE),
    ("POST", paths::ORDER_WITHDRAW_PATTERN, OPERATE),
    ("POST", paths::PING_PATTERN, OPERATE),
    ("POST", paths::RELEASES, OPERATE),
    ("POST", paths::RELEASES_CHANGE, OPERATE),
    ("POST", paths::RELEASES_PREVIEW, OPERATE),
    ("POST", paths::RELEASES_REPAIR, OPERATE),
    ("POST", paths::RELEASES_ROLLBACK, OPERATE),
    ("POST", paths::TRANSFERS, OPERATE),
    ("POST", paths::TRANSFER_LISTS, OPERATE),
    ("POST", paths::TRANSFER_PAUSE_PATTERN, OPERATE),
    ("POST", paths::TRANSFER_QUOTE, OPERATE),
    ("POST", paths::TRANSFER_RESUME_PATTERN, OPERATE),
    ("POST", paths::SCHEDULE_RUN_PATTERN, OPERATE),
    ("POST", paths::SCHEDULE_PAUSE_PATTERN, OPERATE),
    ("POST", paths::SCHEDULE_RESUME_PATTERN, OPERATE),
    ("POST", paths::WATCHES, OPERATE),
    ("POST", paths::WATCH_RESUME_PATTERN, OPERATE),
    ("PATCH", paths::ORDER_PATTERN, OPERATE),
    ("PATCH", paths::TRANSFER_PATTERN, OPERATE),
    ("DELETE", paths::DRAIN, OPERATE),
    ("DELETE", paths::ORDER_PATTERN, OPERATE),
    ("DELETE", paths::TRANSFER_PATTERN, OPERATE),
    ("DELETE", paths::WATCH_PATTERN, OPERATE),
    // A report can list every file of a peer's export.
    ("GET", paths::PROOF_FILE_PATTERN, OPERATE),
    ("GET", paths::TRANSFER_REPORT_PATTERN, OPERATE),
    ("GET", paths::AUDIT, ADMIN),
    ("GET", paths::AUTH_KEYS, ADMIN),
    ("GET", paths::AUTH_TOKEN_KEYS, ADMIN),
    ("POST", paths::AUTH_KEYS, ADMIN),
    ("POST", paths::AUTH_TOKEN_KEYS, ADMIN),
    ("POST", paths::BACKUP, ADMIN),
    ("POST", paths::CLUSTER, ADMIN),
    ("POST", paths::CLUSTER_ADMISSIONS, ADMIN),
    ("POST", paths::CLUSTER_BOOTSTRAP, ADMIN),
    ("POST", paths::CLUSTER_INVITATIONS, ADMIN),
    ("POST", paths::CLUSTER_INVITATION_TERMS, ADMIN),
    ("POST", paths::CLUSTER_MEMBERS, ADMIN),
    ("POST", paths::CLUSTER_OWNER_KEY, ADMIN),
    ("POST", paths::CLUSTER_PURGE, ADMIN),
    ("POST", paths::CLUSTER_REMOVALS, ADMIN),
    ("POST", paths::CLUSTER_RESTORE, ADMIN),
    ("POST", paths::CLUSTER_ROLES, ADMIN),
    ("POST", paths::CLUSTER_ROSTER, ADMIN),
    ("POST", paths::CLUSTER_TOKEN, ADMIN),
    ("POST", paths::CONFIG_RELOAD, ADMIN),
    ("POST", paths::DATASET_CHANGE_PATTERN, ADMIN),
    ("POST", paths::DATASET_REMOVE_PATTERN, ADMIN),
    ("POST", paths::INVITATIONS, ADMIN),
    ("POST", paths::MODELS, ADMIN),
    ("POST", paths::MODEL_PROMOTE_PATTERN, ADMIN),
    ("POST", paths::MODEL_ROLLBACK_PATTERN, ADMIN),
    ("POST", paths::PAIRINGS, ADMIN),
    ("POST", paths::POOLS_RESCAN, ADMIN),
    ("POST", paths::REBALANCE, ADMIN),
    ("POST", paths::RESTORE, ADMIN),
    ("POST", paths::RETRAIN, ADMIN),
    ("POST", paths::ROLLOUT_PAUSE, ADMIN),
    ("POST", paths::ROLLOUT_PROMOTE, ADMIN),
    ("POST", paths::ROLLOUT_RESUME, ADMIN),
    ("POST", paths::ROLLOUT_ROLLBACK, ADMIN),
    ("POST", paths::ROLLOUT_START, ADMIN),
    ("POST", paths::TUNNELS, ADMIN),
    ("POST", paths::VALIDATION, ADMIN),
    ("POST", paths::VALIDATION_STORE, ADMIN),
    ("PUT", paths::CLUSTER_VALUE_PATTERN, ADMIN),
    ("PUT", paths::CONSENSUS_PATTERN, ADMIN),
    ("PUT", paths::EVACUATION_PATTERN, ADMIN),
    ("PUT", paths::EXPORT_PATTERN, ADMIN),
    ("PUT", paths::SCHEDULE_PATTERN, ADMIN),
    ("PUT", paths::MODE, ADMIN),
    ("PUT", paths::PEER_PATTERN, ADMIN),
    ("PUT", paths::ROLLOUT, ADMIN),
    ("PATCH", paths::CLUSTER_ROSTER_MEMBER_PATTERN, ADMIN),
    ("PATCH", paths::CONFIG, ADMIN),
    ("DELETE", paths::AUTH_KEY_PATTERN, ADMIN),
    ("DELETE", paths::CLUSTER_MEMBERS, ADMIN),
    ("DELETE", paths::CLUSTER_VALUE_PATTERN, ADMIN),
    ("DELETE", paths::EVACUATION_PATTERN, ADMIN),
    ("DELETE", paths::EXPORT_PATTERN, ADMIN),
    ("DELETE", paths::SCHEDULE_PATTERN, ADMIN),
    ("DELETE", paths::HDE_BASELINES, ADMIN),
    ("DELETE", paths::INVITATION_PATTERN, ADMIN),
    ("DELETE", paths::PEER_PATTERN, ADMIN),
    ("DELETE", paths::TUNNELS, ADMIN),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_table_has_exactly_the_routes_of_the_router() {
        let description = serde_json::to_value(super::super::router::documented().into_openapi()).unwrap();
        let mut routed = BTreeSet::new();
        for (path, operations) in description["paths"].as_object().unwrap() {
            let methods = operations.as_object().unwrap().keys();
            routed.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }
        let undescribed = paths::READY_ALIASES.into_iter().chain(paths::LIVE_ALIASES).chain([page::CALLER]);
        routed.extend(undescribed.map(|path| format!("GET {path}")));
        assert!(routed.remove("GET /"), "the page's files have their own list");
        let rows: BTreeSet<_> = ROUTES.iter().map(|(method, path, _)| format!("{method} {path}")).collect();
        assert_eq!(rows.len(), ROUTES.len(), "a route has two rows");
        assert_eq!(routed.symmetric_difference(&rows).collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn a_route_without_a_row_is_closed() {
        assert_eq!(Access::of(&Method::GET, "/api/v1/dwcp/new"), ADMIN);
        assert_eq!(Access::of(&Method::DELETE, paths::HEALTH), ADMIN);
        assert_eq!(Access::of(&Method::POST, "/"), ADMIN);
        assert_eq!(Access::of(&Method::HEAD, paths::HEALTH), Access::Anyone);
    }
}
