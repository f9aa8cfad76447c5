//! The web page in headless Chromium. `tests/tests/appliance/fleet/page.rs` uses it with real nodes.
mod access;
mod fleet;
mod node;

use dwcp_testkit::Browser;
use serde_json::json;

use crate::support::{Control, Site};

struct Key {
    id: String,
    secret: String,
}

fn create_key(control: &Control, role: &str) -> Key {
    let request = json!({"name": "desk", "role": role});
    let created = control.request("POST", "/api/v1/auth/keys", &request.to_string()).json();
    let field = |name: &str| created[name].as_str().unwrap().to_owned();
    Key { id: field("id"), secret: field("key") }
}

fn http_origin(control: &Control) -> String {
    format!("http://{}", control.address)
}

fn https_origin(control: &Control) -> String {
    format!("https://{}", control.tls_address.as_ref().unwrap())
}

/// The names in these tests contain tags with these IDs.
#[track_caller]
fn assert_no_markup(browser: &Browser) {
    assert!(browser.texts("#x, #y, #z").is_empty(), "a name became markup");
}

#[test]
fn page_may_contact_only_this_node() {
    let site = Site::new();
    let control = site.start();
    let page = control.get("/");
    let policy = page.header("content-security-policy").unwrap();
    for part in ["default-src 'none'", "script-src 'self';", "connect-src 'self';", "frame-ancestors 'none'"]
    {
        assert!(policy.contains(part), "{policy}");
    }
    assert!(!page.text().contains("://"), "it needs the internet");
}
