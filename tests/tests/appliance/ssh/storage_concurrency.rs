//! `DWCP_SYNC_STORAGE_CONCURRENCY` limits the requests in flight at both ends.
use std::time::Duration;

use dwcp_testkit::fuse::Mock;

use super::local::Host;

#[test]
fn the_limit_applies_at_both_ends() {
    let host = Host::new();
    let Some(mock) = Mock::mount_network(&host.path().join("nas")) else { return };
    // As with ssh, the far end does not inherit the variable.
    host.must("sed -i '1i unset DWCP_SYNC_STORAGE_CONCURRENCY' shell; for n in $(seq 40); do mkdir -p tree/$n; echo $n > tree/$n/file; done");
    for operands in ["tree/ 127.0.0.1:nas/far", "127.0.0.1:tree/ nas/near"] {
        mock.set_round_trip(Duration::from_millis(1));
        host.must(&format!("DWCP_SYNC_STORAGE_CONCURRENCY=2 dwcp sync -r {operands}"));
        // The job's own threads make requests too.
        assert!(mock.concurrent_requests() <= 5, "{operands}: {}", mock.concurrent_requests());
    }
    mock.set_round_trip(Duration::ZERO);
    host.must("diff -r tree nas/far; diff -r tree nas/near");
}

#[test]
fn an_invalid_limit_is_refused() {
    let error = Host::new().fail("DWCP_SYNC_STORAGE_CONCURRENCY=0 dwcp sync shell copy");
    assert!(error.contains("DWCP_SYNC_STORAGE_CONCURRENCY is '0'") && error.contains("1 to 1024"), "{error}");
}
