//! The baselines API: the dataplane's multi-part response is reassembled, and nothing is deleted by accident.
use dwcp_testkit::until;

use crate::support::dataplane::FakeDataplane;
use crate::support::{Control, Response, Site};

const BASELINES: &str = "/api/v1/dwcp/hde/baselines";

/// Repeats the request until the dataplane responds.
fn request(control: &Control, dataplane: &mut FakeDataplane, method: &str, query: &str) -> Response {
    let path = format!("{BASELINES}{query}");
    std::thread::scope(|scope| {
        let requester = scope.spawn(|| {
            let request =
                || Some(control.request(method, &path, "")).filter(|response| response.status == 200);
            until("the dataplane's list", request)
        });
        while !requester.is_finished() {
            dataplane.answer_some();
        }
        requester.join().unwrap()
    })
}

#[test]
fn list_is_reassembled_from_its_parts() {
    let site = Site::new();
    let control = site.start();
    assert_eq!(control.get(BASELINES).status, 503, "there is no dataplane");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    dataplane.runtime_configs.recv().unwrap();
    let list = request(&control, &mut dataplane, "GET", "").json();
    assert_eq!((&list["versions"], &list["bytes"]), (&4.into(), &1400.into()), "{list}");
    assert_eq!(list["objects"][0]["path"], "/srv/a");
    assert_eq!(list["objects"][1]["path"], serde_json::Value::Null);
    assert_eq!(list["objects"][0]["used"], "2023-11-14T23:13:20.000Z");
    let left = request(&control, &mut dataplane, "DELETE", "?keep_bytes=999").json();
    assert_eq!((&left["deleted_versions"], &left["versions"]), (&1.into(), &2.into()), "{left}");
    let entries = control.get("/api/v1/dwcp/audit").json()["entries"].clone();
    assert!(entries.to_string().contains(BASELINES), "{entries}");
}

#[test]
fn prune_requires_a_valid_selection() {
    let site = Site::new();
    let control = site.start();
    for query in ["", "?", "?keep=5", "?keep_bytes=x", "?path=", "?path=%00"] {
        let response = control.request("DELETE", &format!("{BASELINES}{query}"), "");
        assert_eq!(response.status, 400, "{query}: {}", response.text());
    }
}
