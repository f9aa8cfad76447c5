//! `dwcp peers`: who is configured and whether lanes stand; adds and removes them.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, SystemTime};

use dwcp_api::{PeerFigures, Timestamp, paths};
use serde_json::json;

use super::{config, identity};
use crate::arguments::{NewPeer, Peers};
use crate::context::Context;
use crate::exit::{Code, Failure};
use crate::output::{self, plain};
use crate::table::{Side, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Option<Peers>) -> Result<Code, Failure> {
    match command {
        None => list(context).await,
        Some(Peers::Add(peer)) => add(context, &peer).await,
        Some(Peers::Remove { name }) => config::set_entry(context, paths::PEER_PATTERN, &name, None).await,
    }
}

async fn add(context: &Context, peer: &NewPeer) -> Result<Code, Failure> {
    let NewPeer { name, address, identity, stay_connected } = peer;
    let identity = identity.to_string();
    let entry = json!({"address": address, "identity": identity, "stay_connected": stay_connected});
    let code = config::set_entry(context, paths::PEER_PATTERN, name, Some(entry)).await?;
    // It is listed, whatever this node knows of itself.
    if !context.json
        && let Some((own, command)) = at_the_peer(context, peer).await
    {
        context.note(&format!("to do at {name}, which has to know this node and to export what it may use:"));
        context.note(&format!("  {command}"));
        context.note(&format!("  dwcp exports add incoming /srv/incoming --access write --peer {own}"));
    }
    Ok(code)
}

/// This node's name, and the command that makes it known to the peer.
async fn at_the_peer(context: &Context, peer: &NewPeer) -> Option<(String, String)> {
    let client = context.client().ok()?;
    let (own, fingerprint) = identity::own(&client, context.timeout_or(identity::ATTACHES)).await.ok()?;
    let listen: SocketAddr = client.config().await.ok()?.config["peer.listen"].as_str()?.parse().ok()?;
    let known = Some(listen.ip()).filter(|ip| !ip.is_unspecified());
    // This command may run elsewhere than the node.
    let there = peer.address.as_deref().filter(|_| known.is_none() && !context.has_address());
    let ip = match there {
        Some(there) => own_address(there).await,
        None => known,
    };
    if listen.is_ipv4() && ip.is_some_and(|ip| ip.is_ipv6()) && !peer.stay_connected {
        let port = listen.port();
        context.note(&format!(
            "this node listens on IPv4 only; to accept IPv6: dwcp config set 'peer.listen=[::]:{port}'"
        ));
    }
    let address = match ip {
        // Whom nobody can dial is listed without one.
        _ if peer.stay_connected => String::new(),
        Some(ip) => format!("{} ", SocketAddr::new(ip, listen.port())),
        None => format!("HOST:{} ", listen.port()),
    };
    // Whom this node cannot dial has to do so itself, or nothing could begin here.
    let stays = if peer.address.is_none() { " --stay-connected" } else { "" };
    let own = output::quoted(&own);
    Some((own.clone(), format!("dwcp peers add {own} {address}{}{stays}", plain(&fingerprint))))
}

/// What the other host sees this one as; `None` behind NAT, where nobody here knows.
async fn own_address(there: &str) -> Option<IpAddr> {
    let there = tokio::time::timeout(RESOLVES, tokio::net::lookup_host(there)).await.ok()?.ok()?.next()?;
    let any = if there.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    // It chooses the address that would be used, and sends nothing.
    socket.connect(there).ok()?;
    let own = socket.local_addr().ok()?.ip();
    let is_private = |ip: IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_private());
    (is_private(there.ip()) || !is_private(own)).then_some(own)
}

async fn list(context: &Context) -> Result<Code, Failure> {
    let list = context.client()?.peers().await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    if list.peers.is_empty() {
        context.note("there are no peers: `dwcp peers add` lists one");
        return Ok(Code::Ok);
    }
    output::result(&render(&list.peers))?;
    Ok(Code::Ok)
}

fn render(peers: &[PeerFigures]) -> String {
    let mut table = Table::new(&[
        ("PEER", Side::Left),
        ("STATE", Side::Left),
        ("LANES", Side::Right),
        ("ENCRYPTED", Side::Left),
        ("ADDRESS", Side::Left),
        ("LAST ERROR", Side::Left),
    ]);
    for peer in peers {
        let encrypted = match peer.encrypted {
            Some(true) => "yes",
            Some(false) => "no",
            None => "-",
        };
        table.row([
            plain(&peer.name),
            peer.state.name().to_owned(),
            peer.lanes.to_string(),
            encrypted.to_owned(),
            peer.address.as_deref().map_or_else(|| "(dials us)".to_owned(), plain),
            last_error(peer.last_error.as_deref(), peer.last_error_at),
        ]);
    }
    table.render()
}

/// With its age: it may have been seen to since.
pub(super) fn last_error(text: Option<&str>, at: Option<Timestamp>) -> String {
    let Some(text) = text else { return "-".to_owned() };
    let now = Timestamp::from(SystemTime::now());
    let ago = at.map_or_else(String::new, |at| {
        format!(", {} ago", units::seconds(now.unix_ms().saturating_sub(at.unix_ms()) / 1000))
    });
    plain(text) + &ago
}

const RESOLVES: Duration = Duration::from_secs(2);
