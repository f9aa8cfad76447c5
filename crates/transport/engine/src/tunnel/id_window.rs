//! Tracks the connection numbers that a peer has used. An `Open` frame may arrive twice, on two lanes, and the
//! duplicate must not connect again. This is a sliding bitmap like IPsec's anti-replay window (RFC 4303 §3.4.3):
//! numbers below the window count as used.
use alloc::boxed::Box;

/// The window of used numbers.
#[derive(Debug)]
pub(super) struct IdWindow {
    highest: u32,
    bits: Box<[u64; WORDS]>,
}

impl Default for IdWindow {
    fn default() -> Self {
        Self { highest: 0, bits: Box::new([0; WORDS]) }
    }
}

impl IdWindow {
    /// Records a number. Returns false if it was, or may have been, used before.
    pub(super) fn insert(&mut self, number: u32) -> bool {
        if number > self.highest {
            self.advance(number);
        } else if self.highest - number >= WINDOW {
            return false;
        }
        let (word, bit) = (number % WINDOW / 64, number % 64);
        let word = &mut self.bits[word as usize];
        let is_new = *word & 1 << bit == 0;
        *word |= 1 << bit;
        is_new
    }

    /// Moves the window so that it ends at `number`.
    fn advance(&mut self, number: u32) {
        if number - self.highest >= WINDOW {
            *self.bits = [0; WORDS];
        } else {
            for passed in self.highest + 1..=number {
                self.bits[(passed % WINDOW / 64) as usize] &= !(1 << (passed % 64));
            }
        }
        self.highest = number;
    }
}

const WORDS: usize = 256;
/// Far more than the number of `Open` frames that can be in flight.
const WINDOW: u32 = WORDS as u32 * 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_numbers_are_rejected_in_any_order() {
        let mut seen = IdWindow::default();
        for number in [1, 5, 3, 2, 9_000, 4, 20_000, 19_999] {
            assert!(seen.insert(number), "{number}");
            assert!(!seen.insert(number), "{number} again");
        }
        assert!(!seen.insert(20_000 - WINDOW), "before the window");
        assert!(seen.insert(20_000 - WINDOW + 1));
        assert!(seen.insert(u32::MAX) && !seen.insert(u32::MAX) && !seen.insert(20_001));
    }

    #[test]
    fn bits_are_cleared_as_the_window_advances() {
        let mut seen = IdWindow::default();
        for number in 1..=3 * WINDOW {
            assert!(seen.insert(number), "{number}");
        }
    }
}
