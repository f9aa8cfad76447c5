//! A job's bandwidth share: a weight from its priority, and its own rate limit, which may follow a weekly schedule.
use dwcp_abi::wire::JobShare;
use dwcp_api::Priority;
use dwcp_config::{Schedule, week_time};

use crate::JobOptions;

/// The share of a job with these options at a Unix time.
#[must_use]
pub fn share_at(options: &JobOptions, unix_seconds: u64) -> JobShare {
    let weight = match options.priority {
        Priority::High => JobShare::WEIGHT_MAX,
        Priority::Normal => JobShare::default().weight,
        Priority::Low => 1,
    };
    // Most jobs have no limit, and a short run should not spend time on loading the time zone.
    if options.bandwidth_limit.is_empty() {
        return JobShare { weight, bytes_per_s: 0 };
    }
    // An invalid limit is rejected before it is stored.
    let schedule: Schedule = options.bandwidth_limit.parse().unwrap_or_default();
    let limit = schedule.limit_at(week_time(unix_seconds));
    JobShare { weight, bytes_per_s: limit.map_or(0, dwcp_config::Rate::bytes_per_s) }
}

/// The share of each of several jobs that have one limit together.
#[must_use]
pub fn divided(share: JobShare, jobs: usize) -> JobShare {
    JobShare { bytes_per_s: share.bytes_per_s.div_ceil(jobs.max(1) as u64), ..share }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_and_limits_become_a_share() {
        let share = |priority, limit: &str| {
            let options = JobOptions { priority, bandwidth_limit: limit.to_owned(), ..JobOptions::default() };
            share_at(&options, 1_800_000_000)
        };
        assert_eq!(share(Priority::Normal, ""), JobShare::default());
        assert_eq!(share(Priority::Low, "8Mbps"), JobShare { weight: 1, bytes_per_s: 1_000_000 });
        assert_eq!(share(Priority::High, "00:00,16Mbps"), JobShare { weight: 16, bytes_per_s: 2_000_000 });
    }
}
