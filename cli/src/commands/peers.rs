//! `dwcp peers`: lists the configured peers and their lanes; adds and removes peers.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use dwcp_api::{PeerStats, Timestamp, paths};
use serde_json::json;

use super::{config, identity, pairing};
use crate::arguments::{NewPeer, Peers};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Option<Peers>) -> Result<Code, CliError> {
    match command {
        None | Some(Peers::List) => list(context).await,
        Some(Peers::Invite(invitation)) => pairing::invite(context, invitation).await,
        Some(Peers::Accept(invitation)) => pairing::accept(context, invitation).await,
        Some(Peers::Invitations) => pairing::list(context).await,
        Some(Peers::Revoke { invitation }) => pairing::revoke(context, &invitation).await,
        Some(Peers::Add(peer)) => add(context, &peer).await,
        Some(Peers::Remove { name }) => remove(context, &name).await,
    }
}

async fn add(context: &Context, peer: &NewPeer) -> Result<Code, CliError> {
    let NewPeer { name, address, identity, stay_connected, named_only, replace_identity } = peer;
    let identity = identity.to_string();
    let mut entry =
        json!({"address": address.first(), "identity": identity, "stay_connected": stay_connected});
    if address.len() > 1 {
        entry["addresses"] = json!(address[1..]);
    }
    // Without the option, an existing peer keeps its value.
    if let Some(named_only) = *named_only {
        entry["named_only"] = named_only.into();
    }
    if *replace_identity {
        entry["replace_identity"] = true.into();
    }
    let change = config::set_entry(context, paths::PEER_PATTERN, name, Some(&entry)).await?;
    let code = config::report(context, &change, &format!("The peer {name} already has these settings"))?;
    if !change.changed {
        return Ok(code);
    }
    context.note(&format!(
        "in `dwcp sync`, {name}:PATH now means an export; a script that reaches {name} with ssh needs --route=ssh"
    ));
    // The peer has been added, even if this node's own details are unavailable.
    if !context.json
        && let Some((own, command)) = at_the_peer(context, peer).await
    {
        context.note(&format!(
            "unless {name} already lists this node, run this there to add it and export a directory to it:"
        ));
        context.note(&format!("  {command}"));
        context
            .note(&format!("  dwcp exports add incoming /srv/incoming --create --access write --peer {own}"));
    }
    Ok(code)
}

async fn remove(context: &Context, name: &str) -> Result<Code, CliError> {
    let change = config::set_entry(context, paths::PEER_PATTERN, name, None).await?;
    let code = config::report(context, &change, &format!("There is no peer {name}"))?;
    if !change.changed {
        return Ok(code);
    }
    context.note(&format!(
        "unless {name} is a member of the cluster, `dwcp sync` now reaches it with ssh; --route=peer prevents that"
    ));
    Ok(code)
}

/// This node's name, and the command that adds this node at the peer.
async fn at_the_peer(context: &Context, peer: &NewPeer) -> Option<(String, String)> {
    let client = context.client().ok()?;
    let (own, fingerprint) =
        identity::own(&client, context.timeout_or(identity::ATTACH_TIMEOUT)).await.ok()?;
    let listen: SocketAddr = client.config().await.ok()?.config["peer.listen"].as_str()?.parse().ok()?;
    let known = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
    // With --addr, this command may run on a different host than the node.
    let remote = if known.is_none() && !context.has_address() { peer.address.first() } else { None };
    let ip = match remote {
        Some(remote) => own_address(remote).await,
        None => known,
    };
    if listen.is_ipv4() && ip.is_some_and(|ip| ip.is_ipv6()) && !peer.stay_connected {
        let port = listen.port();
        context.note(&format!(
            "this node listens on IPv4 only; to accept IPv6: dwcp config set 'peer.listen=[::]:{port}'"
        ));
    }
    let address = match ip {
        // A node that cannot be dialled is listed without an address.
        _ if peer.stay_connected => String::new(),
        Some(ip) => format!("{} ", SocketAddr::new(ip, listen.port())),
        None => format!("HOST:{} ", listen.port()),
    };
    // A peer that this node cannot dial must stay connected, or this node could never start a transfer.
    let stays = if peer.address.is_empty() { " --stay-connected" } else { "" };
    let own = output::quoted(&own);
    Some((own.clone(), format!("dwcp peers add {own} {address}{}{stays}", plain(&fingerprint))))
}

/// This host's address as the remote host sees it. `None` behind NAT, where it cannot be determined locally.
async fn own_address(remote: &str) -> Option<IpAddr> {
    let remote =
        tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host(remote)).await.ok()?.ok()?.next()?;
    let any = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    // Connecting a UDP socket selects the source address and sends nothing.
    socket.connect(remote).ok()?;
    let own = socket.local_addr().ok()?.ip();
    let is_private = |ip: IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_private());
    (is_private(remote.ip()) || !is_private(own)).then_some(own)
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.peers().await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    if list.peers.is_empty() {
        context.note("no peers: invite one with `dwcp peers invite DIRECTORY`");
        return Ok(Code::Ok);
    }
    output::result(&render(&list.peers))?;
    Ok(Code::Ok)
}

fn render(peers: &[PeerStats]) -> String {
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("STATE", Align::Left),
        ("LANES", Align::Right),
        ("ENCRYPTED", Align::Left),
        ("ADDRESS", Align::Left),
        ("LAST ERROR", Align::Left),
    ])
    .dropping(&["ENCRYPTED", "LANES", "ADDRESS"]);
    for peer in peers {
        let encrypted = match peer.encrypted {
            Some(true) => "yes",
            Some(false) => "no",
            None => "-",
        };
        let addresses: Vec<String> =
            peer.address.iter().chain(&peer.addresses).map(|address| plain(address)).collect();
        table.row([
            plain(&peer.name),
            peer.state.name().to_owned(),
            peer.lanes.to_string(),
            encrypted.to_owned(),
            if addresses.is_empty() { "(dials us)".to_owned() } else { addresses.join(",") },
            last_error(peer.last_error.as_deref(), peer.last_error_at),
        ]);
    }
    table.render()
}

/// Formats an error with its age, because it may have been resolved since.
pub(super) fn last_error(text: Option<&str>, at: Option<Timestamp>) -> String {
    let Some(text) = text else { return "-".to_owned() };
    let now = Timestamp::from(SystemTime::now());
    let ago = at.map_or_else(String::new, |at| {
        format!(", {} ago", units::seconds(now.unix_ms().saturating_sub(at.unix_ms()) / 1000))
    });
    plain(text) + &ago
}

const DNS_TIMEOUT: Duration = Duration::from_secs(2);
