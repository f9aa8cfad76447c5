//! Sends the queued spans to the collector. Spans that it still refuses after the retries are dropped.
use std::sync::Arc;
use std::time::Duration;

use dwcp_outcome::CauseKind;

use crate::node::Node;
use crate::util::http_post::post_json_with_retries;
use crate::util::ticks;
use crate::work::Work;

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>, traces: Arc<super::Traces>) {
    let mut is_failing = false;
    loop {
        ticks::until_next(INTERVAL).await;
        let Some(request) = traces.take_request(&node.node_id) else { continue };
        let endpoint = node.settings().config.tracing.endpoint.0.clone();
        let result = post_json_with_retries(&endpoint, &request, TIMEOUT).await;
        if let (Err(error), false) = (&result, is_failing) {
            let error = format!("{error:#}");
            tracing::warn!(
                component = "control",
                error,
                "cannot export traces; check monitoring.tracing_endpoint"
            );
        }
        is_failing = result.is_err();
        if let Err(error) = result {
            node.work.fail(
                Work::Traces.trouble(CauseKind::Unreachable, format!("cannot export traces: {error:#}")),
            );
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);
