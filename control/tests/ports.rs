//! Ports that another process holds are reported and retried, and do not stop control.
use std::net::{TcpListener, TcpStream};

use dwcp_testkit::until;
use serde_json::Value;

use crate::support::Site;
use crate::support::https::{request, secure};

#[test]
fn ports_in_use_are_reported_and_bound_once_they_are_free() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let (http, https) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
    let (http_address, https_address) = (address(&http), address(&https));
    let mut control = site.start_with(&["--listen", &http_address, "--tls-listen", &https_address]);
    let document = control.get("/health?verbose=true").json();
    let errors = document["recent_errors"].as_array().unwrap();
    for (address, key) in [(&http_address, "api.listen"), (&https_address, "api.tls_listen")] {
        let is_it = |error: &&Value| {
            let message = error["message"].as_str().unwrap();
            error["type"] == "listener" && message.contains(address.as_str()) && message.contains(key)
        };
        assert!(errors.iter().any(|error| is_it(&error)), "{document}");
    }
    assert_eq!(control.submit(), 1, "the socket still accepts transfers");

    drop((http, https));
    until("both ports to be taken", || {
        let is_open = |address: &str| TcpStream::connect(address).is_ok();
        (is_open(&http_address) && is_open(&https_address)).then_some(())
    });
    control.address = http_address;
    control.tls_address = Some(https_address);
    assert_eq!(control.request_tcp("GET", "/live", &["host: localhost"], "").status, 200);
    assert_eq!(request(&control, &trusted, "GET", "/live", "", "").unwrap().0, 200);
}
