//! Converts an API request to an order: resolves the selector against the roster, and parses the deadline.
use dwcp_api::{ReleaseOptions, SafeguardedOrderRequest};
use dwcp_cluster::Roster;
use dwcp_config::{LocalClock, MemberSelector};
use dwcp_orchestration::order::{
    Atomic, Intent, Keep, Location, OnMiss, Options, Order, Priority, Purpose, ReleasePlan, Terms, Watched,
};
use dwcp_orchestration::rollout::Step;
use dwcp_outcome::text::clean;

use super::error::OrderError;
use super::options::{recorded_options, recorded_safeguards};
use super::records::selected;
use crate::fleet::Fleet;

/// The order that a request asks for. Its size and time are filled in when it is prepared.
pub(crate) fn resolve(fleet: &Fleet, request: &SafeguardedOrderRequest) -> Result<Order, OrderError> {
    let deadline_ms = request.by.as_deref().map(|text| parse_deadline(fleet, text)).transpose()?;
    let roster = fleet.cluster.member()?.roster();
    check_name(&roster, &request.source)?;
    let selector = parse_selector(&roster, &request.to)?;
    if request.ready_percent.is_some() && !request.atomic {
        return Err(OrderError::Invalid("ready_percent needs atomic".into()));
    }
    let watched = request.watch.then(Watched::default);
    let receivers = receivers(&roster, &selector, &request.source)?;
    let release = release_plan(fleet, &request.release, &roster, &receivers)?;
    let options = Options {
        keep: (request.keep || request.watch || release.needs_keep())
            .then_some(Keep { to: selector, watched }),
        release,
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
        receivers,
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
            ..Terms::default()
        },
    })
}

fn release_plan(
    fleet: &Fleet,
    options: &ReleaseOptions,
    roster: &Roster,
    receivers: &[String],
) -> Result<ReleasePlan, OrderError> {
    let canaries = options.canaries.as_deref().map(|text| parse_selector(roster, text)).transpose()?;
    if let Some(canaries) = &canaries
        && !selected(roster, canaries).iter().any(|name| receivers.contains(name))
    {
        return Err(OrderError::Invalid(format!(
            "--canaries `{canaries}` selects none of the receivers; `dwcp cluster list` lists names and labels"
        )));
    }
    let mut steps: Vec<Step> =
        options.steps.iter().map(|it| Step { percent: it.percent, soak_s: it.soak_s }).collect();
    if steps.is_empty() && (canaries.is_some() || options.auto_rollback || options.max_failures.is_some()) {
        steps.extend(canaries.iter().map(|_| 1).chain([100]).map(|percent| Step { percent, soak_s: 0 }));
    }
    let clock = local_clock(fleet);
    let switch_at_ms = options.switch_at.as_deref().map(|text| clock.parse_deadline(text)).transpose();
    let switch_at_ms = switch_at_ms.map_err(|error| OrderError::Invalid(format!("--switch-at: {error}")))?;
    let start_ms = switch_at_ms.unwrap_or(clock.now_ms);
    let end_ms = options.switch_until.as_deref().map(|text| clock.parse_end(text, start_ms)).transpose();
    let end_ms = end_ms.map_err(|error| OrderError::Invalid(format!("--switch-until: {error}")))?;
    Ok(ReleasePlan {
        name: options.name.clone(),
        steps,
        canaries,
        switch_at_ms: switch_at_ms.or(end_ms.map(|_| start_ms)),
        window_ms: end_ms.map(|end_ms| end_ms - start_ms),
        max_failures: options.max_failures.unwrap_or(0),
        auto_rollback: options.auto_rollback,
        auto_repair: options.auto_repair,
        restores: None,
    })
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

fn local_clock(fleet: &Fleet) -> LocalClock {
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
