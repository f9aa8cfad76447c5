//! Tracks the rates granted so far and the spare capacity, and grants more in rank order or by fair sharing.

use super::queue::{Capacities, Job};

/// An allocation in progress. No method can exceed a capacity or lower a rate.
#[derive(Clone)]
pub(super) struct Ledger<'a> {
    jobs: &'a [Job],
    spare: Capacities,
    pub(super) rates: Vec<f64>,
}

impl<'a> Ledger<'a> {
    pub(super) fn new(jobs: &'a [Job], spare: Capacities) -> Self {
        Self { jobs, spare, rates: vec![0.0; jobs.len()] }
    }

    /// Raises the rate of `job` towards `target`, as far as its limit and the spare capacity allow.
    pub(super) fn raise(&mut self, job: usize, target: f64) {
        let path = &mut self.spare.paths[self.jobs[job].path];
        let wanted = target.min(self.jobs[job].limit()) - self.rates[job];
        let granted = wanted.min(*path).min(self.spare.uplink).max(0.0);
        *path -= granted;
        self.spare.uplink -= granted;
        self.rates[job] += granted;
    }

    /// Gives each job in turn all that it can take.
    pub(super) fn fill(&mut self, order: impl IntoIterator<Item = usize>) {
        for job in order {
            self.raise(job, f64::INFINITY);
        }
    }

    /// Runs `grant` with the spare capacity reduced to at most `limit`.
    pub(super) fn within(&mut self, mut limit: Capacities, grant: impl FnOnce(&mut Self)) {
        let withhold = |spare: &mut f64, limit: &mut f64| {
            let allowed = spare.min(*limit);
            (*spare, *limit) = (allowed, *spare - allowed);
        };
        withhold(&mut self.spare.uplink, &mut limit.uplink);
        self.spare.paths.iter_mut().zip(&mut limit.paths).for_each(|(spare, limit)| withhold(spare, limit));
        let withheld = limit;
        grant(self);
        self.spare.uplink += withheld.uplink;
        self.spare.paths.iter_mut().zip(withheld.paths).for_each(|(spare, withheld)| *spare += withheld);
    }

    /// Weighted max-min fair sharing of the spare capacity (water-filling). Earlier grants count towards a job's
    /// share. Each path is filled first, which gives the upper bounds for filling the uplink.
    pub(super) fn share(&mut self, jobs: impl IntoIterator<Item = usize>, weight: impl Fn(&Job) -> f64) {
        let mut claims: Vec<Claim> = jobs
            .into_iter()
            .map(|job| {
                let (spec, least) = (&self.jobs[job], self.rates[job]);
                let spare = self.spare.paths[spec.path].min(self.spare.uplink);
                let most = spec.limit().min(least + spare).max(least);
                Claim { job, path: spec.path, weight: weight(spec), least, most }
            })
            .collect();
        claims.sort_by_key(|claim| claim.path);
        for on_path in claims.chunk_by_mut(|a, b| a.path == b.path).filter(|claims| claims.len() > 1) {
            let level = water_level(on_path, self.spare.paths[on_path[0].path]);
            on_path.iter_mut().for_each(|claim| claim.most = claim.rate_at(level));
        }
        let level = water_level(&claims, self.spare.uplink);
        for claim in claims {
            self.raise(claim.job, claim.rate_at(level));
        }
    }
}

/// One job's part in water-filling.
struct Claim {
    job: usize,
    path: usize,
    weight: f64,
    least: f64,
    most: f64,
}

impl Claim {
    fn rate_at(&self, level: f64) -> f64 {
        (level * self.weight).clamp(self.least, self.most)
    }
}

/// The rate per unit of weight at which the claims use up `spare`, or infinity if they cannot.
fn water_level(claims: &[Claim], mut spare: f64) -> f64 {
    // The total rate is piecewise linear in the level: a claim adds its weight to the slope from the level at which it
    // exceeds its earlier grant, up to the level at which it reaches its bound.
    let mut slope_changes: Vec<(f64, f64)> = claims
        .iter()
        .flat_map(|c| [(c.least / c.weight, c.weight), (c.most / c.weight, -c.weight)])
        .collect();
    slope_changes.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (mut level, mut slope) = (0.0, 0.0);
    for (next, change) in slope_changes {
        let used = slope * (next - level);
        if slope > 0.0 && used >= spare {
            return level + spare / slope;
        }
        spare -= used;
        level = next;
        slope += change;
    }
    f64::INFINITY
}
