//! Decides when to tell the user that a transfer is slow for lack of BBR. Control's log, the command and both temporary
//! nodes use it.
use dwcp_abi::ipc::{PathLimit, PathStats};
use dwcp_api::PeerPath;

/// Follows the status reports of a path, which arrive about once a second.
#[derive(Debug, Default)]
pub struct LossAdvice {
    /// The loss-limited reports since the lanes last had BBR or no loss.
    reports: u8,
}

impl LossAdvice {
    /// The cause and the fix.
    pub const TEXT: &str = "packet loss limits the speed, because the sending host does not use TCP BBR; \
        run `sudo modprobe tcp_bbr` there";
    /// The second part of the fix, for a configured node.
    pub const SETTING: &str = "leave `transport.congestion_algorithm` at `auto`";

    /// Handles a report of the dataplane. Returns whether the advice is due, which happens at most once.
    pub fn handle_stats(&mut self, path: &PathStats<'_>) -> bool {
        if path.limit == PathLimit::Losses && !path.congestion.is_empty() {
            return self.count();
        }
        self.handle_other_limit(path.congestion, f64::from(path.resent_millionths) / 1e6);
        false
    }

    /// The same for a report of the API.
    pub fn handle_status(&mut self, path: &PeerPath) -> bool {
        let Some(congestion) = &path.congestion else { return false };
        if path.limit == dwcp_api::PathLimit::Losses {
            return self.count();
        }
        self.handle_other_limit(congestion.as_bytes(), path.resent_share);
        false
    }

    fn count(&mut self) -> bool {
        self.reports = self.reports.saturating_add(1);
        self.reports == REPORTS_MIN
    }

    fn handle_other_limit(&mut self, congestion: &[u8], resent_share: f64) {
        let has_recovered = congestion.starts_with(b"bbr") || resent_share == 0.0;
        if has_recovered && self.reports < REPORTS_MIN {
            self.reports = 0;
        }
    }
}

/// Lanes that may use BBR also use CUBIC until loss begins, and that loss can fall into two reports.
const REPORTS_MIN: u8 = 3;
