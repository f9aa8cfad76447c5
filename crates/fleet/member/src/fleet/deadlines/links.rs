//! This node's report on its links, and the reports of all members.
use std::collections::BTreeMap;

use dwcp_config::week_time;
use dwcp_config::{Config, Rate, Schedule, WeekTime};
use dwcp_orchestration::calendar::{
    INCOMING_MAX, Limit, LinkReport, Member, PromisedTransfer, TRANSFERS_MAX,
};
use dwcp_orchestration::quote::Direction;

use crate::fleet::Fleet;

/// Builds this node's report, and publishes it as a fact.
pub(crate) fn publish_report(fleet: &Fleet) -> LinkReport {
    let config = &fleet.host.mesh().config;
    let now = fleet.now();
    let predicted = [Direction::Uplink, Direction::Downlink].map(|direction| fleet.host.forecast(direction));
    let [uplink, mut downlink] = {
        let board = &mut *fleet.deadlines.board_mut();
        [0, 1].map(|direction| {
            let limits = board.limits[direction].clone();
            board.meters[direction].report(
                now.uptime.as_secs_f64(),
                predicted[direction],
                limits,
                now.unix_ms / 1000,
            )
        })
    };
    let forwards = config.fleet.forward && config.enabled && !fleet.host.is_draining();
    let board = fleet.deadlines.board();
    downlink.subtract_cross_traffic(board.unscheduled_bytes_per_s as u64);
    let incoming = PromisedTransfer::merge(board.promised_incoming.clone(), INCOMING_MAX);
    drop(board);
    let transfers = PromisedTransfer::merge(fleet.host.promised_transfers(), TRANSFERS_MAX);
    let report = LinkReport { uplink, downlink, forwards, transfers, incoming };
    if let Err(error) = fleet.gossip.publish(TOPIC, &report) {
        tracing::debug!(component = "fleet", %error, "cannot publish the capacities of this node's links");
    }
    report
}

/// All members, by name. One that has not reported yet counts as a forwarder with unknown links.
pub fn members(fleet: &Fleet) -> Vec<Member> {
    let Ok(local) = fleet.cluster.member() else { return Vec::new() };
    let facts = fleet.gossip.facts::<LinkReport>(TOPIC).into_iter();
    let mut reports: BTreeMap<String, LinkReport> = facts.map(|fact| (fact.member, fact.value)).collect();
    fleet.deadlines.board_mut().probed.retain(|name, report| {
        report.fresh(fleet.now().instant).map(|report| reports.insert(name.clone(), report.clone())).is_some()
    });
    let member = |it: &dwcp_cluster::RosterMember| Member {
        name: it.name.clone(),
        site: it.site.clone(),
        report: reports
            .remove(&it.name)
            .unwrap_or_else(|| LinkReport { forwards: true, ..LinkReport::default() }),
    };
    let mut members: Vec<Member> = local.roster().members.iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// The configured limits of the uplink and of the downlink in the week from `now_s`. `in_use` gives the limit of the
/// uplinks in use.
pub(crate) fn limits(
    config: &Config,
    in_use: impl Fn(WeekTime) -> Option<u64>,
    now_s: u64,
) -> [Vec<Limit>; 2] {
    let transport = &config.transport;
    let (mut uplink, mut fixed) = (vec![&config.fleet.uplink], 0);
    if transport.enable_pacing {
        uplink.push(&transport.bandwidth_limit);
        fixed = transport.pacing_rate.bytes_per_s();
    }
    let fixed = [fixed, config.resources.bandwidth.bytes_per_s()].into_iter().filter(|&rate| rate > 0).min();
    let rate = |schedule: &Schedule, time| schedule.limit_at(time).map(Rate::bytes_per_s);
    let sending = |time| {
        let scheduled = uplink.iter().filter_map(|schedule| rate(schedule, time));
        scheduled.chain(fixed).chain(in_use(time)).min()
    };
    let downlink = &config.fleet.downlink;
    let receiving = |time| rate(downlink, time).into_iter().chain(in_use(time)).min();
    let of_uplinks = || transport.uplinks.iter().map(|uplink| &uplink.bandwidth_limit);
    [
        sample_week(of_uplinks().chain(uplink.iter().copied()), sending, now_s),
        sample_week(of_uplinks().chain([downlink]), receiving, now_s),
    ]
}

/// The values of `limit`, which changes only with `schedules`.
fn sample_week<'a>(
    schedules: impl IntoIterator<Item = &'a Schedule>,
    limit: impl Fn(WeekTime) -> Option<u64>,
    now_s: u64,
) -> Vec<Limit> {
    let is_constant = schedules.into_iter().all(|schedule| *schedule == Schedule::default());
    let sample = |minute: u64| {
        let at_s = (now_s / 60 + minute) * 60;
        // The first limit starts at 0, so that it also holds for a member whose clock is behind.
        let from_s = if minute == 0 { 0 } else { at_s };
        Limit { from_s, bytes_per_s: limit(week_time(at_s)) }
    };

    let mut limits = Limit::merge((0..if is_constant { 1 } else { WEEK_MINUTES }).map(sample));
    // After the week, the lowest limit holds.
    if limits.iter().any(|limit| limit.from_s > 0) {
        let lowest = limits.iter().filter_map(|limit| limit.bytes_per_s).min();
        limits =
            Limit::merge(limits.into_iter().chain([Limit { bytes_per_s: lowest, ..sample(WEEK_MINUTES) }]));
    }
    limits
}

const TOPIC: &str = "links";
const WEEK_MINUTES: u64 = 7 * 24 * 60;

#[cfg(test)]
mod tests {
    use dwcp_orchestration::calendar::AccessLink;

    use super::*;

    #[test]
    fn limits_follow_the_schedule_and_end_with_its_lowest_rate() {
        const NOW_S: u64 = 1_790_000_000;
        let mut config = Config::default();
        assert_eq!(limits(&config, |_| None, NOW_S), [Vec::new(), Vec::new()]);
        config.fleet.downlink = "80Mbps".parse().unwrap();
        config.fleet.uplink = "08:00,8Mbps 18:00,off".parse().unwrap();
        let [uplink, downlink] =
            limits(&config, |_| None, NOW_S).map(|limits| AccessLink { limits, ..AccessLink::default() });
        let at = |link: &AccessLink, at_s: u64| link.lowest_limit(at_s as f64, at_s as f64 + 1.0);
        for at_s in (NOW_S..NOW_S + 6 * 86_400).step_by(1500) {
            let is_day = (8 * 60..18 * 60).contains(&week_time(at_s).minute_of_day);
            assert_eq!(at(&uplink, at_s), if is_day { 1e6 } else { f64::INFINITY });
        }
        assert_eq!([at(&uplink, 2 * NOW_S), at(&downlink, NOW_S), at(&downlink, 2 * NOW_S)], [1e6, 1e7, 1e7]);
    }

    #[test]
    fn only_the_uplinks_in_use_limit_orders() {
        let yaml = "transport: {uplinks: [fibre, {interface: lte, bandwidth_limit: 8Mbps, standby: true}]}";
        let config = dwcp_config::parse(yaml, "f.yaml").unwrap();
        let published = |name: &str| {
            let uplink = config.transport.uplinks.iter().find(|uplink| uplink.name == name).unwrap();
            limits(&config, |time| config.transport.uplink_limit(uplink, time).map(Rate::bytes_per_s), 0)
        };
        assert_eq!(published("fibre")[0], []);
        assert_eq!(published("lte")[0], [Limit { from_s: 0, bytes_per_s: Some(1_000_000) }]);
    }
}
