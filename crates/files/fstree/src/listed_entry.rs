//! Encodes the entries of a file list. Both ends must get the same bytes.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{Entry, PackWriter};

/// Appends the [listed form](Entry::listed) of a valid entry, if it has one, and returns its bytes.
pub(crate) fn append_listed<'a>(
    entry: &Entry<'_>,
    lists_all_files: bool,
    list: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    let (listed, start) = (entry.listed(lists_all_files)?, list.len());
    // The length of the records is there even if they are empty, as long as the flag is set.
    list.resize(
        start + PackWriter::content_offset(listed.name, &[0]) + listed.extra.len() + listed.content.len(),
        0,
    );
    let length = listed.encode(&mut list[start..]).unwrap_or(0);
    list.truncate(start + length);
    Some(&list[start..])
}
