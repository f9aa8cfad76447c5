//! When a comparison is followed by a signature.
use dwcp_abi::wire::ContentId;

use super::*;
use crate::io::FileId;

const OLD: u64 = 4 << 20;

fn comparison(may_refine: bool) -> Comparison {
    Comparison::new(1, BaselineRef { content: ContentId([0; 16]), length: OLD }, may_refine)
}

fn extent(start: u64, end: u64) -> Extent {
    let (file, source) = (FileId(1), Source::File);
    Extent { whole: false, speculative: false, sparse: false, object: 1, file, size: end, start, end, source }
}

#[test]
fn many_changed_pages_wait_for_a_signature_only_on_a_slow_path() {
    for (may_refine, segments, expected) in
        [(true, 2, (0, false)), (true, 20, (0, true)), (false, 20, (20, false))]
    {
        let (mut comparison, mut queue) = (comparison(may_refine), VecDeque::new());
        for index in 0..segments {
            comparison.add_edited(extent(index * SEGMENT, (index + 1) * SEGMENT), !0b100, &mut queue);
        }
        assert_eq!((queue.len(), comparison.is_worth_a_signature(OLD, false)), expected, "{segments}");
    }
}

#[test]
fn appended_data_is_looked_up_only_if_it_is_large_or_old_data_has_moved() {
    let needs_signature = |start, size| {
        let mut comparison = comparison(true);
        comparison.add_unmatched(extent(start, size), &mut VecDeque::new());
        comparison.is_worth_a_signature(size, false)
    };
    assert!(!needs_signature(OLD, OLD + OLD / 10));
    assert!(needs_signature(OLD, 2 * OLD));
    assert!(needs_signature(OLD - SEGMENT, OLD + OLD / 10));
}
