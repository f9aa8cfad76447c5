//! Timestamps. Writes are ordered by a hybrid logical clock (HLC; Kulkarni, Demirbas, Madappa, Avva, Leone: Logical
//! physical clocks, 2014) packed into 64 bits. It respects causality: a node that has seen a timestamp generates only
//! greater ones, whatever its wall clock shows. The timestamps in dots (the unique IDs of writes) follow only the
//! writer's own clock, so a node that has lost its state continues above its earlier dots.

/// Identifies a writer. A node that is admitted again gets a new ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// An HLC timestamp: Unix time in milliseconds in the upper 48 bits, and a counter in the lower 16.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// The first timestamp of a Unix millisecond.
    #[must_use]
    pub fn of_ms(wall_ms: u64) -> Self {
        Self(wall_ms.min(u64::MAX >> COUNT_BITS) << COUNT_BITS)
    }

    /// The Unix time in milliseconds.
    #[must_use]
    pub fn ms(self) -> u64 {
        self.0 >> COUNT_BITS
    }
}

/// The unique ID of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    /// Increases with each write of the node.
    pub stamp: Stamp,
    /// The writer.
    pub node: NodeId,
}

/// A hybrid logical clock.
#[derive(Debug, Clone)]
pub struct Clock {
    last: Stamp,
}

impl Clock {
    /// Begins at the wall clock's time.
    #[must_use]
    pub fn new(wall_ms: u64) -> Self {
        Self { last: Stamp::of_ms(wall_ms) }
    }

    /// The highest timestamp generated or observed.
    #[must_use]
    pub fn last(&self) -> Stamp {
        self.last
    }

    /// Generates a timestamp greater than all earlier ones.
    pub fn next(&mut self, wall_ms: u64) -> Stamp {
        self.last = Stamp(self.last.0.saturating_add(1)).max(Stamp::of_ms(wall_ms));
        self.last
    }

    /// Observes another node's timestamp, so that later timestamps exceed it.
    pub fn observe(&mut self, seen: Stamp) {
        self.last = self.last.max(seen);
    }
}

const COUNT_BITS: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_if_the_wall_clock_stalls_or_goes_back() {
        let mut clock = Clock::new(1000);
        let first = clock.next(1000);
        let second = clock.next(900);
        assert!(first < second && second.ms() == 1000);
        clock.observe(Stamp::of_ms(5000));
        assert!(clock.next(1001) > Stamp::of_ms(5000));
        assert_eq!(clock.next(6000), Stamp::of_ms(6000));
    }
}
