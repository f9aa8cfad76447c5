//! The network between the two demo nodes: two namespaces joined by a veth pair if permitted, otherwise loopback. The
//! cleanup process removes the namespaces.
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context as _, Result};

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
    pub(super) settings: String,
}

impl Site {
    /// A command that runs in the site's network.
    pub(super) fn command(&self, program: &std::path::Path) -> Command {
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
///
/// # Errors
/// No loopback port can be bound.
pub(super) fn create(janitor: &mut Janitor) -> Result<([Site; 2], String)> {
    let reason = if !shell::is_root() {
        "not root".to_owned()
    } else {
        match namespaces(janitor) {
            Ok(sites) => {
                let description = "two network namespaces, 10.77.0.1 and 10.77.0.2 on a veth pair".to_owned();
                return Ok((sites, description));
            }
            Err(error) => format!("{error:#}"),
        }
    };
    let sites = [loopback()?, loopback()?];
    Ok((sites, format!("loopback of this machine, without network namespaces: {reason}")))
}

fn namespaces(janitor: &mut Janitor) -> Result<[Site; 2]> {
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

fn loopback() -> Result<Site> {
    let [peer_listen, api_listen] = free_addresses("127.0.0.1")?;
    Ok(Site { peer_listen, api_listen, ..Site::default() })
}

/// Addresses of `host` with different ports that are free now.
///
/// # Errors
/// No port can be bound.
pub(super) fn free_addresses<const N: usize>(host: &str) -> Result<[String; N]> {
    // All listeners are open at the same time, so they get different ports.
    let mut listeners = Vec::new();
    let mut addresses = [const { String::new() }; N];
    for address in &mut addresses {
        let listener = TcpListener::bind((host, 0)).with_context(|| format!("find a free port on {host}"))?;
        *address = listener.local_addr()?.to_string();
        listeners.push(listener);
    }
    Ok(addresses)
}

const ADDRESSES: [&str; 2] = ["10.77.0.1", "10.77.0.2"];
