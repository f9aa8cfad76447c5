//! The frames that the schedulers of two nodes exchange.
use dwcp_abi::wire::{Consent, FrameKind, Promise, RateGrant, Urgency};

use super::{assert_golden, hex};

#[test]
fn schedule_frames() {
    let mut text = String::new();
    for &promise in Promise::ALL {
        let urgency = Urgency { weight: 16, due_in_ms: 0x0102_0304, bytes_left: 0x11_1213_1415, promise };
        text += &format!("Urgency {} {}\n", FrameKind::Urgency as u8, hex(&urgency));
    }
    for &consent in Consent::ALL {
        let grant = RateGrant { bytes_per_s: 0x21_2223_2425, consent };
        text += &format!("RateGrant {} {}\n", FrameKind::RateGrant as u8, hex(&grant));
    }
    assert_golden("schedule_frames.txt", &text);
}
