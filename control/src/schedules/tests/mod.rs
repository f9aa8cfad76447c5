//! Tests of the history of a schedule. [`year`] runs it together with real snapshots.
mod series;
mod year;

use dwcp_api::RunState;
use dwcp_config::ScheduledJob;

use super::history::History;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// 1 January 2027, 00:00 UTC.
const START_MS: u64 = 1_798_761_600_000;

fn job(keys: &str) -> ScheduledJob {
    let text = format!("schedules: [{{name: nightly, sources: /a, destination: 'b:c', {keys}}}]");
    dwcp_config::parse(&text, "c.yaml").unwrap().schedules.remove(0)
}

/// A schedule at 02:00 UTC, with a clock that counts hours from the start.
struct Nightly {
    job: ScheduledJob,
    history: History,
}

impl Nightly {
    fn new() -> Self {
        let mut nightly = Self { job: job("at: '02:00', zone: UTC"), history: History::default() };
        assert!(!nightly.runs_at(0));
        nightly
    }

    fn runs_at(&mut self, hours: i64) -> bool {
        let now_ms = START_MS.saturating_add_signed(hours * HOUR_MS.cast_signed());
        self.history.handle_time(&self.job, now_ms);
        let is_due = self.history.next_due_ms(&self.job) <= now_ms;
        if is_due {
            assert!(self.history.start(&self.job, now_ms) && !self.history.start(&self.job, now_ms));
            self.history.current.as_mut().unwrap().run.state = RunState::Done;
            self.history.finish(&self.job, now_ms);
        }
        is_due
    }

    /// The times among `hours` at which a run starts.
    fn runs(&mut self, hours: &[i64]) -> Vec<i64> {
        hours.iter().copied().filter(|hours| self.runs_at(*hours)).collect()
    }
}

#[test]
fn one_run_follows_an_outage() {
    assert_eq!(Nightly::new().runs(&[1, 2, 3, 130, 131, 146]), [2, 130, 146]);
}

#[test]
fn a_step_back_repeats_no_run() {
    assert_eq!(Nightly::new().runs(&[2, 3, -5, 1, 2, 3, 26]), [2, 26]);
}

#[test]
fn a_boot_in_the_past_neither_repeats_a_run_nor_raises_an_alert() {
    let mut nightly = Nightly::new();
    assert_eq!(nightly.runs(&[2, -490_000]), [2]);
    assert!(nightly.history.handle_jump_forward(&nightly.job, START_MS + 4 * HOUR_MS));
    assert!(!nightly.runs_at(4));
    assert!(!nightly.history.is_overdue(START_MS + 4 * HOUR_MS));
    assert_eq!(nightly.runs(&[26]), [26]);
}

#[test]
fn a_boot_in_the_future_does_not_stop_the_schedule() {
    let mut nightly = Nightly::new();
    assert_eq!(nightly.runs(&[2, 100, 4, 26, 50, 74, 98, 122]), [2, 100, 26, 50, 74, 98, 122]);
    assert!(nightly.history.is_overdue(START_MS + (146 + 6) * HOUR_MS));
}

#[test]
fn another_time_is_not_missed_and_does_not_end_an_alert() {
    let mut nightly = Nightly::new();
    nightly.job = job("at: '03:00', by: 1h, zone: UTC");
    assert_eq!(nightly.runs(&[12]), [0; 0]);
    assert!(nightly.history.is_overdue(START_MS + 12 * HOUR_MS));
    assert_eq!(nightly.runs(&[27]), [27]);
    assert_eq!(nightly.history.overdue_ms(), START_MS + 52 * HOUR_MS);
}

#[test]
fn a_stored_history_keeps_its_meaning() {
    let stored = r#"{"when":"every 1h","anchor_ms":60000,"position":{"handled_ms":7200000,"overdue_ms":10860000},"set_aside":null,
        "current":{"interruptions":1,"run":{"number":7,"state":"running","due_at":null,"started_at":"1970-01-01T02:00:00.000Z",
        "finished_at":null,"transfer":3,"bytes_total":0,"bytes_wire":0,"snapshot":null,"error":null}},"runs":[],"last_success":null}"#;
    let (mut history, job): (History, _) = (serde_json::from_str(stored).unwrap(), job("every: 1h"));
    assert!(!history.handle_time(&job, 2 * HOUR_MS));
    assert_eq!((history.next_due_ms(&job), history.overdue_ms()), (7_260_000, 10_860_000));
    assert_eq!(history.current.map(|current| current.run.number), Some(7));
}
