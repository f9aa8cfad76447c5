//! The moving averages from which `best_average` is chosen in hindsight. They share no code with the predictor.
use std::collections::VecDeque;

const ALPHAS: [f64; 6] = [0.02, 0.05, 0.1, 0.2, 0.3, 0.5];
const WINDOWS: [usize; 5] = [3, 5, 10, 20, 60];

/// The number of moving averages.
pub(super) const AVERAGES: usize = ALPHAS.len() + WINDOWS.len();

/// Bias-corrected EWMAs, and plain means over windows.
#[derive(Default)]
pub(super) struct Averages {
    sums: [f64; ALPHAS.len()],
    weights: [f64; ALPHAS.len()],
    /// The newest value is first.
    recent: VecDeque<f64>,
}

impl Averages {
    /// Adds a bin and returns the forecast of each average.
    pub(super) fn push(&mut self, value: f64) -> [f64; AVERAGES] {
        self.recent.push_front(value);
        self.recent.truncate(WINDOWS[WINDOWS.len() - 1]);
        let mut forecasts = [0.0; AVERAGES];
        for (index, alpha) in ALPHAS.into_iter().enumerate() {
            self.sums[index] = self.sums[index] * (1.0 - alpha) + value;
            self.weights[index] = self.weights[index] * (1.0 - alpha) + 1.0;
            forecasts[index] = self.sums[index] / self.weights[index];
        }
        for (forecast, window) in forecasts[ALPHAS.len()..].iter_mut().zip(WINDOWS) {
            *forecast = self.recent.iter().take(window).sum::<f64>() / window.min(self.recent.len()) as f64;
        }
        forecasts
    }
}
