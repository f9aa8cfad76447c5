//! One HTTP/1.0 request with a JSON response, over a Unix or TCP socket.
use std::io::{Read, Write};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Sends `request`, such as `GET /ready`. Each line of `headers` ends with CRLF. An empty body is returned as null.
pub(crate) fn request(mut socket: impl Read + Write, request: &str, headers: &str) -> Result<Value> {
    socket.write_all(
        format!("{request} HTTP/1.0\r\nHost: localhost\r\nContent-Length: 0\r\n{headers}\r\n").as_bytes(),
    )?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").with_context(|| format!("{request}: no response"))?;
    ensure!(
        head.split(' ').nth(1) == Some("200"),
        "{request}: {}: {body}",
        head.lines().next().unwrap_or_default()
    );
    Ok(if body.is_empty() { Value::Null } else { serde_json::from_str(body)? })
}
