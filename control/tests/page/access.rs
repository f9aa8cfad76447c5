//! Who can use the page: signing in, roles, and pages of other origins.
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use dwcp_testkit::{Browser, until};
use serde_json::json;

use super::{create_key, http_origin, https_origin};
use crate::support::Site;
use crate::support::https::{request, secure};

#[test]
fn a_viewer_only_reads_and_an_operator_acts_after_confirming() {
    let site = Site::new();
    secure(&site, "");
    let control = site.start();
    let Some(browser) = Browser::start() else { return };
    let id = control.submit();
    let route = format!("/api/v1/dwcp/transfers/{id}");
    // The transfer must stay listed although it is not among the newest.
    for _ in 0..25 {
        control.request("DELETE", &format!("/api/v1/dwcp/transfers/{}", control.submit()), "");
    }
    browser.open(&https_origin(&control));
    browser.sign_in("dwcp_000000000000_00");
    browser.wait_for("form", "invalid API key");
    browser.screenshots("sign-in");

    browser.sign_in(&create_key(&control, "read").secret);
    browser.wait_for("#transfers", "queued");
    assert_eq!(browser.texts("button"), ["Sign out"]);
    let without_button = format!(
        "const api = await import('/page/api.js');
         return api.change('DELETE', '/transfers/{id}').catch(error => error.status)"
    );
    assert_eq!(browser.run(&without_button), 403);
    browser.press("button", "Sign out");
    assert_eq!(browser.run("return sessionStorage.length"), 0);

    let operator = create_key(&control, "operate");
    browser.sign_in(&operator.secret);
    browser.press("#transfers button", "Cancel transfer");
    browser.press("dialog button", "Close");
    let traces = browser.run("return [location.search, location.hash, document.cookie, localStorage.length]");
    assert_eq!(traces, json!(["", "", "", 0]));
    // A reload preserves the sign-in.
    browser.open(&https_origin(&control));
    for (label, state) in [("Pause", "paused"), ("Resume", "queued"), ("Cancel transfer", "cancelled")] {
        let result = browser.act("#transfers", label);
        assert!(result.starts_with("Accepted"), "{result}");
        control.wait_for_state(id, state);
    }
    until("exactly the confirmed actions are audited", || {
        let audit = control.get("/api/v1/dwcp/audit").json();
        let own = audit["entries"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["who"] == format!("key desk {}", operator.id));
        own.map(|it| it["path"].as_str().unwrap().replace(&route, "")).eq(["", "/resume", "/pause"])
    });

    control.request("DELETE", &format!("/api/v1/auth/keys/{}", operator.id), "");
    browser.wait_for("form", "invalid API key");
    assert!(browser.texts("table").is_empty(), "a revoked key still shows data");
}

#[test]
fn another_origin_can_neither_act_nor_frame_the_page() {
    let site = Site::new();
    secure(&site, "");
    let control = site.start();
    let Some(browser) = Browser::start() else { return };
    let id = control.submit();
    browser.open(&https_origin(&control));
    browser.sign_in(&create_key(&control, "admin").secret);
    browser.wait_for("#transfers button", "Pause");

    let other_origin = serve_empty_page();
    for origin in [http_origin(&control), https_origin(&control)] {
        browser.open(&other_origin);
        let results = browser.run(&format!(
            "const url = '{origin}/api/v1/dwcp/transfers/{id}';
             const results = await Promise.allSettled([
               fetch(url + '/pause', {{method: 'POST', mode: 'no-cors', credentials: 'include'}}),
               fetch(url, {{method: 'DELETE', credentials: 'include'}}),
               fetch(url),
             ]);
             const frame = Object.assign(document.createElement('iframe'), {{src: '{origin}/'}});
             await new Promise(loaded => {{ frame.onload = loaded; document.body.append(frame); }});
             return results.map(result => result.status)"
        ));
        // The browser sends the first request without a preflight, so the node must refuse it.
        assert_eq!(results, json!(["fulfilled", "rejected", "rejected"]), "{origin}");
        assert_eq!(control.transfer(id)["state"], "queued", "{origin}");
        browser.enter_frame();
        assert!(browser.texts("#page").is_empty(), "{origin} was framed");
    }
}

#[test]
fn only_the_files_of_the_page_need_no_credential() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let control = site.start();
    let status = |method, path| request(&control, &trusted, method, path, "", "").unwrap().0;
    assert_eq!(status("GET", "/page/main.js"), 200);
    assert_eq!(status("POST", "/page/main.js"), 401);
    assert_eq!(status("GET", "/page/caller"), 401);
}

#[test]
fn a_web_page_cannot_act_through_a_forwarded_socket() {
    let site = Site::new();
    let control = site.start();
    // The rest of the request line becomes a header too.
    let path = "/api/v1/dwcp/drain HTTP/1.1\r\norigin: https://other.example\r\nx-rest:";
    assert_eq!(control.request("POST", path, "").status, 403);
}

/// Starts a server that runs until the tests end, and returns its URL.
fn serve_empty_page() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let respond = |mut stream: TcpStream| {
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        stream.write_all(b"HTTP/1.0 200 OK\r\ncontent-type: text/html\r\n\r\n<body>")
    };
    std::thread::spawn(move || {
        // A browser opens connections that it may never use, so each needs a thread.
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || respond(stream));
        }
    });
    url
}
