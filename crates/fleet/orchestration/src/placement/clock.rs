//! Derives a time from the clocks of several members, so that no single clock can end a data set's lifetime.

/// The members' clocks at about the same moment, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default)]
pub struct Clocks {
    /// The clock of each member that has answered, including this one.
    pub readings_ms: Vec<u64>,
    /// The number of members of the cluster.
    pub members: usize,
}

impl Clocks {
    /// The latest time that a majority of the clocks have reached, or `None` if too few members have answered.
    pub fn agreed_ms(&self) -> Option<u64> {
        self.latest_first().get(self.members / 2).copied()
    }

    /// The median of the clocks. Of two middle ones it is the later, because a late start never shortens a lifetime.
    pub fn median_ms(&self) -> Option<u64> {
        self.latest_first().get(self.readings_ms.len().saturating_sub(1) / 2).copied()
    }

    fn latest_first(&self) -> Vec<u64> {
        let mut readings_ms = self.readings_ms.clone();
        readings_ms.sort_unstable_by(|one, other| other.cmp(one));
        readings_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks(readings_ms: &[u64], members: usize) -> Clocks {
        Clocks { readings_ms: readings_ms.to_vec(), members }
    }

    #[test]
    fn a_minority_of_fast_clocks_does_not_advance_the_time() {
        assert_eq!(clocks(&[900, 10, 11], 3).agreed_ms(), Some(11));
        assert_eq!(clocks(&[900, 10], 2).agreed_ms(), Some(10));
        assert_eq!(clocks(&[900, 901, 10], 5).agreed_ms(), Some(10));
        assert_eq!(clocks(&[900, 901], 5).agreed_ms(), None);
        assert_eq!(clocks(&[900], 1).agreed_ms(), Some(900));
    }

    #[test]
    fn one_slow_clock_does_not_shorten_a_lifetime() {
        assert_eq!(clocks(&[1, 500], 2).median_ms(), Some(500));
        assert_eq!(clocks(&[1, 500, 9000], 3).median_ms(), Some(500));
    }
}
