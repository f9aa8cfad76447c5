//! `dwcp path PEER`: measurements of the network paths to a peer, their forecast and their bottleneck.
use dwcp_api::{
    LatencyQuery, LatencyReport, PacingMethod, PathLimit, PathMode, PeerPath, PeerState, PeerStats,
    SenderLimit, Status,
};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::{network_paths, units};

pub(super) async fn run(context: &Context, name: &str) -> Result<Code, CliError> {
    let client = context.client()?;
    let mut list = client.peers().await?;
    let Some(at) = list.peers.iter().position(|peer| peer.name == name) else {
        let names = list.peers.iter().map(|peer| peer.name.as_str());
        let hint = dwcp_config::nearest(name, names)
            .map_or_else(|| "`dwcp peers` lists them".to_owned(), |near| format!("did you mean '{near}'?"));
        return Err(CliError::usage(format!("no peer '{name}' is configured")).with_hint(hint));
    };
    let mut peer = list.peers.swap_remove(at);
    if network_paths::are_notable(&peer)
        && let Err(error) = network_paths::probe(&client, &mut peer).await
    {
        context.note(&format!("the paths without a lane were not probed: {error}"));
    }
    if context.json {
        list.peers = vec![peer];
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    output::result(&render(&peer))?;
    if let Some(path) = &peer.path
        && matches!(path.limit, PathLimit::Short | PathLimit::Demand)
        && path.sender_limit.is_none()
        && peer.state != PeerState::Down
    {
        // The bottleneck is one of the hosts, not the link. Chunk latencies show which stage is slow.
        let query = LatencyQuery { job: None, peer: Some(peer.name.clone()) };
        output::result(&slowest(path, &client.latency(&query).await?, &client.status().await?))?;
    }
    if network_paths::are_notable(&peer) {
        output::result(&format!("\n{}", network_paths::render(&peer.paths)))?;
    }
    Ok(Code::Ok)
}

/// Describes the stage in which chunks to the peer spend most time, and the load of the busiest local worker.
fn slowest(path: &PeerPath, report: &LatencyReport, status: &Status) -> String {
    // Waiting for a lane is omitted, because it only reflects the later stages.
    let parts = [
        ("read", "reading from this node's disk"),
        ("hash", "hashing on this node"),
        ("code", "compressing on this node"),
        ("socket", "the network: this node's socket buffers are full"),
        ("acknowledgement", "the peer: its cores, or writing to its disk"),
    ];
    let rtt_ns = u64::from(path.rtt_us.max(path.rtt_min_us)) * 1000;
    let times = parts.map(|(name, meaning)| {
        let stage = report.sent.stages.iter().find(|times| times.stage == name);
        let chunks = if name == "acknowledgement" { report.sent.chunks } else { 0 };
        let travelled_ns = chunks.saturating_mul(rtt_ns);
        (stage.map_or(0, |times| times.sum_ns).saturating_sub(travelled_ns), meaning)
    });
    let all_ns: f64 = times.iter().map(|(ns, _)| *ns as f64).sum();
    let longest = times.into_iter().max().filter(|(ns, _)| *ns > 0);
    let longest = longest.map_or_else(
        || "unknown: no large file was sent to this peer recently".to_owned(),
        |(ns, meaning)| format!("{meaning} ({:.0} % of chunk latency)", 100.0 * ns as f64 / all_ns),
    );
    let busy = status.cores.iter().filter_map(|core| core.busy_ratio).fold(0.0, f64::max);
    format!("slowest   {longest}\nworkers   the busiest works {:.0} % of the time\n", 100.0 * busy)
}

fn render(peer: &PeerStats) -> String {
    let lanes = match &peer.path {
        Some(path) => format!("{} up, {} busy when last measured", peer.lanes, path.busy_lanes),
        None => format!("{} up", peer.lanes),
    };
    let mut text = format!("peer      {} ({})\nlanes     {lanes}\n", plain(&peer.name), peer.state.name());
    let forecast = super::prediction::describe(peer.forecast.as_ref());
    let Some(path) = &peer.path else {
        text.push_str(&format!("limit     {}\n", limit(peer, PathLimit::Unknown)));
        // Forecasts survive a restart of control, and the last measurement does not.
        if peer.forecast.is_some() {
            text.push_str(&format!("forecast  {forecast}\n"));
        }
        return text;
    };
    let milliseconds = |us: u32| f64::from(us) / 1000.0;
    let mode = match path.mode {
        PathMode::Datacenter if path.ceiling_bytes_per_s.is_some() => {
            "datacenter: capped to leave room for other traffic"
        }
        PathMode::Datacenter => "datacenter: each lane by the kernel's congestion control",
        PathMode::Internet => "internet: all lanes paced together",
    };
    let pacing = match path.pacing {
        Some(PacingMethod::Ebpf) => "eBPF, over all lanes",
        None if path.ceiling_bytes_per_s.or(path.configured_bytes_per_s).is_none() => "none",
        Some(PacingMethod::Sockets) | None => "sockets, each lane at its share",
    };
    let queue_us = path.rtt_us.saturating_sub(path.rtt_min_us);
    let rate = |rate: Option<u64>| rate.map_or_else(|| "none".to_owned(), units::rate);
    let (ceiling, configured) = (rate(path.ceiling_bytes_per_s), rate(path.configured_bytes_per_s));
    let congestion = path.congestion.as_deref().unwrap_or("unknown");
    text.push_str(&format!(
        "mode      {mode}\n\
         pacing    {pacing}\n\
         control   {}\n\
         rtt       {:.1} ms at least, {:.1} ms of queue\n\
         resent    {:.2} %\n\
         rate      {} delivered, ceiling {ceiling}, configured {configured}\n\
         forecast  {forecast}\n\
         limit     {}\n\
         measured  {}\n",
        plain(congestion),
        milliseconds(path.rtt_min_us),
        milliseconds(queue_us),
        path.resent_share * 100.0,
        units::rate(path.delivered_bytes_per_s),
        limit(peer, path.limit),
        path.measured_at,
    ));
    text
}

/// Describes the bottleneck, or the error if the peer is down.
fn limit(peer: &PeerStats, measured: PathLimit) -> String {
    if peer.state == PeerState::Down {
        let why = peer.last_error.as_deref().unwrap_or("no lane is established");
        return format!("the peer is unreachable: {}", plain(why));
    }
    let sender_limit = peer.path.as_ref().and_then(|path| path.sender_limit);
    sender_limit.map_or(measured.verdict(), SenderLimit::explanation).to_owned()
}
