//! The record of a cause, and the numbers and names of its kinds.
use dwcp_abi::wire::{CauseKind, CauseRecord};

use super::{assert_golden, hex};

#[test]
fn causes() {
    let mut text = String::new();
    for flags in [CauseRecord::SENDER, CauseRecord::RECEIVER, CauseRecord::ENTRY, CauseRecord::RELAYED] {
        let record = CauseRecord {
            kind: 34,
            general: 2,
            flags,
            errno: 28,
            count: 3,
            path: b"p",
            context: b"c",
            reason: b"r",
        };
        text += &format!("CauseRecord {}\n", hex(&record));
    }
    for kind in CauseKind::ALL {
        text += &format!("{} {} {} {:?}\n", *kind as u8, kind.name(), kind.general().name(), kind.code());
    }
    assert_golden("causes.txt", &text);
}
