//! Quotes and outlooks: whether a deadline can be promised, when an order will end, and which link limits it.
//! docs/design/scheduling.md explains the rules.
mod eta;
mod probe;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::calendar::{Bottleneck, Calendar, Constraint, Demand, End, Forecast, Job, Level, Rank};
use eta::Alone;
pub use probe::{Direction, LinkProbe, PROBE_PARTNERS_MAX, probe_rounds};
pub use watch::{Risk, Watch};

/// The answer to a new order or a new deadline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quote {
    /// `None` if the order has no deadline.
    pub verdict: Option<Verdict>,
    /// The end of the last receiver; `None` if a link is unknown.
    pub eta: Option<Eta>,
    /// The earliest deadline that can be promised, in Unix milliseconds, if the requested one cannot.
    pub earliest_ms: Option<u64>,
    /// The link that limits the order or, if there is no ETA, a link that is unknown.
    pub bottleneck: Option<Bottleneck>,
    /// Whether other orders delay this one.
    pub is_delayed: bool,
}

/// Whether a deadline can be met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The order fits at the low forecasts, and so do all earlier promises.
    Promised,
    /// The order is expected in time, but that is not promised.
    AtRisk,
    /// The order is expected to be late.
    Infeasible,
    /// A link that the order needs has not been measured.
    Unknown,
}

/// An expected time with a 95 % interval, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Eta {
    /// The early end of the interval.
    pub low_ms: u64,
    /// The median.
    pub expected_ms: u64,
    /// The late end of the interval.
    pub high_ms: u64,
}

/// The prospects of a running order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outlook {
    /// The end of the last receiver; `None` if the order is paused or a link is unknown.
    pub eta: Option<Eta>,
    /// The end of each receiver that is not complete.
    pub receivers: BTreeMap<String, Eta>,
    /// As in [`Quote`].
    pub bottleneck: Option<Bottleneck>,
    /// Whether other orders delay this one.
    pub is_delayed: bool,
    /// Whether all links of the order have a forecast.
    pub is_measured: bool,
    /// Whether the order shares a link with work that does not yield to it. Its present rate then says little.
    pub is_contended: bool,
    /// Why the order's promise is at risk. Only [`Watch`] sets it.
    pub risk: Option<Risk>,
}

/// Quotes `candidate` next to the `running` orders. It replaces a running order that has its ID.
pub fn quote(calendar: &Calendar, running: &[Demand], candidate: &Demand) -> Quote {
    let others = running.iter().filter(|other| other.id != candidate.id);
    let mut entries: Vec<Entry> = others.map(|demand| Entry::new(calendar, demand)).collect();
    let promised_by =
        |deadline_ms| Demand { deadline_ms, is_promised: true, is_paused: false, ..candidate.clone() };
    let mut entry = Entry::new(calendar, &promised_by(None));
    let unknown = entry.unknown_link(calendar);
    let admission = Admission::new(calendar, &entries, &entry, candidate.id);
    let promised_s = match candidate.deadline_ms {
        Some(at_ms) if unknown.is_none() => admission.fit(at_ms),
        Some(_) | None => None,
    };
    let is_refused = candidate.deadline_ms.is_some() && promised_s.is_none();
    let earliest_ms = (is_refused && unknown.is_none()).then(|| admission.earliest_ms()).flatten();
    if promised_s.is_some() {
        entry.median.rank = promised_by(candidate.deadline_ms).rank(calendar.now_ms());
    }
    entries.push(entry);
    let (entry, end) = (&entries[entries.len() - 1], median_ends(calendar, &entries)[entries.len() - 1]);
    let utilisation = calendar.utilisation(&entry.median);
    let may_be_faster = entry.may_be_faster(calendar, end);
    let span = entry.span(end).map(|span| {
        let span = if may_be_faster { span.allowing_for_lower_bound(&entry.alone) } else { span };
        span.allowing_for_later_orders(utilisation, entry.median.rank)
    });
    let due_s = calendar.due_s(&entry.median).unwrap_or(f64::INFINITY);
    let eta = span.map(|span| span.at_most(due_s).eta(calendar.now_ms()));
    let verdict = candidate.deadline_ms.map(|deadline_ms| match eta {
        _ if promised_s.is_some() => Verdict::Promised,
        _ if deadline_ms <= calendar.now_ms() => Verdict::Infeasible,
        Some(eta) if eta.expected_ms <= deadline_ms && unknown.is_none() => Verdict::AtRisk,
        Some(eta) if eta.expected_ms > deadline_ms && !may_be_faster => Verdict::Infeasible,
        Some(_) | None => Verdict::Unknown,
    });
    let limit = match unknown {
        // If the known links alone make the order late, measuring another one would not help.
        Some(link) if verdict != Some(Verdict::Infeasible) => link,
        Some(_) | None => entry.cause(calendar, end),
    };
    Quote {
        verdict,
        eta: if unknown.is_none() { eta } else { None },
        earliest_ms,
        bottleneck: (entry.median.total_bytes > 0.0).then(|| calendar.bottleneck(limit)),
        is_delayed: unknown.is_none() && entry.is_delayed(end),
    }
}

