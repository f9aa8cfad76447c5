//! Posts to servers and proxies on loopback that answer with fixed responses.
use std::net::SocketAddr;
use std::sync::mpsc;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::target::Url;
use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
/// The server closes the connection without a response.
pub(crate) const HANG_UP: &str = "";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Answers each connection with the next reply, and reports the first bytes that it has received.
pub(crate) async fn server(replies: &[&str]) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, requests) = mpsc::channel();
    let replies: Vec<String> = replies.iter().map(|reply| (*reply).to_owned()).collect();
    tokio::spawn(async move {
        for reply in replies {
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = [0; 4096];
            let length = stream.read(&mut request).await.unwrap();
            // Some tests do not look at the requests.
            drop(sender.send(String::from_utf8_lossy(&request[..length]).into_owned()));
            if reply == HANG_UP {
                continue;
            }
            stream.write_all(reply.as_bytes()).await.unwrap();
            // The client either closes the connection or starts TLS, which this server does not speak.
            drop(stream.read(&mut request).await);
        }
    });
    (address, requests)
}

fn environment(variables: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
    |name| variables.iter().find(|variable| variable.0 == name).map(|variable| variable.1.to_owned())
}

#[tokio::test]
async fn only_a_successful_status_is_success() {
    for (scheme, reply, expected) in [
        ("http", "HTTP/1.1 200 OK\r\ncontent-length: 999999999\r\n\r\n", None),
        ("http", "HTTP/1.0 204 No Content\r\n\r\n", None),
        ("http", "HTTP/1.1 302 Found\r\nlocation: /\r\n\r\n", Some("answered 302")),
        ("http", "\x1b[2Jnonsense\r\n\r\n", Some("invalid HTTP response")),
        ("https", OK, Some("TLS with 127.0.0.1 failed")),
        ("ftp", OK, Some("must start with http")),
    ] {
        let (address, _) = server(&[reply]).await;
        let result = post_json(&format!("{scheme}://ann:secret@{address}/secret"), &json!({}), TIMEOUT).await;
        let error = result.err().map(|error| format!("{error:#}"));
        assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
        let error = error.unwrap_or_default();
        assert!(error.contains(expected.unwrap_or_default()) && !error.contains("secret"), "{error}");
    }
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let error = post_json(&url, &json!({}), Duration::from_millis(50)).await.err().unwrap();
    assert!(error.to_string().contains("no response within"));
}

#[tokio::test]
async fn a_file_supplies_credentials_and_headers() {
    let (address, requests) = server(&[OK]).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("http://ann:a%2Fb@{address}/v1?a=b\n\nX-Team: blue: green\n")).unwrap();
    post_json(file.path().to_str().unwrap(), &json!({}), TIMEOUT).await.unwrap();
    let request = requests.try_recv().unwrap();
    let host = format!("host: {address}");
    for line in ["POST /v1?a=b HTTP/1.1", &host, "authorization: Basic YW5uOmEvYg==", "x-team: blue: green"] {
        assert!(request.lines().any(|sent| sent == line), "{line}: {request}");
    }
}

#[test]
fn an_invalid_target_is_refused_without_repeating_it() {
    for (text, expected) in [
        ("", "invalid URL"),
        ("http://ann:secret/secret@host/", "port is invalid"),
        ("http://host/\nBearer secret", "line 2 is not a header"),
        ("http://host/\n\nContent-Length: secret", "remove line 3"),
        ("http://ann:secret@host/\nAuthorization: secret", "either"),
    ] {
        let error = format!("{:#}", Target::parse(text).err().unwrap());
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn a_missing_file_is_not_named() {
    let error = post_json("/services/secret", &json!({}), TIMEOUT).await.err().unwrap();
    assert!(!format!("{error:#}").contains("secret"), "{error:#}");
}

#[tokio::test]
async fn a_proxy_forwards_http_and_tunnels_https() {
    let refused = "HTTP/1.1 407 Who\r\n\r\n";
    for (scheme, reply, request_line, expected) in [
        ("http", OK, "POST http://collector.invalid/secret HTTP/1.1", "Ok"),
        ("https", OK, "CONNECT collector.invalid:443 HTTP/1.1", "TLS with collector.invalid failed"),
        ("https", refused, "CONNECT collector.invalid:443 HTTP/1.1", "proxy authorization required"),
    ] {
        let (address, requests) = server(&[reply]).await;
        let target = Target::parse(&format!("{scheme}://collector.invalid/secret\nX-Key: secret")).unwrap();
        let variable = format!("{scheme}_proxy");
        let proxy = Proxy::select(&target.url, environment(&[(&variable, &format!("ann:a%2Fb@{address}"))]));
        let proxy = proxy.unwrap().unwrap();
        let result = format!("{:?}", post(target, Some(proxy), String::new()).await.map(drop));
        assert!(result.contains(expected), "{result}");
        let request = requests.try_recv().unwrap();
        assert!(request.starts_with(request_line), "{request}");
        let mut headers = request.lines().filter_map(|line| line.split_once(": "));
        let credentials = headers.find(|(name, _)| name.eq_ignore_ascii_case("proxy-authorization"));
        assert_eq!(credentials.map(|(_, value)| value), Some("Basic YW5uOmEvYg=="), "{request}");
        assert_eq!(request.contains("secret"), scheme == "http", "{request}");
    }
}

#[test]
fn no_proxy_covers_domains_addresses_and_networks() {
    for (url, exceptions, is_proxied) in [
        ("https://a.example.net", "", true),
        ("http://a.example.net", "", false),
        ("https://a.example.net", "*", false),
        ("https://A.example.net", "other.org, Example.net", false),
        ("https://example.net", ".example.net", false),
        ("https://badexample.net", "example.net,,", true),
        ("https://example.net:4318", "example.net", false),
        ("https://10.1.2.3", "10.0.0.0/8", false),
        ("https://10.1.2.3", "10.1.2.3", false),
        ("https://10.1.2.3", "10.0.0.0/16,2.3,10.1.2.2,::/0", true),
        ("https://[fd00::1]", "fd00::/8", false),
        ("https://localhost", "", false),
        ("https://127.0.0.2", "", false),
        ("https://[::1]:4318", "", false),
    ] {
        let variables = [("HTTPS_PROXY", "http://proxy:3128"), ("NO_PROXY", exceptions)];
        let proxy = Proxy::select(&Url::parse(url).unwrap(), environment(&variables)).unwrap();
        assert_eq!(proxy.is_some(), is_proxied, "{url} with {exceptions}");
    }
}

#[test]
fn an_invalid_proxy_is_refused_without_repeating_it() {
    let url = Url::parse("https://example.net").unwrap();
    for setting in [
        "https://proxy",
        "socks5://proxy",
        "ftp://ann:secret@proxy",
        "http://ann:secret/secret@proxy",
        "a secret",
    ] {
        let error =
            format!("{:#}", Proxy::select(&url, environment(&[("HTTPS_PROXY", setting)])).err().unwrap());
        assert!(error.contains("HTTPS_PROXY") && !error.contains("secret"), "{error}");
    }
}

#[test]
fn a_lower_case_variable_takes_precedence() {
    let url = Url::parse("https://example.net").unwrap();
    let variables = [("HTTPS_PROXY", "proxy:3128"), ("NO_PROXY", "other.org"), ("no_proxy", "example.net")];
    assert!(Proxy::select(&url, environment(&variables[..2])).unwrap().is_some());
    assert!(Proxy::select(&url, environment(&variables)).unwrap().is_none());
}
