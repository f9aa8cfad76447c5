//! The tables of the fleet view. Names, labels, paths and errors come from other members, so their control characters
//! are escaped.
use dwcp_api::{
    Dataset, DatasetState, FleetMember, FleetMemberState, FleetView, IncomingTransfer, LinkCapacity,
    MemberTraffic, Order, OrderEta, OrderPart, OrderPartState, OrderState, PoolState, PoolStatus,
    PromiseState, Timestamp, Transfer, TransferState,
};

use super::layout::{Entry, Rank, Section};
use super::releases;
use crate::output::{Tone, plain};
use crate::table::Align::{Left, Right};
use crate::{deadline, release_text, units};

/// Each order is followed by its receivers: those with a problem first, then the least advanced.
pub(super) fn unfinished_orders(fleet: &FleetView) -> Section {
    let mut entries = Vec::new();
    for order in fleet.orders.iter().filter(|order| !order.state.is_final()) {
        entries.push(order_entry(order, fleet.now));
        let mut parts: Vec<&OrderPart> = order.receivers.iter().collect();
        parts.sort_by_key(|part| (part_tone(part.state).is_none(), part.bytes_done));
        entries.extend(parts.into_iter().enumerate().map(|(index, part)| Entry {
            rank: Rank::Part(index),
            tone: part_tone(part.state),
            cells: vec![
                format!("  {}", plain(&part.name)),
                part.state.name().to_owned(),
                match part.state {
                    OrderPartState::Done => percent(1, 1),
                    _ => percent(part.bytes_done, order.bytes_total),
                },
                rate((part.state == OrderPartState::Running).then_some(part.rate_bytes_per_s)),
                time_left(part.eta, fleet.now),
                part.error.as_deref().map(plain).unwrap_or_default(),
            ],
        }));
    }
    let columns = vec![
        ("ORDER", Left),
        ("STATE", Left),
        ("DONE", Right),
        ("RATE", Right),
        ("LEFT (95 %)", Left),
        ("WHAT", Left),
    ];
    Section { columns, optional: &["RATE"], entries }
}

fn order_entry(order: &Order, now: Timestamp) -> Entry {
    let is_running = order.state == OrderState::Running;
    let is_in_danger = matches!(order.outlook.promise, Some(PromiseState::AtRisk | PromiseState::Broken));
    let rates = order.receivers.iter().map(|part| part.rate_bytes_per_s);
    Entry {
        rank: if is_running { Rank::RunningWork } else { Rank::Attention },
        tone: (!is_running || is_in_danger).then_some(Tone::Odd),
        cells: vec![
            order.id.to_string(),
            order.state.name().to_owned(),
            percent(order.bytes_done, order.bytes_total),
            rate(is_running.then(|| rates.fold(0, u64::saturating_add))),
            time_left(order.outlook.eta, now),
            describe_unfinished(order, now),
        ],
    }
}

/// `due in 5 min 00 s, promise at risk; paris:builds/v42 (186 GiB) to data/`. The deadline comes first, because a
/// narrow screen cuts off the end.
pub(crate) fn describe_unfinished(order: &Order, now: Timestamp) -> String {
    let Some(at) = order.deadline else { return what(order) };
    let promise = match order.outlook.promise {
        Some(PromiseState::Promised | PromiseState::Kept) => "promised",
        Some(PromiseState::AtRisk) => "promise at risk",
        Some(PromiseState::Broken) => "promise broken",
        None => "not promised",
    };
    format!("{}, {promise}; {}", deadline::due(at, now), what(order))
}

pub(super) fn ended_orders(fleet: &FleetView) -> Section {
    let entry = |order: &Order| {
        let done = order.receivers.iter().filter(|part| part.state == OrderPartState::Done).count();
        let ago = |at| format!("{} ago", units::seconds(seconds_between(at, fleet.now)));
        Entry {
            rank: Rank::Ended,
            tone: matches!(order.state, OrderState::Failed | OrderState::Partial).then_some(Tone::Bad),
            cells: vec![
                order.id.to_string(),
                order.state.name().to_owned(),
                format!("{done}/{}", order.receivers.len()),
                order.ended_at.map_or_else(none, ago),
                what(order),
            ],
        }
    };
    Section {
        columns: vec![("ORDER", Left), ("STATE", Left), ("DONE", Right), ("ENDED", Right), ("WHAT", Left)],
        optional: &["ENDED"],
        entries: fleet.orders.iter().filter(|order| order.state.is_final()).map(entry).collect(),
    }
}

