//! The distribution of one job's duration if it has its links to itself.
//!
//! Each term of the bound is log-normal, with the spread of its link's forecast. The job ends with its last term, so its
//! quantiles are those of a maximum, which are later than those of any single link.
use crate::calendar::{Calendar, Constraint, Job, Level};

/// Durations in seconds, including the overhead of forwarding.
#[derive(Debug, Clone)]
pub(super) struct Alone {
    pub(super) low_s: f64,
    pub(super) median_s: f64,
    pub(super) high_s: f64,
    /// The duration at the median forecasts, without overhead.
    pub(super) bound_s: f64,
    terms: Vec<Term>,
}

/// The time that one constraint needs, as a fraction of the longest one.
#[derive(Debug, Clone, Copy)]
struct Term {
    constraint: Constraint,
    /// Whether the term delays every receiver, as an uplink does.
    is_common: bool,
    share: f64,
    /// The standard deviations of the logarithm, above and below the median.
    slower: f64,
    faster: f64,
}

impl Alone {
    pub(super) fn new(calendar: &Calendar, job: &Job) -> Self {
        let bound_s = calendar.fill(&[&Job { overhead: 1.0, ..job.clone() }], Level::Median)[0].seconds;
        let terms = terms(calendar, job, bound_s / 2.0);
        let median = quantile_of_last(&terms, 0.5);
        let longest = terms.iter().max_by(|a, b| a.share.total_cmp(&b.share));
        let (slower, faster) = longest.map_or((0.0, 0.0), |term| (term.slower, term.faster));
        let common = Z_95 * (1.0 - INDEPENDENT.powi(2)).sqrt();
        let (overhead, spread) = if job.forwarders.is_empty() { DIRECT } else { FORWARDED };
        let above = norm([quantile_of_last(&terms, 0.975) - median, common * slower, spread]);
        let below = norm([median - quantile_of_last(&terms, 0.025), common * faster, spread]);
        let median_s = bound_s * overhead * median.exp();
        Self { low_s: median_s / below.exp(), median_s, high_s: median_s * above.exp(), bound_s, terms }
    }

    /// The time that the receivers behind `downlink` need, as a fraction of the job's.
    pub(super) fn share_of(&self, downlink: usize) -> f64 {
        let applies = |term: &&Term| term.is_common || term.constraint == Constraint::Link(downlink);
        self.terms.iter().filter(applies).map(|term| term.share).fold(0.0, f64::max)
    }
}

/// Combines independent deviations. `f64::hypot` would make the programs need glibc 2.35.
fn norm(parts: impl IntoIterator<Item = f64>) -> f64 {
    parts.into_iter().map(|part| part * part).sum::<f64>().sqrt()
}

/// The job's terms at the rates of `at_s` seconds from now.
fn terms(calendar: &Calendar, job: &Job, at_s: f64) -> Vec<Term> {
    let [low, median, high] =
        [Level::Low, Level::Median, Level::High].map(|level| calendar.rates(level, at_s));
    let term = |constraint, is_common, links: &[usize], bytes: f64| {
        let total: f64 = links.iter().map(|&link| median[link]).sum();
        // The independent parts of the links' errors average out in a sum.
        let deviation = |rates: &[f64]| {
            let parts = || {
                links
                    .iter()
                    .map(|&link| median[link] / total * (rates[link] / median[link]).ln().abs() / Z_95)
            };
            norm([INDEPENDENT * norm(parts()), (1.0 - INDEPENDENT.powi(2)).sqrt() * parts().sum::<f64>()])
        };
        Term { constraint, is_common, share: bytes / total, slower: deviation(low), faster: deviation(high) }
    };
    let mut terms = vec![term(job.origin(), true, &job.origins, job.origin_bytes)];
    if job.total_bytes > job.origin_bytes {
        terms.push(term(job.pool(), true, &job.senders().collect::<Vec<_>>(), job.total_bytes));
    }
    terms.extend(
        job.downlinks.iter().map(|load| term(Constraint::Link(load.link), false, &[load.link], load.bytes)),
    );
    terms.retain(|term| term.share > 0.0 && term.share.is_finite());
    let longest = terms.iter().map(|term| term.share).fold(0.0, f64::max);
    terms.iter_mut().for_each(|term| term.share /= longest);
    terms
}

/// The logarithm of a quantile of the longest term, from the independent parts of the errors.
fn quantile_of_last(terms: &[Term], probability: f64) -> f64 {
    let close = terms
        .iter()
        .map(|term| (term.share.ln(), term))
        .filter(|(log, term)| log + 4.0 * term.slower >= -0.2);
    let close: Vec<(f64, &Term)> = close.collect();
    let reach = close.iter().map(|(_, term)| term.slower.max(term.faster)).fold(0.0, f64::max) * 4.0;
    let (mut below, mut above) = (-reach, reach);
    for _ in 0..BISECTIONS {
        let middle = f64::midpoint(below, above);
        let has_ended = close.iter().map(|(log, term)| {
            let deviation = INDEPENDENT * if middle > *log { term.slower } else { term.faster };
            normal_cdf((middle - log) / deviation.max(1e-9))
        });
        *if has_ended.product::<f64>() < probability { &mut below } else { &mut above } = middle;
    }
    f64::midpoint(below, above)
}

/// The logistic approximation of Bowling et al. (2009), whose error is below 0.0002.
fn normal_cdf(z: f64) -> f64 {
    1.0 / (1.0 + (-0.07056 * z.powi(3) - 1.5976 * z).exp())
}

const Z_95: f64 = 1.96;
/// The part of a forecast's standard deviation that is independent of the other links. The rest is common to all,
/// because the same probes and the same traffic measured them.
const INDEPENDENT: f64 = 0.5;
const BISECTIONS: u32 = 12;
/// The duration over the bound, and the logarithm of its 95 % spread, without and with forwarding. Both were fitted in
/// the simulator.
const DIRECT: (f64, f64) = (1.01, 0.05);
const FORWARDED: (f64, f64) = (1.06, 0.12);
