//! Puts a node behind a router that masquerades with nftables.
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;

use dwcp_testkit::Need;
use dwcp_wan::Namespace;

/// The error is the reason why this machine cannot run a router.
pub(super) fn check_needs() -> Result<(), String> {
    [Need::NetworkNamespaces, Need::Program("nft")]
        .into_iter()
        .find_map(Need::unmet_reason)
        .map_or(Ok(()), Err)
}

/// The path by which `ip` can name a namespace.
pub(super) fn path(namespace: &Namespace) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_fd().as_raw_fd())
}

/// Returns a network behind `router`, whose public device is `wire`. The node there has the address 192.168.1.2.
pub(super) fn private_network(router: &Namespace) -> io::Result<Namespace> {
    let network = Namespace::new()?;
    router.ip(&format!("link add name lan up type veth peer name wire netns {}", path(&network)))?;
    router.ip("address add 192.168.1.1/24 dev lan")?;
    masquerade(router)?;
    network.ip("address add 192.168.1.2/24 dev wire")?;
    network.ip("link set dev wire up")?;
    network.ip("route add default via 192.168.1.1")?;
    Ok(network)
}

/// Makes `router` forward packets, with the address of its device `wire`.
pub(super) fn masquerade(router: &Namespace) -> io::Result<()> {
    router.set("net/ipv4/ip_forward", "1")?;
    let rules = "add table ip nat; add chain ip nat out { type nat hook postrouting priority srcnat; }; \
                 add rule ip nat out oifname wire masquerade random";
    assert!(router.run(|| Command::new("nft").arg(rules).status())?.success());
    Ok(())
}
