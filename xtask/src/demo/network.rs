//! The network between the two demo nodes: two namespaces joined by a veth pair if permitted, otherwise loopback. The
//! cleanup process removes the namespaces.
use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use dwcp_testkit::{Host, Need, Network, address};

use super::cleanup::Janitor;
use crate::shell;

/// Where a node runs and listens.
#[derive(Debug, Default)]
pub(super) struct Site {
    /// Network namespace, or `None` for that of the machine.
    pub(super) namespace: Option<String>,
    /// The path of its namespace in an emulated star, which has no name.
    pub(super) emulated: Option<String>,
    /// Address and port for peers.
    pub(super) peer_listen: String,
    /// Address and port of the HTTP interface.
    pub(super) api_listen: String,
    /// Further sections of its node's configuration.
    pub(super) settings: serde_json::Value,
}

impl Site {
    /// A site at one end of an emulated link.
    pub(super) fn on_link(namespace: &str, address: &str) -> Self {
        Self {
            emulated: Some(namespace.to_owned()),
            peer_listen: format!("{address}:9000"),
            api_listen: "127.0.0.1:8080".to_owned(),
            // The first two nodes have already attached their eBPF programs to the cgroup that all nodes share.
            settings: serde_json::json!({"ebpf": {"enabled": false}}),
            namespace: None,
        }
    }

    /// The host of a node at this site.
    ///
    /// # Errors
    /// The emulator has ended.
    pub(super) fn host(&self, programs: &Path) -> Result<Host> {
        let network = match (&self.emulated, &self.namespace) {
            (Some(path), _) => Network::Anonymous(File::open(path).with_context(|| path.clone())?.into()),
            (None, Some(name)) => Network::Named(name.clone()),
            (None, None) => Network::Inherited,
        };
        Ok(Host { programs: programs.to_owned(), network })
    }

    /// A command that runs in the site's network.
    pub(super) fn command(&self, program: &Path) -> Command {
        if let Some(path) = &self.emulated {
            let mut command = shell::command("nsenter");
            command.arg(format!("--net={path}")).arg(program);
            return command;
        }
        let Some(namespace) = &self.namespace else { return shell::command(program) };
        let mut command = shell::command("ip");
        command.args(["netns", "exec", namespace]).arg(program);
        command
    }
}

/// Creates both sites and returns them with a one-line description.
pub(super) fn create(janitor: &mut Janitor) -> ([Site; 2], String) {
    let reason = match namespaces(janitor) {
        Ok(sites) => {
            let description = "two network namespaces, 10.77.0.1 and 10.77.0.2 on a veth pair".to_owned();
            return (sites, description);
        }
        Err(error) => format!("{error:#}"),
    };
    let sites = [loopback(), loopback()];
    (sites, format!("loopback of this machine, without network namespaces: {reason}"))
}

/// Checks that this process can create network namespaces.
///
/// # Errors
/// It cannot. The error gives the reason.
pub(super) fn check_namespaces() -> Result<()> {
    Need::NetworkNamespaces.unmet_reason().map_or(Ok(()), |reason| Err(anyhow::Error::msg(reason)))
}

fn namespaces(janitor: &mut Janitor) -> Result<[Site; 2]> {
    check_namespaces()?;
    let names = ["a", "b"].map(|end| format!("dwcp-demo-{}-{end}", std::process::id()));
    for name in &names {
        janitor.namespace(name)?;
        ip(&["netns", "add", name])?;
    }
    let [first, second] = &names;
    // Both ends are created inside their namespaces, so nothing appears on the host's network.
    ip(&["-n", first, "link", "add", "dwcp0", "type", "veth", "peer", "name", "dwcp0", "netns", second])?;
    for (name, address) in names.iter().zip(ADDRESSES) {
        ip(&["-n", name, "address", "add", &format!("{address}/30"), "dev", "dwcp0"])?;
        ip(&["-n", name, "link", "set", "dwcp0", "up"])?;
        ip(&["-n", name, "link", "set", "lo", "up"])?;
    }
    let [first, second] = names;
    let site = |name: String, address: &str| Site {
        namespace: Some(name),
        peer_listen: format!("{address}:9000"),
        api_listen: "127.0.0.1:8080".to_owned(),
        ..Site::default()
    };
    Ok([site(first, ADDRESSES[0]), site(second, ADDRESSES[1])])
}

fn ip(arguments: &[&str]) -> Result<()> {
    shell::run_quietly(Command::new("ip").args(arguments)).map(drop)
}

fn loopback() -> Site {
    Site { peer_listen: address(), api_listen: address(), ..Site::default() }
}

const ADDRESSES: [&str; 2] = ["10.77.0.1", "10.77.0.2"];
