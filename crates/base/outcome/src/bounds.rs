//! Bounds lists of causes. Exit codes and alerts depend on which kinds a list contains, so a bound removes repetitions and
//! shortens texts before it removes a kind.
use alloc::vec;
use alloc::vec::Vec;

use dwcp_abi::wire::CauseRecord;

use crate::cause::Cause;

/// Appends a failure unless it is a duplicate. Beyond `limit`, only the first of each kind and errno is appended, up to
/// twice the limit.
pub fn add(list: &mut Vec<Cause>, cause: Cause, limit: usize) {
    let is_first = || list.len() < 2 * limit && !list.iter().any(|known| known.is_like(&cause));
    if (list.len() < limit || is_first()) && !list.contains(&cause) {
        list.push(cause);
    }
}

/// Selects and shortens causes so that their records take at most `bytes_max` bytes. Their order stays.
#[must_use]
pub fn fit(causes: &[Cause], bytes_max: usize) -> Vec<Cause> {
    let is_first = |index: &usize| !causes[..*index].iter().any(|earlier| earlier.is_like(&causes[*index]));
    let mut firsts: Vec<usize> =
        (0..causes.len()).filter(is_first).take(bytes_max / CauseRecord::FIXED_BYTES).collect();
    // The first causes of all kinds get max-min fair shares: the space that a short one leaves goes to the longer ones.
    firsts.sort_by_key(|index| size(&causes[*index]));
    let mut kept: Vec<Option<Cause>> = vec![None; causes.len()];
    let mut free = bytes_max;
    for (served, index) in firsts.iter().enumerate() {
        let cause = shrunk(causes[*index].clone(), free / (firsts.len() - served));
        free -= size(&cause);
        kept[*index] = Some(cause);
    }
    for (index, cause) in causes.iter().enumerate().filter(|(index, _)| !firsts.contains(index)) {
        if size(cause) <= free {
            free -= size(cause);
            kept[index] = Some(cause.clone());
        } else if cause.kind.is_note()
            && let Some(last) = kept.iter_mut().flatten().rfind(|known| known.is_like(cause))
        {
            // A job counts its failures separately, but this is the only count of its notes.
            last.count = last.count.saturating_add(cause.count);
        }
    }
    kept.into_iter().flatten().collect()
}

pub(crate) fn size(cause: &Cause) -> usize {
    CauseRecord::FIXED_BYTES + cause.path.len() + cause.context.len() + cause.reason.len()
}

fn shrunk(mut cause: Cause, bytes_max: usize) -> Cause {
    if size(&cause) <= bytes_max {
        return cause;
    }
    let mut free = bytes_max - CauseRecord::FIXED_BYTES;
    // A truncated path would name another file, so a long one is only shown.
    if cause.path.len() > free / 2 {
        cause = cause.without_path();
    }
    free -= cause.path.len();
    let context_max = free - cause.reason.len().min(free / 2);
    cause.context = cause.context[..cause.context.floor_char_boundary(context_max)].into();
    cause.reason.truncate(cause.reason.floor_char_boundary(free - cause.context.len()));
    cause
}

/// No version sends a longer list. The limit bounds the quadratic work of [`fit`].
pub(crate) const CAUSES_MAX: usize = 400;
