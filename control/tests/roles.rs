//! Checks every route against every role. A new route fails here until it is listed with its role.
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use crate::access::key;
use crate::every_endpoint::endpoints;
use crate::support::Site;
use crate::support::https::{request, secure};

/// The roles in ascending order, each with the routes that it adds. A relative path starts at `/api/v1/dwcp/`.
const ROLES: [(&str, &str); 3] = [
    (
        "read",
        "GET / /circuit-breaker/state /health /health/live /health/ready /live /livez /metrics /openapi.json /ready
            /readyz /version amst/config certificates circuit-breakers cluster/contact cluster/members cluster/roster
            cluster/state cluster/values/a components config config/effective consensus/cluster
            consensus/cluster/byzantine datasets datasets/paris debug/latency debug/transport drain events fleet flows
            hde/baselines hde/config hde/stats history/allocations history/performance history/rates incoming
            incoming/7 jobs/7 kernel logs ml/models ml/models/transport mode orders orders/7 orders/7/events
            orders/7/explanation peers pools prediction/traces releases rollout rollout/reports/7 stats
            stats/placement stats/transport status transfers transfers/7 transfers/7/events tunnels
            validation/installation watches invitations access schedules schedules/paris proofs;
        POST /api/v1/auth/token /api/v1/compression/select config/validate",
    ),
    (
        "operate",
        "GET transfers/7/report proofs/paris/SHA256SUMS;
        POST /circuit-breaker/reset datasets datasets/paris/fetch datasets/paris/verify drain orders orders/quote
            orders/7/retry orders/7/revert orders/7/withdraw peers/paris/ping releases/change releases/repair
            releases releases/preview releases/rollback transfers transfers/quote transfers/7/pause transfers/7/resume
            watches watches/7/resume confirmations/7 transfers/lists schedules/paris/run schedules/paris/pause
            schedules/paris/resume;
        PATCH orders/7 transfers/7;
        DELETE drain orders/7 transfers/7 watches/7",
    ),
    (
        "admin",
        "GET /api/v1/auth/keys /api/v1/auth/token-keys audit;
        POST /api/v1/auth/keys /api/v1/auth/token-keys backup cluster cluster/admissions cluster/bootstrap
            cluster/invitations cluster/members cluster/owner-key cluster/purge cluster/removals cluster/restore
            cluster/roles cluster/roster cluster/token config/reload datasets/paris/change datasets/paris/remove
            ml/models ml/models/transport/promote ml/models/transport/rollback ml/retrain pools/rescan rebalance
            restore rollout/pause rollout/promote rollout/resume rollout/rollback rollout/start tunnels validation
            validation/store invitations pairings cluster/invitation-terms;
        PUT cluster/values/a consensus/cluster exports/paris mode peers/paris pools/paris/evacuation rollout
            schedules/paris;
        PATCH cluster/roster/paris config;
        DELETE /api/v1/auth/keys/7 cluster/members cluster/values/a exports/paris hde/baselines peers/paris
            pools/paris/evacuation tunnels invitations/7 schedules/paris",
    ),
];

/// The index of the lowest role that may use a route.
fn required_rank(method: &str, path: &str) -> usize {
    let name = path.trim_start_matches("/api/v1/dwcp/");
    let has_route = |group: &str| {
        let mut words = group.split_whitespace();
        words.next() == Some(method) && words.any(|word| word == name)
    };
    let rank = ROLES.iter().position(|(_, routes)| routes.split(';').any(has_route));
    rank.unwrap_or_else(|| panic!("add {method} {name} to the role that it needs"))
}

#[test]
fn every_route_admits_exactly_its_roles_and_shows_audit_records_only_to_admin() {
    let site = Site::new();
    let trusted = secure(&site, ", rate_limit: 0");
    let control = site.start();
    // Afterwards, only audit records and the list of keys have this word.
    let word = "confidential";
    let named = format!(r#"{{"name": "{word}", "role": "read"}}"#);
    assert_eq!(control.request("POST", "/api/v1/auth/keys", &named).status, 201);
    for version in [word, "2"] {
        let change = format!(r#"{{"version": "{version}"}}"#);
        assert_eq!(control.request("PATCH", "/api/v1/dwcp/config", &change).status, 200);
    }
    for (rank, (role, _)) in ROLES.into_iter().enumerate() {
        let (_, bearer) = key(&control, role);
        let call = |method: &str, path: &str| {
            // The malformed body stops an admitted request before it starts any work.
            let body = if method == "GET" { "" } else { "{" };
            request(&control, &trusted, method, path, &bearer, body).unwrap()
        };
        for path in ["events?limit=1000", "events?component=audit&after=0", "logs?limit=1000"] {
            let (_, _, body) = call("GET", &format!("/api/v1/dwcp/{path}"));
            assert_eq!(body.contains(word), role == "admin", "{path} as {role}: {body}");
        }
        for (method, path, _) in endpoints(&control) {
            let (status, _, body) = call(&method, &path);
            let is_refused = status == 401 || status == 403 && body.contains("needs the role");
            assert_eq!(is_refused, rank < required_rank(&method, &path), "{method} {path} as {role}: {body}");
            assert!(role == "admin" || !body.contains(word), "{method} {path} as {role}: {body}");
        }
    }
}

#[test]
fn a_browser_gets_the_role_of_the_socket_only_under_a_local_name() {
    let site = Site::new();
    let _control = site.start();
    for (host, headers, status) in [
        ("other.example:8080", "sec-fetch-site: same-origin", 403),
        ("other.example:8080", "accept-language: en", 403),
        ("localhost:8080", "sec-fetch-site: same-origin\r\naccept-language: en", 200),
        ("unix", "accept: */*", 200),
        ("unix", "sec-fetch-mode: cors\r\naccept-language: *", 200),
    ] {
        let mut stream = UnixStream::connect(site.path("run/control.sock")).unwrap();
        write!(
            stream,
            "GET /api/v1/dwcp/audit HTTP/1.1\r\nhost: {host}\r\n{headers}\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{host}, {headers}: {response}");
    }
}
