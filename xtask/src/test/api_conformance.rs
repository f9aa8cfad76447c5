//! Two steps that run third-party tools against a live node. schemathesis checks the HTTP API against its OpenAPI
//! description, and sslscan checks the TLS versions and cipher suites of the HTTPS interface.
use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    path::PathBuf,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};

use super::tally::Tally;
use crate::shell;

/// Generates requests from the OpenAPI description and validates the responses.
pub(super) fn described() -> Result<Tally> {
    let Some(schemathesis) = tool("schemathesis/bin/schemathesis", "schemathesis") else {
        return Ok(Tally::skipped("schemathesis is not installed (cargo xtask setup --for full says why)"));
    };
    let node = Node::start("interface")?;
    // Queue a transfer with ID 1 that never starts, so that requests about a transfer have a target.
    node.dwcp(&["send", "--detach", "/etc/hostname", "away:incoming"])?;
    let description = format!("http://{}/openapi.json", node.address);
    let mut command = shell::command(schemathesis);
    command.arg("--config-file").arg(shell::root().join("xtask/src/test/schemathesis.toml"));
    // No time budget is set, because the generated requests would then depend on the machine's speed.
    command.args(["run", &description, "--no-color"]);
    let output = shell::capture(&mut shell::bounded(&command, LIMIT))?;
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
    let node = Node::start("tls")?;
    let mut command = shell::command(sslscan);
    command.args(["--no-colour", "--timeout=20", &node.tls_address]);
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

/// A temporary node with a certificate from `dwcp cert renew`. Dropping it stops the node and removes its files.
struct Node {
    control: Child,
    dataplane: Child,
    directory: PathBuf,
    address: String,
    tls_address: String,
}

impl Node {
    fn start(name: &str) -> Result<Self> {
        let directory = shell::target().join("tools").join(format!("control-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let config = directory.join("dwcp.yaml");
        let file = |name: &str| directory.join(name).display().to_string();
        let text = format!(
            "monitoring: {{metrics_port: 0}}\nsecurity: {{tls: {{cert_file: '{}', key_file: '{}'}}}}\n\
             peer: {{listen: '127.0.0.1:0'}}\ndataplane: {{workers: 1, buffer_memory: 16MiB}}\nebpf: {{enabled: false}}\n\
             peers: [{{name: away, address: '127.0.0.1:9', identity: 'sha256:{:064x}'}}]\n",
            file("server.crt"),
            file("server.key"),
            1,
        );
        std::fs::write(&config, text).context("configuration")?;
        let programs = shell::target().join("debug");
        let mut renew = shell::command(programs.join("dwcp"));
        shell::run_quietly(renew.args(["cert", "renew", "--name", "localhost", "--config"]).arg(&config))?;
        let log = File::create(directory.join("log")).context("log")?;
        let daemon = |program: &str| {
            let mut command = shell::command(programs.join(program));
            command.arg("--config").arg(&config).arg("--state-dir").arg(directory.join("state"));
            command.arg("--runtime-dir").arg(directory.join("run")).stdin(Stdio::null());
            command
        };
        let mut dataplane = daemon("dwcp-dataplane");
        dataplane.stdout(log.try_clone()?).stderr(log.try_clone()?);
        let dataplane = dataplane.spawn().context("dwcp-dataplane")?;
        let mut control = daemon("dwcp-control");
        control.args(["--listen", "127.0.0.1:0", "--tls-listen", "127.0.0.1:0"]);
        let control = control.stdout(Stdio::piped()).stderr(log).spawn().context("dwcp-control")?;
        let (address, tls_address) = (String::new(), String::new());
        let mut node = Self { control, dataplane, directory, address, tls_address };
        node.listen()?;
        node.dwcp(&["wait", "ready", "--timeout", "60s"])?;
        Ok(node)
    }

    /// Runs `dwcp` against this node.
    fn dwcp(&self, words: &[&str]) -> Result<String> {
        let mut command = shell::command(shell::target().join("debug/dwcp"));
        shell::run_quietly(command.arg("--socket").arg(self.directory.join("run/control.sock")).args(words))
    }

    /// Reads control's log until control is listening. A thread then drains the log, so that control does not block.
    fn listen(&mut self) -> Result<()> {
        let output = self.control.stdout.take().context("output of dwcp-control")?;
        let mut lines = BufReader::new(output).lines();
        while self.address.is_empty() {
            let Some(line) = lines.next() else { bail!("dwcp-control ended before it listened") };
            let line = line.context("log of dwcp-control")?;
            let Some(address) = between(&line, "\"address\":\"", "\"") else { continue };
            match between(&line, "\"message\":\"", "\"") {
                Some("HTTPS listening") => self.tls_address = address.to_owned(),
                Some("listening") => self.address = address.to_owned(),
                _ => {}
            }
        }
        std::thread::spawn(move || lines.for_each(drop));
        ensure!(!self.tls_address.is_empty(), "dwcp-control serves no HTTPS");
        Ok(())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Errors are ignored, because a daemon may already have exited.
        for daemon in [&mut self.control, &mut self.dataplane] {
            drop(daemon.kill());
            drop(daemon.wait());
        }
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(start)?;
    rest.split_once(end).map(|(inner, _)| inner)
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

    #[test]
    fn addresses_are_read_from_the_log() {
        let line = r#"{"level":"INFO","message":"listening","address":"127.0.0.1:4","socket":"x"}"#;
        assert_eq!(between(line, "\"address\":\"", "\""), Some("127.0.0.1:4"));
        assert_eq!(between(line, "\"nothing\":\"", "\""), None);
    }
}