/// This node's unfinished transfers. The total size of an incoming one is not known in advance.
pub(super) fn transfers(fleet: &FleetView, own: &[Transfer]) -> Section {
    let incoming = |transfer: &IncomingTransfer| Entry {
        rank: Rank::RunningWork,
        tone: None,
        cells: vec![
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            plain(&transfer.peer),
            units::bytes(transfer.counts.bytes_done),
            units::rate(transfer.rate_bytes_per_s),
            format!("{} {}", transfer.direction.name(), crate::incoming::what(transfer)),
        ],
    };
    let started = |transfer: &Transfer| Entry {
        rank: if transfer.state == TransferState::Running { Rank::RunningWork } else { Rank::Attention },
        tone: None,
        cells: vec![
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            plain(&transfer.peer),
            units::bytes(transfer.counts.bytes_done),
            units::rate(transfer.rate_bytes_per_s),
            deadline::with_title(transfer, fleet.now),
        ],
    };
    let own = own.iter().filter(|transfer| !transfer.state.is_final()).map(started);
    Section {
        columns: vec![
            ("TRANSFER", Left),
            ("STATE", Left),
            ("PEER", Left),
            ("DONE", Right),
            ("RATE", Right),
            ("WHAT", Left),
        ],
        optional: &["RATE"],
        entries: fleet.incoming.iter().map(incoming).chain(own).collect(),
    }
}

/// The members whose release needs an operator come first, and then those on a standby uplink. The column of releases
/// exists only if there are any.
pub(super) fn members(fleet: &FleetView) -> Section {
    let releases = releases::by_member(fleet);
    let sites = |member: &FleetMember| releases.get(member.name.as_str()).map_or(&[][..], Vec::as_slice);
    let release_tone = |member: &FleetMember| release_text::tone(sites(member).first()?.state);
    let mut members: Vec<&FleetMember> = fleet.members.iter().collect();
    members.sort_by_key(|member| (release_tone(member).is_none(), member.standby_uplink.is_none()));
    let entry = |index: usize, member: &FleetMember| {
        let traffic = |rate_of: fn(MemberTraffic) -> u64| rate(member.traffic.map(rate_of));
        let state = match (member.state, member.age_s) {
            (FleetMemberState::Unreachable, Some(age_s)) => format!("unreachable {}", short(age_s)),
            (state, _) => state.name().to_owned(),
        };
        let standby =
            member.standby_uplink.as_deref().map(|uplink| format!(", on standby {}", plain(uplink)));
        let region = (!member.region.is_empty()).then(|| format!("region={}", member.region));
        let labels = member.labels.iter().map(|(key, value)| format!("{key}={value}"));
        let labels: Vec<String> = region.into_iter().chain(labels).collect();
        Entry {
            rank: if member.state == FleetMemberState::Healthy && standby.is_none() {
                Rank::Inventory(index)
            } else {
                Rank::Attention
            },
            tone: member_tone(member.state)
                .or(release_tone(member))
                .or(standby.is_some().then_some(Tone::Odd)),
            cells: vec![
                plain(&member.name),
                state + standby.as_deref().unwrap_or_default(),
                traffic(|traffic| traffic.send_rate_bytes_per_s),
                capacity(member.uplink),
                traffic(|traffic| traffic.receive_rate_bytes_per_s),
                capacity(member.downlink),
                member.traffic.map_or_else(none, |traffic| traffic.incoming_active.to_string()),
                plain(&member.site),
                plain(&labels.join(",")),
            ],
        }
    };
    let mut section = Section {
        columns: vec![
            ("MEMBER", Left),
            ("STATE", Left),
            ("SENDING", Right),
            ("UPLINK", Right),
            ("RECEIVING", Right),
            ("DOWNLINK", Right),
            ("IN", Right),
            ("SITE", Left),
            ("LABELS", Left),
        ],
        optional: &["LABELS", "SITE", "IN", "DOWNLINK", "UPLINK", "RECEIVING"],
        entries: members.iter().enumerate().map(|(index, member)| entry(index, member)).collect(),
    };
    if !releases.is_empty() {
        section.columns.insert(2, ("RELEASE", Left));
        for (entry, member) in section.entries.iter_mut().zip(members) {
            entry.cells.insert(2, releases::cell(sites(member)));
        }
    }
    section
}

/// The fullest pools come first.
pub(super) fn pools(fleet: &FleetView) -> Section {
    let mut pools: Vec<&PoolStatus> = fleet.pools.iter().collect();
    pools.sort_by(|a, b| b.fill.total_cmp(&a.fill));
    let entry = |index: usize, pool: &PoolStatus| {
        let (state, tone) = match pool.state {
            PoolState::Accepting => ("accepting", None),
            PoolState::Closed => ("closed", Some(Tone::Odd)),
            PoolState::Evacuating => ("evacuating", Some(Tone::Odd)),
            PoolState::Leaving => ("leaving", Some(Tone::Odd)),
            PoolState::Unreachable => ("unreachable", Some(Tone::Bad)),
        };
        let has_size = pool.size_bytes > 0;
        let cells = vec![
            plain(&pool.member),
            state.to_owned(),
            if has_size { format!("{:.0} %", pool.fill * 100.0) } else { none() },
            units::bytes(pool.used_bytes),
            if has_size { units::bytes(pool.size_bytes) } else { none() },
            pool.copies.to_string(),
        ];
        Entry { rank: Rank::Inventory(index), tone, cells }
    };
    Section {
        columns: vec![
            ("POOL", Left),
            ("STATE", Left),
            ("FILL", Right),
            ("USED", Right),
            ("SIZE", Right),
            ("COPIES", Right),
        ],
        optional: &["COPIES", "USED"],
        entries: pools.into_iter().enumerate().map(|(index, pool)| entry(index, pool)).collect(),
    }
}

