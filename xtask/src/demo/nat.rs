//! Moves a site of the emulated star behind a router that masquerades with nftables.
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{cleanup::Janitor, network::Site};
use crate::shell;

/// Makes `router` masquerade, and returns a site in a new private network behind it.
///
/// # Errors
/// `router` is not emulated, nftables is not installed, or the kernel lacks a feature. `router` is then still usable as a site.
pub(super) fn private_site(router: &Site, number: usize, janitor: &mut Janitor) -> Result<Site> {
    // On loopback, the rules would apply to the machine's own network.
    ensure!(router.emulated.is_some(), "it needs the emulator");
    ensure!(shell::find("nft").is_some(), "nftables is not installed");
    let name = format!("dwcp-demo-{}-{number}", std::process::id());
    janitor.namespace(&name)?;
    shell::run_quietly(Command::new("ip").args(["netns", "add", &name]))?;
    let site = Site {
        namespace: Some(name.clone()),
        emulated: None,
        peer_listen: "0.0.0.0:9000".to_owned(),
        api_listen: router.api_listen.clone(),
        // As at the other sites, the eBPF programs are off because all nodes share one cgroup.
        settings: json!({"ebpf": {"enabled": false}}),
    };
    run(router, "nft", &[RULES])?;
    run(router, "sh", &["-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])?;
    ip(router, &format!("link add name lan up type veth peer name wire netns {name}"))?;
    ip(router, "address add 192.168.1.1/24 dev lan")?;
    ip(&site, "address add 192.168.1.2/24 dev wire")?;
    ip(&site, "link set dev lo up")?;
    ip(&site, "link set dev wire up")?;
    ip(&site, "route add default via 192.168.1.1")?;
    Ok(site)
}

fn ip(site: &Site, arguments: &str) -> Result<()> {
    run(site, "ip", &arguments.split(' ').collect::<Vec<_>>())
}

fn run(site: &Site, program: &str, arguments: &[&str]) -> Result<()> {
    shell::run_quietly(site.command(Path::new(program)).args(arguments)).map(drop)
}

const RULES: &str = "add table ip nat; add chain ip nat out { type nat hook postrouting priority srcnat; }; \
                     add rule ip nat out ip saddr 192.168.1.2 masquerade random";
