//! Finds the pages of a chunk or small file that contain data. All-zero pages of a sparse file are skipped when it is
//! written.
use dwcp_engine::ZERO_CHUNK;

/// The next run of non-zero pages, as a half-open byte range. `from` is the end of the previous run, or 0. The range is
/// empty if no data follows.
pub fn next_data(chunk: &[u8], from: u32) -> (u32, u32) {
    let mut pages = chunk[from as usize..].chunks(PAGE_BYTES);
    let Some(zeros) = pages.position(has_data) else { return (chunk.len() as u32, chunk.len() as u32) };
    let data = 1 + pages.take_while(|page| has_data(page)).count();
    let start = from as usize + zeros * PAGE_BYTES;
    (start as u32, chunk.len().min(start + data * PAGE_BYTES) as u32)
}

/// Most data pages differ from zero in their first bytes, so the comparison ends early.
fn has_data(page: &[u8]) -> bool {
    *page != ZERO_CHUNK[..page.len()]
}

/// The unit in which file systems allocate space and holes.
const PAGE_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    /// All runs of a chunk in which only the bytes at `set` are non-zero.
    fn runs(length: usize, set: &[usize]) -> Vec<(u32, u32)> {
        let mut chunk = vec![0; length];
        for &at in set {
            chunk[at] = 1;
        }
        let mut end = 0;
        let next = || {
            let run = next_data(&chunk, end);
            end = run.1;
            (run.0 < run.1).then_some(run)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn pages_with_any_byte_set_are_data_and_neighbours_are_one_run() {
        assert_eq!(runs(5 << 12, &[]), []);
        assert_eq!(runs(5 << 12, &[4095, 4096, 3 << 12]), [(0, 2 << 12), (3 << 12, 4 << 12)]);
        assert_eq!(runs(5 << 12, &[0, 4096, 8192, 12288, 16384]), [(0, 5 << 12)]);
    }

    #[test]
    fn the_last_page_ends_with_the_chunk() {
        assert_eq!(runs(4096 + 5, &[4096 + 4]), [(4096, 4096 + 5)]);
        assert_eq!(runs(4096 + 5, &[7]), [(0, 4096)]);
        assert_eq!(runs(1, &[0]), [(0, 1)]);
        assert_eq!(runs(0, &[]), []);
    }
}
