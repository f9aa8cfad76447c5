//! Finds the pages that a write in place would change. Leaving the others alone spares the disk, and keeps them shared with
//! snapshots.
use std::ops::Range;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::PAGE_BYTES;
use nix::sys::uio::pread;

/// The ranges of `bytes` that differ from the file's content at `offset`, in runs of pages. Everything that is beyond
/// `old_size` or cannot be read counts as changed.
pub(crate) fn changed_pages<'a>(
    file: &'a OwnedFd,
    old_size: u64,
    bytes: &'a [u8],
    offset: u64,
) -> impl Iterator<Item = Range<usize>> + 'a {
    let mut old = [0; READ_BYTES];
    let mut old_length = 0;
    let changed = (0..bytes.len()).step_by(PAGE_BYTES).filter(move |&start| {
        let at = start % READ_BYTES;
        if at == 0 {
            let position = offset + start as u64;
            let wanted = old_size.saturating_sub(position).min(READ_BYTES as u64) as usize;
            old_length = pread(file, &mut old[..wanted], position.cast_signed()).unwrap_or(0);
        }
        let page = &bytes[start..bytes.len().min(start + PAGE_BYTES)];
        old[..old_length].get(at..at + page.len()) != Some(page)
    });
    let mut starts = changed.peekable();
    std::iter::from_fn(move || {
        let start = starts.next()?;
        let mut end = start + PAGE_BYTES;
        while starts.next_if_eq(&end).is_some() {
            end += PAGE_BYTES;
        }
        Some(start..end.min(bytes.len()))
    })
}

/// The buffer is on the stack, because a worker may call this for a file in memory.
const READ_BYTES: usize = 32 << 10;

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_edited_and_new_pages_differ() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[7; 30 * PAGE_BYTES]).unwrap();
        let mut new = vec![7; 25 * PAGE_BYTES + 9];
        for page in [0, 7, 8] {
            new[page * PAGE_BYTES + 5] = 0;
        }
        let changed: Vec<_> =
            changed_pages(&file.into(), 22 * PAGE_BYTES as u64 + 1, &new, 2 * PAGE_BYTES as u64).collect();
        assert_eq!(changed, [0..PAGE_BYTES, 7 * PAGE_BYTES..9 * PAGE_BYTES, 20 * PAGE_BYTES..new.len()]);
    }
}
