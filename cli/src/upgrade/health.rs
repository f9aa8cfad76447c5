//! Decides whether a freshly installed version works: it must become healthy and stay so, without restarts.
use std::time::{Duration, Instant};

use dwcp_api::HealthStatus;

use crate::context::Context;
use crate::exit::CliError;
use crate::service::{self, DAEMONS};

/// Waits for a verdict. `tolerated` lists the components that were already unhealthy before the upgrade.
pub(super) async fn wait(context: &Context, tolerated: &[String]) -> Result<(), CliError> {
    let started = Instant::now();
    let mut watch = Watch::new(context.timeout_or(TIMEOUT));
    loop {
        let problem = problem(context, tolerated).await;
        let mut restarts = 0;
        for unit in DAEMONS {
            restarts += service::property(unit, "NRestarts")?.parse().unwrap_or(0);
        }
        if let Some(verdict) = watch.observe(started.elapsed(), problem, restarts) {
            return verdict.map_err(CliError::general);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn problem(context: &Context, tolerated: &[String]) -> Option<String> {
    let health = async { Ok::<_, CliError>(context.client()?.health().await?) };
    let health = match health.await {
        Ok(health) => health,
        Err(error) => return Some(error.message),
    };
    let mut failing = health.unhealthy_components.iter().filter(|name| !tolerated.contains(name));
    let what = match (health.status, failing.next()) {
        (_, Some(component)) => component,
        (HealthStatus::Unhealthy, None) => "the node",
        (HealthStatus::Healthy | HealthStatus::Degraded, None) => return None,
    };
    Some(format!("{what} is not healthy: {}", health.error.as_deref().unwrap_or("see `dwcp status`")))
}

/// Turns observations into a verdict.
struct Watch {
    timeout: Duration,
    healthy_since: Option<Duration>,
    /// systemd's count at the last observation. It resets the count when a unit is started by command.
    last_restarts: Option<u32>,
    crashes: u32,
}

impl Watch {
    fn new(timeout: Duration) -> Self {
        Self { timeout, healthy_since: None, last_restarts: None, crashes: 0 }
    }

    fn observe(
        &mut self,
        now: Duration,
        problem: Option<String>,
        restarts: u32,
    ) -> Option<Result<(), String>> {
        let crashes = self.last_restarts.replace(restarts).map_or(0, |last| restarts.saturating_sub(last));
        self.crashes += crashes;
        if self.crashes >= CRASHES_MAX {
            return Some(Err(format!("a daemon exited {CRASHES_MAX} times")));
        }
        let Some(problem) = problem.or_else(|| (crashes > 0).then(|| "a daemon exited".to_owned())) else {
            return (now - *self.healthy_since.get_or_insert(now) >= STABLE).then_some(Ok(()));
        };
        self.healthy_since = None;
        (now >= self.timeout).then(|| Err(format!("not healthy within {:?}: {problem}", self.timeout)))
    }
}

const TIMEOUT: Duration = Duration::from_secs(90);
/// How long the node must stay healthy.
const STABLE: Duration = Duration::from_secs(10);
const CRASHES_MAX: u32 = 3;
const INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the verdict and whether it is success, given the health and the restart count at each second.
    fn verdict(observe: impl Fn(u64) -> (bool, u32)) -> (u64, bool) {
        let mut watch = Watch::new(TIMEOUT);
        let at = |second| {
            let (is_healthy, restarts) = observe(second);
            let problem = (!is_healthy).then(|| "down".to_owned());
            Some((second, watch.observe(Duration::from_secs(second), problem, restarts)?.is_ok()))
        };
        (0..1000).find_map(at).unwrap()
    }

    #[test]
    fn success_needs_ten_healthy_seconds_without_a_restart() {
        assert_eq!(verdict(|second| (second >= 5, 7)), (15, true));
        assert_eq!(verdict(|second| (true, u32::from(second >= 8))), (19, true));
        assert_eq!(verdict(|second| (second >= 89, 0)), (99, true));
        assert_eq!(verdict(|second| (true, if second < 2 { 9 } else { 0 })), (10, true));
    }

    #[test]
    fn crashes_flapping_and_silence_fail() {
        assert_eq!(verdict(|second| (true, second as u32 / 5)), (15, false));
        assert_eq!(verdict(|second| (second % 7 != 0, 0)), (91, false));
        assert_eq!(verdict(|_| (false, 0)), (90, false));
    }
}