/// The outlook of each running order according to the forecasts.
pub fn outlooks(calendar: &Calendar, running: &[Demand]) -> Vec<Outlook> {
    let entries: Vec<Entry> = running.iter().map(|demand| Entry::new(calendar, demand)).collect();
    let mut low_ends = calendar.fill(&promises(calendar, &entries), Level::Low).into_iter();
    let mut users: Vec<Vec<Rank>> = vec![Vec::new(); calendar.rates(Level::Median, 0.0).len()];
    for job in active_jobs(calendar, &entries) {
        job.links().for_each(|link| users[link].push(job.rank));
    }
    let mut outlooks = Vec::with_capacity(running.len());
    for ((demand, entry), end) in running.iter().zip(&entries).zip(median_ends(calendar, &entries)) {
        let low_end = calendar.due_s(&entry.low).and_then(|_| low_ends.next());
        let unknown = entry.unknown_link(calendar);
        let span = if unknown.is_none() { entry.span(end) } else { None };
        let span =
            span.map(|span| span.at_most(low_end.map_or(f64::INFINITY, |end| end.seconds + START.high_s)));
        let open = demand.bytes_left.iter().filter(|(_, bytes)| **bytes > 0);
        let receivers = open.filter_map(|(name, _)| {
            let share = entry.alone.share_of(calendar.downlink_of(name)?);
            let saved_s = (1.0 - share) * entry.alone.median_s;
            Some((name.clone(), span?.shortened_by(saved_s).eta(calendar.now_ms())))
        });
        outlooks.push(Outlook {
            eta: span.map(|span| span.eta(calendar.now_ms())),
            receivers: receivers.collect(),
            bottleneck: (entry.median.total_bytes > 0.0 && !entry.is_paused)
                .then(|| calendar.bottleneck(unknown.unwrap_or_else(|| entry.cause(calendar, end)))),
            is_delayed: span.is_some() && entry.is_delayed(end),
            is_measured: unknown.is_none(),
            is_contended: entry.median.links().any(|link| match entry.median.rank {
                Rank::Promised { .. } => users[link].iter().any(|rank| *rank < entry.median.rank),
                Rank::Shared { .. } => users[link].len() > 1,
            }),
            risk: None,
        });
    }
    outlooks
}

/// One order, prepared for both levels of the calendar.
struct Entry {
    median: Job,
    /// Its overhead makes it last at least as long as the late end of its own interval.
    low: Job,
    alone: Alone,
    is_paused: bool,
}

impl Entry {
    fn new(calendar: &Calendar, demand: &Demand) -> Self {
        let job = calendar.job(demand);
        let alone = Alone::new(calendar, &job);
        let ratio = |a: f64, b: f64| Some(a / b).filter(|ratio| ratio.is_finite()).unwrap_or(1.0);
        let overhead = ratio(alone.median_s, alone.bound_s);
        let at_low = Job { rank: Rank::Promised { deadline_ms: 0, id: 0 }, ..job.clone() };
        let low_s = calendar.fill(&[&at_low], Level::Low)[0].seconds;
        let low = Job { overhead: ratio(alone.high_s, low_s).max(1.0) * MARGIN, ..job.clone() };
        Self { median: Job { overhead, ..job }, low, alone, is_paused: demand.is_paused }
    }

    fn unknown_link(&self, calendar: &Calendar) -> Option<Constraint> {
        let is_needed = self.median.total_bytes > 0.0;
        self.median.links().find(|&link| is_needed && calendar.forecast(link).is_none()).map(Constraint::Link)
    }

    /// Whether the rate that limits the order is only a lower bound, and not a configured limit.
    fn may_be_faster(&self, calendar: &Calendar, end: End) -> bool {
        let rates = calendar.rates(Level::Median, 0.0);
        let is_bound = |link: usize| {
            calendar.forecast(link).is_some_and(|it| it.is_lower_bound && it.median as f64 <= rates[link])
        };
        match end.constraint {
            Constraint::Link(link) => is_bound(link),
            Constraint::AllUplinks => self.median.senders().any(is_bound),
        }
    }