/// The daemon lists the data sets that lack copies first.
pub(super) fn datasets(datasets: &[Dataset]) -> Section {
    let entry = |(index, dataset): (usize, &Dataset)| {
        let (state, tone) = match dataset.state {
            DatasetState::Storing => ("storing", None),
            DatasetState::Healthy => ("healthy", None),
            DatasetState::Degraded => ("degraded", Some(Tone::Odd)),
            DatasetState::Unavailable => ("unavailable", Some(Tone::Bad)),
        };
        let verified = dataset.copies_wanted.saturating_sub(dataset.copies_missing);
        let holders: Vec<&str> = dataset.copies.iter().map(|copy| copy.member.as_str()).collect();
        let cells = vec![
            plain(&dataset.name),
            state.to_owned(),
            units::bytes(dataset.bytes),
            format!("{verified}/{}", dataset.copies_wanted),
            plain(&holders.join(",")),
        ];
        Entry { rank: if tone.is_some() { Rank::Attention } else { Rank::Inventory(index) }, tone, cells }
    };
    Section {
        columns: vec![
            ("DATA SET", Left),
            ("STATE", Left),
            ("SIZE", Right),
            ("COPIES", Right),
            ("HOLDERS", Left),
        ],
        optional: &["SIZE"],
        entries: datasets.iter().enumerate().map(entry).collect(),
    }
}

pub(super) fn member_tone(state: FleetMemberState) -> Option<Tone> {
    match state {
        FleetMemberState::Unreachable | FleetMemberState::Unhealthy => Some(Tone::Bad),
        FleetMemberState::Unknown | FleetMemberState::Degraded => Some(Tone::Odd),
        FleetMemberState::Healthy => None,
    }
}

fn part_tone(state: OrderPartState) -> Option<Tone> {
    match state {
        OrderPartState::Unreachable | OrderPartState::Denied | OrderPartState::Failed => Some(Tone::Bad),
        OrderPartState::Waiting => Some(Tone::Odd),
        _ => None,
    }
}

/// `paris:builds/v42 (186 GiB) to data/`, and the reason if the order waits or has not succeeded.
fn what(order: &Order) -> String {
    let sources: Vec<&str> = order.sources.iter().map(|part| part.name.as_str()).collect();
    let notice = order.notice.as_ref().map(|notice| format!("; {notice}")).unwrap_or_default();
    let size = units::bytes(order.bytes_total);
    if let Some(rollback) = release_text::of_rollback(order) {
        return rollback + &plain(&format!(" at {}{notice}", order.into));
    }
    let release = release_text::of_order(order).map(|release| release + ": ").unwrap_or_default();
    release + &plain(&format!("{}:{} ({size}) to {}{notice}", sources.join(","), order.path, order.into))
}

/// The measured capacity, or the configured limit if that is lower.
fn capacity(link: LinkCapacity) -> String {
    match (link.bytes_per_s, link.limit_bytes_per_s) {
        (measured, Some(limit)) if measured.is_none_or(|measured| limit < measured) => {
            format!("≤{}", units::rate(limit))
        }
        (Some(measured), _) if link.lower_bound => format!("≥{}", units::rate(measured)),
        (measured, _) => rate(measured),
    }
}

/// `3m05s (2m10s-5m00s)`
fn time_left(eta: Option<OrderEta>, now: Timestamp) -> String {
    let left = |at| short(seconds_between(now, at));
    eta.map_or_else(none, |eta| {
        format!("{} ({}-{})", left(eta.expected_at), left(eta.low_at), left(eta.high_at))
    })
}

fn seconds_between(from: Timestamp, to: Timestamp) -> u64 {
    to.unix_ms().saturating_sub(from.unix_ms()) / 1000
}

fn short(seconds: u64) -> String {
    units::seconds(seconds).replace("min", "m").replace(' ', "")
}

/// Rounded down, so that 100 % means complete.
fn percent(done: u64, total: u64) -> String {
    format!("{} %", (u128::from(done) * 100 / u128::from(total.max(1))).min(100))
}

fn rate(bytes_per_s: Option<u64>) -> String {
    bytes_per_s.map_or_else(none, units::rate)
}

fn none() -> String {
    "-".to_owned()
}
