//! Two steps that run third-party tools against a live node. schemathesis checks the HTTP API against its OpenAPI
//! description, and sslscan checks the TLS versions and cipher suites of the HTTPS interface.
use std::{path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use dwcp_testkit::{Host, Node, Setup};
use serde_json::json;
use tempfile::TempDir;

use super::tally::Tally;
use crate::shell;

/// Generates requests from the OpenAPI description and validates the responses.
pub(super) fn described() -> Result<Tally> {
    let Some(schemathesis) = tool("schemathesis/bin/schemathesis", "schemathesis") else {
        return Ok(Tally::skipped("schemathesis is not installed (cargo xtask setup --for full says why)"));
    };
    let server = Server::start("interface")?;
    // Queue a transfer with ID 1 that never starts, so that requests about a transfer have a target.
    server.node.try_ok(&["send", "--detach", "/etc/hostname", "away:incoming"])?;
    let description = format!("http://{}/openapi.json", server.address);
    let mut command = shell::command(schemathesis);
    command.arg("--config-file").arg(shell::root().join("xtask/src/test/schemathesis.toml"));
    // No time budget is set, because the generated requests would then depend on the machine's speed.
    command.args(["run", &description, "--no-color"]);
    let control = server.node.control();
    let output = shell::capture(&mut shell::bounded(&command, LIMIT))?;
    // The supervisor would otherwise hide a crash.
    ensure!(server.node.control() == control, "control has restarted:\n{}", server.node.log());
    // Print the request count on success, and the whole output on failure.
    let is_clean = output.is_success;
    let lines = output.text.lines().filter(|line| !is_clean || line.contains("generated"));
    lines.for_each(|line| println!("{line}"));
    ensure!(output.text.contains("generated"), "schemathesis made no requests: {}", output.text);
    if let Some(problem) = unreached(&output.text) {
        println!("{problem}");
        return Ok(Tally::failed());
    }
    Ok(if is_clean { Tally::passed() } else { Tally::failed() })
}

/// An error message if schemathesis did not reach every selected operation.
fn unreached(text: &str) -> Option<String> {
    let number = |label: &str| {
        let line = text.lines().find_map(|line| line.trim_start().strip_prefix(label))?;
        line.trim().split('/').next()?.parse::<u32>().ok()
    };
    match (number("Selected:"), number("Tested:")) {
        (Some(selected), Some(tested)) if tested >= selected => None,
        (Some(selected), Some(tested)) => {
            Some(format!("only {tested} of {selected} operations were reached"))
        }
        _ => Some(format!("schemathesis does not say how many operations were reached: {text}")),
    }
}

/// Checks that only TLS 1.3 and the configured cipher suites are offered.
pub(super) fn tls() -> Result<Tally> {
    let Some(sslscan) = tool("sslscan", "sslscan") else {
        return Ok(Tally::skipped("sslscan is not installed (cargo xtask setup --for test says why)"));
    };
    let server = Server::start("tls")?;
    let mut command = shell::command(sslscan);
    command.args(["--no-colour", "--timeout=20", &server.tls_address]);
    let text = shell::run_quietly(&mut shell::bounded(&command, LIMIT))?;
    match problem(&text) {
        None => Ok(Tally::passed()),
        Some(problem) => {
            println!("{text}{problem}");
            Ok(Tally::failed())
        }
    }
}

/// The first difference between sslscan's output and the expected one.
fn problem(text: &str) -> Option<String> {
    let line = |start: &str| text.lines().find(|line| line.starts_with(start));
    for (protocol, state) in PROTOCOLS {
        if !line(protocol).is_some_and(|line| line.ends_with(state)) {
            return Some(format!("{protocol} is not {state}"));
        }
    }
    let suites = text.lines().filter(|line| line.starts_with("Preferred") || line.starts_with("Accepted"));
    let suites: Vec<&str> = suites.collect();
    let unexpected = suites.iter().find(|line| !SUITES.iter().any(|suite| line.contains(suite)));
    match (suites.len() == SUITES.len(), unexpected) {
        (_, Some(line)) => Some(format!("an unexpected cipher suite: {line}")),
        (false, None) => Some(format!("{} cipher suites instead of {}", suites.len(), SUITES.len())),
        (true, None) => None,
    }
}

/// Finds a tool under `target/tools` or in `PATH`.
fn tool(unpacked: &str, program: &str) -> Option<PathBuf> {
    let path = shell::target().join("tools").join(unpacked);
    if path.is_file() { Some(path) } else { shell::find(program) }
}

/// A node with a certificate from `dwcp cert renew`. Dropping it stops the node and removes its files.
struct Server {
    node: Node,
    address: String,
    tls_address: String,
    _directory: TempDir,
}

impl Server {
    fn start(name: &'static str) -> Result<Self> {
        let directory = TempDir::new()?;
        let file = |name: &str| directory.path().join(name);
        let address = dwcp_testkit::address();
        let tls_address = dwcp_testkit::address();
        let settings = json!({
            "api": {"listen": address, "tls_listen": tls_address},
            "security": {"tls": {"cert_file": file("server.crt"), "key_file": file("server.key")}},
            "dataplane": {"buffer_memory": "16MiB"},
            "peers": [{"name": "away", "address": dwcp_testkit::address(), "identity": format!("sha256:{:064x}", 1)}],
        });
        let host = Host { programs: shell::target().join("debug"), ..Host::default() };
        let node = Node::create(Setup::for_test(name, directory.path()).on(host).with(&settings))?;
        let mut renew = node.host.command("dwcp");
        shell::run_quietly(
            renew.args(["cert", "renew", "--name", "localhost", "--config"]).arg(node.home.join("dwcp.yaml")),
        )?;
        node.launch(&mut node.server())?;
        node.try_wait_until_ready()?;
        Ok(Self { node, address, tls_address, _directory: directory })
    }
}

const LIMIT: Duration = Duration::from_secs(3600);

const PROTOCOLS: [(&str, &str); 6] = [
    ("SSLv2 ", "disabled"),
    ("SSLv3 ", "disabled"),
    ("TLSv1.0 ", "disabled"),
    ("TLSv1.1 ", "disabled"),
    ("TLSv1.2 ", "disabled"),
    ("TLSv1.3 ", "enabled"),
];
/// The defaults of `security.tls.cipher_suites`.
const SUITES: [&str; 2] = ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256"];

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "SSLv2     disabled\nSSLv3     disabled\nTLSv1.0   disabled\nTLSv1.1   disabled\nTLSv1.2   disabled\n\
        TLSv1.3   enabled\nPreferred TLSv1.3  128 bits  TLS_AES_128_GCM_SHA256  Curve 25519\n\
        Accepted  TLSv1.3  256 bits  TLS_AES_256_GCM_SHA384  Curve 25519\n";

    #[test]
    fn older_protocols_and_other_suites_are_seen() {
        assert_eq!(problem(GOOD), None);
        for (from, to) in [
            ("TLSv1.2   disabled", "TLSv1.2   enabled"),
            ("TLSv1.3   enabled", "TLSv1.3   disabled"),
            ("SSLv3     disabled\n", ""),
            ("TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"),
            ("Accepted ", "Rejected "),
        ] {
            assert!(problem(&GOOD.replace(from, to)).is_some(), "{from} → {to}");
        }
        assert!(problem("").is_some());
    }

    #[test]
    fn operations_that_were_not_reached_are_seen() {
        let output = |tested| format!("API Operations:\n  Selected: 67/69\n  Tested: {tested}\n");
        assert_eq!(unreached(&output(67)), None);
        assert!(unreached(&output(60)).is_some_and(|problem| problem.contains("60 of 67")));
        assert!(unreached("").is_some());
    }
}
