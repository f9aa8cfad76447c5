//! Converts the request for a new release to its order.
use dwcp_api::{ReleaseOptions, ReleaseRequest};
use dwcp_orchestration::order::{
    Keep, Kind, Location, Order, Purpose, ReleasePlan, Terms, Watched, Waves, Window,
};
use dwcp_orchestration::rollout::Step;

use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// The order that carries the release. Its size and time are filled in when it is prepared.
pub(crate) fn resolve(fleet: &Fleet, request: &ReleaseRequest) -> Result<Order, OrderError> {
    let (selector, receivers) = orders::resolve_parties(fleet, &request.source, &request.to)?;
    let options = &request.release;
    let plan = ReleasePlan {
        keep: Keep { to: selector, watched: request.watch.then(Watched::default) },
        name: options.name.clone(),
        ready_percent: request.ready_percent.unwrap_or(0),
        waves: waves(fleet, options, &receivers)?,
        window: window(fleet, options)?,
        auto_rollback: options.auto_rollback,
        auto_repair: options.auto_repair,
    };
    Ok(Order {
        kind: Kind::Release(plan),
        sources: vec![request.source.clone()],
        from: Location::Export(request.path.clone()),
        receivers,
        into: Location::Export(request.into.clone()),
        options: orders::recorded_options(Purpose::Copy, &request.options, &request.sync)?,
        bytes: 0,
        entries: 0,
        coded_thousandths: 1000,
        created_ms: 0,
        terms: Terms { priority: orders::priority(request.priority), ..Terms::default() },
    })
}

fn waves(fleet: &Fleet, options: &ReleaseOptions, receivers: &[String]) -> Result<Waves, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    let canaries =
        options.canaries.as_deref().map(|text| orders::parse_selector(&roster, text)).transpose()?;
    if let Some(canaries) = &canaries
        && !orders::selected(&roster, canaries).iter().any(|name| receivers.contains(name))
    {
        return Err(OrderError::Invalid(format!(
            "--canaries `{canaries}` selects none of the receivers; `dwcp cluster list` lists names and labels"
        )));
    }
    let mut steps: Vec<Step> =
        options.steps.iter().map(|it| Step { percent: it.percent, soak_s: it.soak_s }).collect();
    // These options act on waves, so they imply one for the canaries, and one for all other sites.
    if steps.is_empty() && (canaries.is_some() || options.auto_rollback || options.max_failures.is_some()) {
        steps.extend(canaries.iter().map(|_| 1).chain([100]).map(|percent| Step { percent, soak_s: 0 }));
    }
    Ok(Waves { steps, canaries, max_failures: options.max_failures.unwrap_or(0) })
}

fn window(fleet: &Fleet, options: &ReleaseOptions) -> Result<Window, OrderError> {
    let switch_at_ms = orders::parse_switch_time(fleet, options.switch_at.as_deref())?;
    let Some(until) = &options.switch_until else {
        return Ok(Window { start_ms: switch_at_ms, length_ms: None });
    };
    let clock = orders::local_clock(fleet);
    let start_ms = switch_at_ms.unwrap_or(clock.now_ms);
    let end_ms = clock
        .parse_end(until, start_ms)
        .map_err(|error| OrderError::Invalid(format!("--switch-until: {error}")))?;
    Ok(Window { start_ms: Some(start_ms), length_ms: Some(end_ms - start_ms) })
}
