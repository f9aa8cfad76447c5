//! Converts an API request to an order: resolves the selector against the roster, and parses the deadline.
use dwcp_api::SafeguardedOrderRequest;
use dwcp_cluster::Roster;
use dwcp_config::{LocalClock, MemberSelector};
use dwcp_orchestration::order::{
    AtomicCopy, Keep, Kind, Location, OnMiss, Order, PlainCopy, Priority, Purpose, Terms, Watched,
};
use dwcp_outcome::text::clean;

use super::error::OrderError;
use super::options::{recorded_merge, recorded_options};
use super::records::selected;
use crate::fleet::Fleet;

/// The order that a request asks for, unless that is a release. Its size and time are filled in when it is prepared.
pub(crate) fn resolve(fleet: &Fleet, request: &SafeguardedOrderRequest) -> Result<Order, OrderError> {
    let deadline_ms = request.by.as_deref().map(|text| parse_deadline(fleet, text)).transpose()?;
    let (selector, receivers) = resolve_parties(fleet, &request.source, &request.to)?;
    let merge = recorded_merge(request.delete || request.options.delete, &request.safeguards)?;
    let copy = PlainCopy { merge, base: request.base.clone() };
    let kind = if request.atomic {
        Kind::AtomicCopy(AtomicCopy {
            name: request.release.name.clone(),
            ready_percent: request.ready_percent.unwrap_or(0),
            switch_at_ms: parse_switch_time(fleet, request.release.switch_at.as_deref())?,
        })
    } else if request.keep || request.watch {
        Kind::Standing(copy, Keep { to: selector, watched: request.watch.then(Watched::default) })
    } else {
        Kind::Copy(copy)
    };
    Ok(Order {
        kind,
        sources: vec![request.source.clone()],
        from: Location::Export(request.path.clone()),
        receivers,
        into: Location::Export(request.into.clone()),
        options: recorded_options(Purpose::Copy, &request.options, &request.sync)?,
        bytes: 0,
        entries: 0,
        coded_thousandths: 1000,
        created_ms: 0,
        terms: Terms {
            priority: priority(request.priority),
            deadline_ms,
            best_effort: request.best_effort,
            on_miss: on_miss(request.on_miss),
            ..Terms::default()
        },
    })
}

/// Checks a request's source and selector. Returns the selector's usual spelling, and the receivers.
pub(crate) fn resolve_parties(
    fleet: &Fleet,
    source: &str,
    to: &str,
) -> Result<(String, Vec<String>), OrderError> {
    let roster = fleet.cluster.member()?.roster();
    check_name(&roster, source)?;
    let selector = parse_selector(&roster, to)?;
    let receivers = receivers(&roster, &selector, source)?;
    Ok((selector, receivers))
}

/// Parses the time of a switch in this node's time zone.
pub(crate) fn parse_switch_time(fleet: &Fleet, text: Option<&str>) -> Result<Option<u64>, OrderError> {
    let parsed = text.map(|text| local_clock(fleet).parse_deadline(text)).transpose();
    parsed.map_err(|error| OrderError::Invalid(format!("--switch-at: {error}")))
}

/// Checks a selector and its names, and returns its usual spelling.
pub(crate) fn parse_selector(roster: &Roster, text: &str) -> Result<String, OrderError> {
    let selector = text.parse().map_err(|error: String| OrderError::Invalid(clean(error.as_bytes())))?;
    if let MemberSelector::Names(names) = &selector {
        names.iter().try_for_each(|name| check_name(roster, name))?;
    }
    Ok(selector.to_string())
}

fn receivers(roster: &Roster, selector: &str, source: &str) -> Result<Vec<String>, OrderError> {
    let names: Vec<String> = selected(roster, selector).into_iter().filter(|name| name != source).collect();
    if names.is_empty() && !roster.is_caught_up {
        return Err(catching_up());
    }
    if names.is_empty() {
        return Err(OrderError::Invalid(format!(
            "`{selector}` selects no member other than the source; `dwcp cluster list` lists names and labels"
        )));
    }
    Ok(names)
}

fn check_name(roster: &Roster, name: &str) -> Result<(), OrderError> {
    if roster.by_name(name).is_some() {
        return Ok(());
    }
    if !roster.is_caught_up {
        return Err(catching_up());
    }
    let nearest = dwcp_config::nearest(name, roster.members.iter().map(|member| member.name.as_str()));
    let hint = nearest.map_or_else(
        || "`dwcp cluster list` lists them".to_owned(),
        |name| format!("did you mean '{name}'?"),
    );
    Err(OrderError::Invalid(clean(format!("no member is called '{name}' ({hint})").as_bytes())))
}

fn catching_up() -> OrderError {
    OrderError::Unavailable("this member is still catching up with the cluster; retry".into())
}

/// Parses a deadline in this node's time zone.
pub(crate) fn parse_deadline(fleet: &Fleet, text: &str) -> Result<u64, OrderError> {
    local_clock(fleet).parse_deadline(text).map_err(|error| OrderError::Invalid(format!("by: {error}")))
}

pub(crate) fn local_clock(fleet: &Fleet) -> LocalClock {
    fleet.host.local_clock(fleet.now().unix_ms)
}

pub(crate) fn priority(priority: dwcp_api::Priority) -> Priority {
    match priority {
        dwcp_api::Priority::High => Priority::High,
        dwcp_api::Priority::Normal => Priority::Normal,
        dwcp_api::Priority::Low => Priority::Low,
    }
}

pub(crate) fn on_miss(on_miss: dwcp_api::OnMiss) -> OnMiss {
    match on_miss {
        dwcp_api::OnMiss::Continue => OnMiss::Continue,
        dwcp_api::OnMiss::Cancel => OnMiss::Cancel,
    }
}