    /// The constraint that is named as the order's limit.
    ///
    /// A probe shows only the slowest link that it crosses. A downlink that measures a little less than the source's
    /// configured limit has probably shown that limit, and a faster downlink would not help.
    fn cause(&self, calendar: &Calendar, end: End) -> Constraint {
        let (Constraint::Link(link), Constraint::Link(source)) = (end.constraint, self.median.origin())
        else {
            return end.constraint;
        };
        let shown = calendar.limit(source) * SHOWN_SHARE_MIN;
        let is_measured = |it: Forecast| (shown..calendar.limit(link)).contains(&(it.median as f64));
        // An order that waits for others has another cause, which is their use of the link.
        let shows_source = calendar.forecast(link).is_some_and(is_measured) && !self.is_delayed(end);
        if shows_source { Constraint::Link(source) } else { end.constraint }
    }

    fn is_delayed(&self, end: End) -> bool {
        end.seconds > DELAYED_RATIO * self.alone.median_s
    }

    /// The order's own time and the time that it loses to other orders have separate intervals.
    fn span(&self, end: End) -> Option<Span> {
        let (alone, wait_s) = (&self.alone, (end.seconds - self.alone.median_s).max(0.0));
        end.seconds.is_finite().then_some(Span {
            low_s: alone.low_s + WAIT_LOW * wait_s + START.low_s,
            median_s: end.seconds + START.median_s,
            high_s: alone.high_s + WAIT_HIGH * wait_s + START.high_s,
        })
    }
}

/// The end of each entry at the median forecasts; infinite for a paused one.
fn median_ends(calendar: &Calendar, entries: &[Entry]) -> Vec<End> {
    let mut ends = calendar.fill(&active_jobs(calendar, entries), Level::Median).into_iter();
    let never = End { seconds: f64::INFINITY, constraint: Constraint::AllUplinks };
    entries.iter().map(|entry| if entry.is_paused { never } else { ends.next().unwrap_or(never) }).collect()
}

/// The entries that are not paused, followed by the promised plain transfers.
fn active_jobs<'a>(calendar: &'a Calendar, entries: &'a [Entry]) -> Vec<&'a Job> {
    let active = entries.iter().filter(|entry| !entry.is_paused).map(|entry| &entry.median);
    active.chain(calendar.transfers()).collect()
}

/// The promised entries, followed by the promised plain transfers.
fn promises<'a>(calendar: &'a Calendar, entries: &'a [Entry]) -> Vec<&'a Job> {
    let orders = entries.iter().map(|entry| &entry.low).filter(|job| calendar.due_s(job).is_some());
    orders.chain(calendar.transfers()).collect()
}

/// Tests deadlines for one candidate against the earlier promises.
struct Admission<'a> {
    calendar: &'a Calendar,
    promises: Vec<&'a Job>,
    /// The latest acceptable end of each promise. One that is already late must not become later.
    limits_s: Vec<f64>,
    candidate: &'a Entry,
    id: u64,
}

impl<'a> Admission<'a> {
    fn new(calendar: &'a Calendar, entries: &'a [Entry], candidate: &'a Entry, id: u64) -> Self {
        let promises = promises(calendar, entries);
        let ends = calendar.fill(&promises, Level::Low).into_iter().zip(&promises);
        let limits_s = ends.map(|(end, job)| {
            (calendar.due_s(job).unwrap_or(0.0) - START.high_s).max(end.seconds * (1.0 + ROUNDING))
        });
        let (limits_s, id) = (limits_s.collect(), if id == 0 { u64::MAX } else { id });
        Self { calendar, promises, limits_s, candidate, id }
    }

    /// The candidate's end at the low forecasts if it has this deadline, unless that makes an earlier promise late.
    fn end_s(&self, deadline_ms: u64) -> Option<f64> {
        let job = Job { rank: Rank::Promised { deadline_ms, id: self.id }, ..self.candidate.low.clone() };
        let jobs: Vec<&Job> = self.promises.iter().copied().chain([&job]).collect();
        let ends = self.calendar.fill(&jobs, Level::Low);
        let are_kept = ends.iter().zip(&self.limits_s).all(|(end, limit_s)| end.seconds <= *limit_s);
        are_kept.then(|| ends[jobs.len() - 1].seconds + START.high_s)
    }

    /// The same end, if it is in time.
    fn fit(&self, deadline_ms: u64) -> Option<f64> {
        let due_s = deadline_ms.checked_sub(self.calendar.now_ms())? as f64 / 1000.0;
        self.end_s(deadline_ms).filter(|&end_s| end_s <= due_s)
    }

