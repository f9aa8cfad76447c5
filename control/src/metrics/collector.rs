//! Serves `/metrics`: a `prometheus` collector that reads the features' state at each scrape, and the text encoding.
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use dwcp_api::{IncomingSchedule, Schedule, WorkReport};
use dwcp_member::fleet::reports::Metrics;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Registry, TextEncoder};

use super::families::{FAMILIES, Family, Kind};
use super::page::Page;
use super::{cluster, dataplane, gossip, incoming, node, prediction};
use crate::http::Audience;
use crate::metrics::MetricsHandle;

/// Renders all metrics in text format 0.0.4.
///
/// # Panics
/// A family is declared twice or has an invalid name.
pub(crate) fn render(handle: &Arc<MetricsHandle>, answers: Answers) -> String {
    // The handle does not own the registry, because the collector would then form a reference cycle with it.
    let registry = Registry::new();
    registry
        .register(Box::new(NodeCollector { handle: Arc::clone(handle), answers }))
        .expect("family names are unique");
    encode(&registry.gather())
}

/// Collects every family in `FAMILIES`.
struct NodeCollector {
    handle: Arc<MetricsHandle>,
    answers: Answers,
}

/// What the fleet's core has answered for one scrape. A collector cannot wait for it.
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) fleet: Option<Metrics>,
    pub(crate) blocked: Vec<WorkReport>,
    pub(crate) schedules: Vec<Schedule>,
    pub(crate) incoming_schedules: Vec<IncomingSchedule>,
    /// Who the answers are for.
    pub(crate) audience: Audience,
}

impl Collector for NodeCollector {
    fn desc(&self) -> Vec<&Desc> {
        static DESCRIPTORS: LazyLock<Vec<Desc>> = LazyLock::new(|| {
            let describe = |family: &Family| {
                Desc::new(family.name.into(), family.help.into(), Vec::new(), HashMap::new())
            };
            FAMILIES.iter().map(describe).collect::<Result<_, _>>().expect("family names are valid")
        });
        DESCRIPTORS.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let handle = &self.handle;
        let (settings, now) = (handle.node.settings(), handle.node.now());
        let config = &settings.config;
        let mut page = Page::default();
        let mut state = handle.node.lock();
        node::breakers(&mut page, &mut state, now);
        node::configuration(&mut page, &state, &settings);
        node::transfers(&mut page, &state);
        super::paths::paths(&mut page, &state.peers, self.answers.audience);
        node::tunnels(&mut page, &state, &handle.node.mesh().config);
        node::backup(&mut page, &state);
        incoming::incoming(&mut page, &state);
        dataplane::transport(&mut page, &state, config.enabled);
        dataplane::compression(&mut page, &state);
        dataplane::process(&mut page, &state);
        dataplane::cores(&mut page, state.dataplane.stats());
        dataplane::rdma(&mut page, &state, &config.transport);
        dataplane::ebpf(&mut page, state.dataplane.stats());
        drop(state);
        // These take the locks of other parts.
        node::components(&mut page, &handle.health.latest().reports);
        node::network(&mut page, handle);
        node::requests(&mut page, handle);
        node::process(&mut page, now.uptime, settings.dialect());
        node::resources(&mut page, handle, config, now.uptime);
        super::rollout::rollout(&mut page, &handle.rollout);
        super::scheduler::scheduler(
            &mut page,
            &handle.scheduler.scheduler,
            &handle.scheduler.placement_stats(),
        );
        super::placement::placement(&mut page, &handle.fleet.core.summary().copies);
        super::selector::selector(&mut page, &handle.selector);
        cluster::cluster(&mut page, &handle.fleet.cluster);
        prediction::prediction(&mut page, &handle.scheduler.predictions, now);
        gossip::gossip(&mut page, &handle.fleet.gossip);
        super::work::work(&mut page, &handle.node, &self.answers.blocked);
        super::schedules::own(&mut page, &self.answers.schedules);
        super::schedules::incoming(&mut page, &self.answers.incoming_schedules);
        if let Some(fleet) = &self.answers.fleet {
            super::orders::orders(&mut page, fleet, self.answers.audience);
            super::deadlines::deadlines(&mut page, fleet);
        }
        super::swarm::swarm(&mut page, &handle.fleet.swarms);
        super::models::models(&mut page, &handle.scheduler.models);
        page.finish()
    }
}

/// Encodes the families in the order of their declaration. `TextEncoder` cannot encode a family without samples, so
/// this function writes the header of such a family itself. It does not support untyped families either, so their
/// headers are replaced.
fn encode(gathered: &[MetricFamily]) -> String {
    let by_name: HashMap<&str, &MetricFamily> =
        gathered.iter().map(|family| (family.name(), family)).collect();
    let mut text = String::new();
    for Family { name, kind, help } in FAMILIES {
        // The encoder fails only for a family without samples.
        let encoded = by_name
            .get(name)
            .and_then(|family| TextEncoder.encode_to_string(std::slice::from_ref(*family)).ok())
            .unwrap_or_default();
        if !encoded.is_empty() && *kind != Kind::Untyped {
            text.push_str(&encoded);
            continue;
        }
        text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.name()));
        text.extend(encoded.split_inclusive('\n').filter(|line| !line.starts_with('#')));
    }
    text
}

