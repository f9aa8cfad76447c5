//! Windowed maximum and minimum filters for the rate controller.
use crate::io::Time;

/// Kathleen Nichols' windowed maximum, as in Linux's `lib/win_minmax.c`. It stores three samples: the best one, and the
/// best ones of later sub-windows.
#[derive(Debug, Default)]
pub(super) struct MaxFilter {
    samples: [(Time, f64); 3],
}

impl MaxFilter {
    pub(super) fn add(&mut self, now: Time, value: f64, window_ns: Time) {
        let new = (now, value);
        let since = |then: Time| now.saturating_sub(then);
        // A new maximum outlasts all samples, and so does any value once all samples have expired.
        if value >= self.samples[0].1 || since(self.samples[2].0) > window_ns {
            self.samples = [new; 3];
            return;
        }
        // The value replaces each older candidate that is not higher.
        if value >= self.samples[1].1 {
            (self.samples[1], self.samples[2]) = (new, new);
        } else if value >= self.samples[2].1 {
            self.samples[2] = new;
        }
        if since(self.samples[0].0) > window_ns {
            // The maximum has expired, and the second candidate may have too.
            self.samples = [self.samples[1], self.samples[2], new];
            if since(self.samples[0].0) > window_ns {
                self.samples = [self.samples[1], self.samples[2], new];
            }
        } else if self.samples[1].0 == self.samples[0].0 && since(self.samples[1].0) > window_ns / 4 {
            // A quarter of the window has passed without a second candidate, so this value becomes one.
            (self.samples[1], self.samples[2]) = (new, new);
        } else if self.samples[2].0 == self.samples[1].0 && since(self.samples[2].0) > window_ns / 2 {
            // The same holds for the third candidate after half of the window.
            self.samples[2] = new;
        }
    }

    pub(super) fn value(&self) -> f64 {
        self.samples[0].1
    }
}

/// The windowed minimum of positive values. It is infinite before the first.
#[derive(Debug, Default)]
pub(super) struct MinFilter(MaxFilter);

impl MinFilter {
    pub(super) fn add(&mut self, now: Time, value: f64, window_ns: Time) {
        self.0.add(now, 1.0 / value.max(1.0), window_ns);
    }

    pub(super) fn value(&self) -> f64 {
        1.0 / self.0.value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_older_than_the_window_expire() {
        let mut maximum = MaxFilter::default();
        for (now, value, expected) in
            [(1, 5.0, 5.0), (2, 3.0, 5.0), (6, 4.0, 5.0), (12, 1.0, 4.0), (17, 2.0, 2.0), (18, 9.0, 9.0)]
        {
            maximum.add(now, value, 10);
            assert_eq!(maximum.value(), expected, "at {now}");
        }
    }
}
