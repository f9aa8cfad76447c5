//! Converts an API request to an order: resolves the selector against the roster, and parses the deadline.
use dwcp_api::SafeguardedOrderRequest;
use dwcp_cluster::{Roster, RosterMember};
use dwcp_config::{LocalClock, MemberSelector};
use dwcp_fleet::order::{
    Atomic, Intent, Keep, Location, OnMiss, Options, Order, Priority, Purpose, Quoted, Terms, Watched,
};

use super::error::OrderError;
use super::options::{recorded_options, recorded_safeguards};
use crate::app::App;
use crate::util::clean;

/// The order that a request asks for. Its size and time are filled in when it is prepared.
pub(crate) fn resolve(app: &App, request: &SafeguardedOrderRequest) -> Result<Order, OrderError> {
    let selector: MemberSelector =
        request.to.parse().map_err(|error: String| OrderError::Invalid(clean(error.as_bytes())))?;
    let deadline_ms = request.by.as_deref().map(|text| parse_deadline(app, text)).transpose()?;
    let roster = app.cluster.member()?.roster();
    check_name(&roster, &request.source)?;
    if request.ready_percent.is_some() && !request.atomic {
        return Err(OrderError::Invalid("ready_percent needs atomic".into()));
    }
    let watched = request.watch.then(Watched::default);
    let options = Options {
        keep: (request.keep || request.watch).then(|| Keep { to: selector.to_string(), watched }),
        base: request.base.clone(),
        atomic: request
            .atomic
            .then_some(Atomic { ready_percent: request.ready_percent.unwrap_or(0), reverts: None }),
        ..recorded_options(Purpose::Copy, &request.options, &request.sync)?
    };
    Ok(Order {
        purpose: Purpose::Copy,
        sources: vec![request.source.clone()],
        from: Location::Export(request.path.clone()),
        receivers: receivers(&roster, &selector, &request.source)?,
        into: Location::Export(request.into.clone()),
        dataset: None,
        delete: request.delete || request.options.delete,
        safeguards: recorded_safeguards(&request.safeguards)?,
        options,
        bytes: 0,
        entries: 0,
        coded_thousandths: 1000,
        created_ms: 0,
        terms: Terms {
            priority: priority(request.priority),
            deadline_ms,
            best_effort: request.best_effort,
            on_miss: on_miss(request.on_miss),
            intent: Intent::Run,
            quote: Quoted::default(),
        },
    })
}

fn receivers(roster: &Roster, selector: &MemberSelector, source: &str) -> Result<Vec<String>, OrderError> {
    if let MemberSelector::Names(names) = selector {
        names.iter().try_for_each(|name| check_name(roster, name))?;
    }
    let is_selected = |it: &&RosterMember| selector.matches(&it.name, &it.site, &it.region, &it.labels);
    let selected = roster.members.iter().filter(is_selected).map(|member| member.name.clone());
    let mut names: Vec<String> = selected.filter(|name| name != source).collect();
    names.sort();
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
        return Err(OrderError::Unavailable(
            "this member is still catching up with the cluster; retry".into(),
        ));
    }
    let nearest = dwcp_config::nearest(name, roster.members.iter().map(|member| member.name.as_str()));
    let hint = nearest.map_or_else(
        || "`dwcp cluster list` lists them".to_owned(),
        |name| format!("did you mean '{name}'?"),
    );
    Err(OrderError::Invalid(clean(format!("no member is called '{name}' ({hint})").as_bytes())))
}

/// Parses a deadline in this node's time zone.
pub(crate) fn parse_deadline(app: &App, text: &str) -> Result<u64, OrderError> {
    let clock = LocalClock { now_ms: app.now().unix_ms, utc_offset_s: dwcp_sys::clock::utc_offset_s };
    clock.parse_deadline(text).map_err(|error| OrderError::Invalid(format!("by: {error}")))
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