#[cfg(test)]
mod tests {
    use dwcp_api::ComponentState;
    use dwcp_resilience::Component;

    use super::*;
    use crate::metrics::families::MAY_BE_EMPTY;
    use crate::metrics::page::Buckets;

    fn handle() -> (tempfile::TempDir, Arc<MetricsHandle>) {
        let directory = tempfile::tempdir().unwrap();
        let handle = crate::app::App::for_test(directory.path()).metrics;
        (directory, handle)
    }

    #[test]
    fn store_failure_shows_as_an_unhealthy_component() {
        let mut page = Page::default();
        node::components(&mut page, &[(Component::Control, ComponentState::Unhealthy)]);
        let page = encode(&page.finish());
        assert!(page.contains("\ndwcp_component_health{component=\"control\"} 0\n"), "{page}");
    }

    #[test]
    fn every_declared_family_is_on_the_page_once_and_nothing_else() {
        let (_directory, handle) = handle();
        handle.http.count(
            "/health",
            &axum::http::Method::GET,
            axum::http::StatusCode::OK,
            std::time::Duration::ZERO,
        );
        handle.node.change(crate::node::state::NodeState::handle_tick);
        handle.health.check(crate::health::Round::Scheduled);
        let page = render(&handle, Answers::default());
        let types: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        assert_eq!(types.len(), FAMILIES.len());
        for family in FAMILIES {
            let declared = format!("{} {}", family.name, family.kind.name());
            assert_eq!(types.iter().filter(|found| **found == declared).count(), 1, "{declared}");
            assert!(family.kind != Kind::Counter || family.name.ends_with("_total"), "{}", family.name);
            let has_sample = page.lines().any(|line| !line.starts_with('#') && line.starts_with(family.name));
            assert!(has_sample || MAY_BE_EMPTY.contains(&family.name), "{} has no sample", family.name);
        }
    }

    #[test]
    fn every_line_parses() {
        let (_directory, handle) = handle();
        let page = render(&handle, Answers::default());
        assert!(page.ends_with('\n'));
        for line in page.lines().filter(|line| !line.starts_with("# ")) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            let base = name.split('{').next().unwrap();
            assert!(base.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'), "{line}");
            assert!(name == base || name.ends_with("\"}"), "{line}");
        }
    }

    #[test]
    fn an_idle_node_has_no_ratio_and_no_throughput() {
        let (_directory, handle) = handle();
        let page = render(&handle, Answers::default());
        for name in ["dwcp_hde_compression_ratio", "dwcp_compression_ratio", "dwcp_throughput_bytes"] {
            assert!(page.contains(&format!("\n{name} NaN\n")), "{name}");
        }
        assert!(page.contains("\ndwcp_errors_total 0\n") && page.contains("\ndwcp_requests_total 0\n"));
    }

    #[test]
    fn start_time_is_stable_under_clock_drift() {
        let started = |uptime_ms| {
            let mut page = Page::default();
            node::process(&mut page, std::time::Duration::from_millis(uptime_ms), "yaml");
            let page = encode(&page.finish());
            page.lines().find(|line| line.starts_with("process_start_time_seconds ")).unwrap().to_owned()
        };
        assert_eq!(started(1000), started(1003));
    }

    #[test]
    fn latency_above_all_buckets_reports_the_last_bound() {
        let (_directory, handle) = handle();
        assert!(render(&handle, Answers::default()).contains("\ndwcp_latency_p99_ms NaN\n"));
        handle.http.observe(std::time::Duration::ZERO, std::time::Duration::from_secs(1000));
        assert!(render(&handle, Answers::default()).contains("\ndwcp_latency_p99_ms 10000\n"));
    }

    #[test]
    fn histograms_summaries_aliases_and_label_values_are_encoded() {
        let mut page = Page::default();
        // The total is lower than the sum of the buckets. A torn read of the dataplane's counters can cause this.
        let buckets = Buckets { bounds: &[0.5, 1.0], counts: &[2, 3], count: 4, sum: 3.5 };
        page.family("dwcp_acp_round_seconds").histogram(&[("group", "a\"b\n")], buckets);
        page.family("dwcp_ass_sync_latency_seconds").summary(&[(0.5, Some(0.25)), (0.99, None)], 7, 2.0);
        page.one("dwcp_amst_bytes_sent", 12_000_000_000_u64);
        let text = encode(&page.finish());
        for line in [
            r#"dwcp_acp_round_seconds_bucket{group="a\"b\n",le="1"} 5"#,
            r#"dwcp_acp_round_seconds_bucket{group="a\"b\n",le="+Inf"} 5"#,
            r#"dwcp_acp_round_seconds_sum{group="a\"b\n"} 3.5"#,
            r#"dwcp_ass_sync_latency_seconds{quantile="0.5"} 0.25"#,
            r#"dwcp_ass_sync_latency_seconds{quantile="0.99"} NaN"#,
            "dwcp_ass_sync_latency_seconds_count 7",
            "# TYPE dwcp_amst_bytes_sent untyped",
            "dwcp_amst_bytes_sent 12000000000",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}");
        }
    }
}
