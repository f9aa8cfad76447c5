//! Runs two nodes with the configuration and the restrictions of the StatefulSet's pods. They form a cluster, and
//! transfer a file.
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::lab::{ADDRESS, Container, Lab, NO_CAPABILITIES, NO_NEW_PRIVILEGES};
use crate::shell;

pub(super) fn check(lab: &mut Lab) -> Result<()> {
    let files = lab.volume("files")?;
    // The StatefulSet's Secret is any 32 random bytes.
    shell::run_quietly(
        Command::new("openssl").args(["rand", "-hex", "-out"]).arg(files.join("owner.key")).arg("32"),
    )?;
    fs::copy(shell::root().join("deployments/kubernetes/base/config.yaml"), files.join("config.yaml"))?;
    let pods = [pod(lab, 0, &files)?, pod(lab, 1, &files)?];
    // A single seed creates the cluster without waiting for others.
    let seeds = format!("--bootstrap={ADDRESS}:6100");
    for pod in &pods {
        lab.start(pod, &["server", &seeds, "--owner-key=/etc/dwcp/owner.key"])?;
    }
    for pod in &pods {
        lab.dwcp(pod, &["wait", "ready", "--timeout=100s"])?;
    }
    let log = lab.log(&pods[0]);
    let uses_epoll = |line: &str| line.contains("io backend") && line.contains("epoll");
    ensure!(log.lines().any(uses_epoll), "the seccomp profile did not select epoll: {log}");
    lab.dwcp(&pods[0], &["send", "/usr/local/bin/dwcp", "dwcp-1:data/"])?;
    let sent = fs::read(lab.root()?.join("usr/local/bin/dwcp"))?;
    ensure!(fs::read(lab.volume("data-1")?.join("dwcp"))? == sent, "the received file differs");
    Ok(())
}

fn pod(lab: &Lab, index: u16, files: &Path) -> Result<Container> {
    let name = format!("dwcp-{index}");
    let mut options = vec![format!("--volume={}:/etc/dwcp:ro", files.display())];
    for (volume, target) in [("runtime", "/run"), ("state", "/var/lib/dwcp"), ("data", "/srv/dwcp")] {
        let source = lab.volume(&format!("{volume}-{index}"))?;
        options.push(format!("--volume={}:{target}", source.display()));
    }
    // All containers share a network namespace, so each pod has its own ports.
    let variables = [
        format!("NODE__NAME={name}"),
        format!("CONSENSUS__ADDRESS={ADDRESS}:{}", 6100 + index),
        format!("CONSENSUS__LISTEN=[::]:{}", 6100 + index),
        format!("API__LISTEN=[::]:{}", 8180 + index),
        format!("PEER__LISTEN=[::]:{}", 9100 + index),
        format!("MONITORING__METRICS_PORT={}", 9190 + index),
    ];
    options.extend(variables.map(|variable| format!("--env=DWCP__{variable}")));
    let restrictions = vec![NO_CAPABILITIES, NO_NEW_PRIVILEGES];
    Ok(Container { name, options, restrictions, is_read_only: true, ..Container::default() })
}