    /// Bisects between the candidate's own duration and a deadline behind all others, which always fits.
    fn earliest_ms(&self) -> Option<u64> {
        let at_ms = |seconds| after(self.calendar.now_ms(), seconds);
        let last_due_s = self.promises.iter().filter_map(|job| self.calendar.due_s(job)).fold(0.0, f64::max);
        let last_s = self.end_s(u64::MAX).filter(|&end_s| end_s < HORIZON_S)?;
        let (mut early_s, mut late_s) =
            (self.candidate.alone.median_s.max(1.0), last_s.max(last_due_s) + 1.0);
        while late_s > early_s * (1.0 + EARLIEST_PRECISION) {
            let middle_s = (early_s * late_s).sqrt();
            *if self.fit(at_ms(middle_s)).is_some() { &mut late_s } else { &mut early_s } = middle_s;
        }
        Some(at_ms(late_s + (RESUBMISSION_SHARE * late_s).clamp(RESUBMISSION_S.start, RESUBMISSION_S.end)))
    }
}

/// An ETA in seconds from now.
#[derive(Debug, Clone, Copy)]
struct Span {
    low_s: f64,
    median_s: f64,
    high_s: f64,
}

impl Span {
    /// A lower bound on the limiting rate does not show how early the order can end. Its spread is only the noise of a
    /// few seconds of traffic, so it does not show how far the rate can fall in the next minutes either.
    fn allowing_for_lower_bound(self, alone: &Alone) -> Self {
        let missing_s = (alone.median_s * LOWER_BOUND_SLOWDOWN - alone.high_s).max(0.0);
        Self { low_s: START.low_s, high_s: self.high_s + missing_s, ..self }
    }

    /// Orders that are submitted later may take the links. At a utilisation of `u`, work that always yields takes
    /// `u / (1 - u)` longer on average; the late end allows for a multiple of that.
    fn allowing_for_later_orders(self, utilisation: f64, rank: Rank) -> Self {
        let multiple = match rank {
            Rank::Promised { .. } => LATER_ORDERS_PROMISED,
            Rank::Shared { .. } => LATER_ORDERS_SHARED,
        };
        let utilisation = utilisation.min(UTILISATION_MAX);
        Self { high_s: self.high_s * (1.0 + multiple * utilisation / (1.0 - utilisation)), ..self }
    }

    fn at_most(self, limit_s: f64) -> Self {
        Self { high_s: self.high_s.min(limit_s).max(self.median_s), ..self }
    }

    fn shortened_by(self, seconds: f64) -> Self {
        let factor = (1.0 - seconds / self.median_s).clamp(0.0, 1.0);
        Self { low_s: self.low_s * factor, median_s: self.median_s * factor, high_s: self.high_s * factor }
    }

    fn eta(self, now_ms: u64) -> Eta {
        Eta {
            low_ms: after(now_ms, self.low_s.min(self.median_s)),
            expected_ms: after(now_ms, self.median_s),
            high_ms: after(now_ms, self.high_s.max(self.median_s)),
        }
    }
}

fn after(now_ms: u64, seconds: f64) -> u64 {
    now_ms.saturating_add((seconds.min(HORIZON_S) * 1000.0).ceil() as u64)
}

/// The time for connecting and for storing the last files, which does not depend on the links.
const START: Span = Span { low_s: 0.0, median_s: 2.0, high_s: 4.0 };
/// Promises leave this margin for forwarders that fail and for caps that lag behind the traffic.
const MARGIN: f64 = 1.1;
/// The interval of the time that an order loses to others, as factors.
const WAIT_LOW: f64 = 0.1;
const WAIT_HIGH: f64 = 1.5;
/// A lower bound is no more certain than a single probe, whose low forecast is two thirds of its result.
const LOWER_BOUND_SLOWDOWN: f64 = 1.5;
const LATER_ORDERS_PROMISED: f64 = 1.5;
const LATER_ORDERS_SHARED: f64 = 4.0;
const UTILISATION_MAX: f64 = 0.6;
const DELAYED_RATIO: f64 = 1.1;
/// A probe through a rate limit measures at least this share of it.
const SHOWN_SHARE_MIN: f64 = 0.8;
const ROUNDING: f64 = 1e-6;
const EARLIEST_PRECISION: f64 = 0.01;
/// The earliest deadline leaves this share of its distance, within these bounds, for submitting the order again.
const RESUBMISSION_SHARE: f64 = 0.02;
const RESUBMISSION_S: std::ops::Range<f64> = 10.0..60.0;
/// No ETA is later than ten years.
const HORIZON_S: f64 = 10.0 * 365.0 * 86_400.0;
