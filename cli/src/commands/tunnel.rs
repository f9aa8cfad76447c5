//! `dwcp tunnel`: lists, adds and removes tunnels.
use dwcp_api::client::ClientError;
use dwcp_api::{Applied, Problem, TunnelList, TunnelRequest, TunnelState, TunnelStats};

use super::peers::last_error;
use crate::applied;
use crate::arguments::Tunnel;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Tunnel) -> Result<Code, CliError> {
    match command {
        Tunnel::Add { listen, destination } => add(context, &listen, &destination).await,
        Tunnel::List => list(context).await,
        Tunnel::Remove { listen } => remove(context, &listen).await,
    }
}

async fn add(context: &Context, listen: &str, destination: &str) -> Result<Code, CliError> {
    let tunnel = dwcp_config::Tunnel::new(listen, destination).map_err(CliError::usage)?;
    let request =
        TunnelRequest { listen: tunnel.listen.to_string(), peer: tunnel.peer, target: tunnel.target };
    let added = context.client()?.apply(async |client| client.add_tunnel(&request).await).await?;
    let TunnelStats { listen, peer, target, state, .. } = &added.document.tunnel;
    let state = match state {
        TunnelState::Listening => "listening",
        TunnelState::Failed | TunnelState::Waiting => "saved; it will listen once the dataplane is running",
    };
    applied::report(
        context,
        &added,
        &format!("The tunnel {listen} already leads to {peer}:{target}"),
        |_| {
            context.note(&format!("{listen} -> {}:{}: {state}", plain(peer), plain(target)));
            Ok(())
        },
    )?;
    Ok(Code::Ok)
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.tunnels().await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    if list.tunnels.is_empty() && list.peers.is_empty() {
        context.note("no tunnels: add one with `dwcp tunnel add LISTEN PEER:HOST:PORT`");
        return Ok(Code::Ok);
    }
    output::result(&render(&list))?;
    Ok(Code::Ok)
}

async fn remove(context: &Context, listen: &str) -> Result<Code, CliError> {
    let client = context.client()?;
    let removal = match client.remove_tunnel(listen).await {
        Err(ClientError::Refused(problem)) if problem.kind == Problem::UNKNOWN_TUNNEL => {
            Applied::unchanged(client.tunnels().await?)
        }
        result => Applied::changed(result?),
    };
    applied::report(context, &removal, &format!("There is no tunnel {listen}"), |remaining| {
        context.note(&describe_removal(listen, remaining));
        Ok(())
    })?;
    Ok(Code::Ok)
}

fn describe_removal(listen: &str, remaining: &TunnelList) -> String {
    // The configuration may define a tunnel at the same address. A dummy peer and target suffice to normalize the
    // address.
    let address = dwcp_config::Tunnel::new(listen, "x:x:1")
        .map_or_else(|_| listen.to_owned(), |tunnel| tunnel.listen.to_string());
    let stays = remaining.tunnels.iter().find(|tunnel| tunnel.listen == address);
    match stays {
        Some(TunnelStats { peer, target, .. }) => format!(
            "{listen}: removed; the tunnel to {}:{} remains, because it is configured in tunnels.listen",
            plain(peer),
            plain(target)
        ),
        None => format!("{listen}: tunnel removed; established connections stay open"),
    }
}

fn render(list: &TunnelList) -> String {
    let mut text = String::new();
    if !list.tunnels.is_empty() {
        let mut table = Table::new(&[
            ("LISTEN", Align::Left),
            ("TARGET", Align::Left),
            ("STATE", Align::Left),
            ("OPEN", Align::Right),
            ("TOTAL", Align::Right),
            ("REFUSED", Align::Right),
            ("SENT", Align::Right),
            ("RECEIVED", Align::Right),
            ("LAST ERROR", Align::Left),
        ])
        .dropping(&["TOTAL", "REFUSED", "RECEIVED", "SENT", "OPEN"]);
        for tunnel in &list.tunnels {
            table.row([
                plain(&tunnel.listen),
                format!("{}:{}", plain(&tunnel.peer), plain(&tunnel.target)),
                tunnel.state.name().to_owned(),
                tunnel.connections.to_string(),
                tunnel.connections_total.to_string(),
                tunnel.refused_total.to_string(),
                units::bytes(tunnel.bytes_sent),
                units::bytes(tunnel.bytes_received),
                last_error(tunnel.last_error.as_deref(), tunnel.last_error_at),
            ]);
        }
        text.push_str(&table.render());
    }
    if !list.peers.is_empty() {
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&render_peers(list));
    }
    text
}

/// Renders each peer's open outgoing connections (including those of removed tunnels), its incoming connections, and
/// the lanes that both share.
fn render_peers(list: &TunnelList) -> String {
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("LANES", Align::Right),
        ("LOST", Align::Right),
        ("RTT", Align::Right),
        ("BEGUN", Align::Right),
        ("ACCEPTED", Align::Right),
        ("TOTAL", Align::Right),
        ("REFUSED", Align::Right),
        ("SENT", Align::Right),
        ("RECEIVED", Align::Right),
    ])
    .dropping(&["TOTAL", "LOST", "REFUSED"]);
    for peer in &list.peers {
        table.row([
            plain(&peer.peer),
            peer.lanes.to_string(),
            peer.lanes_lost.to_string(),
            peer.rtt_us.map_or_else(|| "-".to_owned(), |us| format!("{:.1} ms", f64::from(us) / 1000.0)),
            peer.begun_connections.to_string(),
            peer.accepted_connections.to_string(),
            peer.accepted_total.to_string(),
            peer.refused_total.to_string(),
            units::bytes(peer.bytes_sent),
            units::bytes(peer.bytes_received),
        ]);
    }
    table.render()
}
