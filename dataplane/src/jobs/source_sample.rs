//! Walks and samples the sources of a send for control, which estimates its size on the wire from the result.
use std::io;
use std::time::{Duration, Instant};

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::ipc::{SamplePaths, SampledPaths, strings};
use dwcp_compression::Choice;
use dwcp_fstree::{Base, OwnFiles, Source};
use dwcp_order_storage::{Tree, estimate_all};

/// Returns an encoded [`SampledPaths`]. The sample may become a quote for any caller, so it omits the node's own files.
pub(super) fn sample(request: &SamplePaths<'_>, own_files: &OwnFiles) -> io::Result<Vec<u8>> {
    let tree = |path: &[u8]| Tree {
        source: Source { base: Base::Restricted(own_files.clone()), path: path.to_vec() },
        options: request.options,
        filters: request.filters.to_vec(),
    };
    let trees: Result<Vec<Tree>, _> = strings(request.paths).map(|path| path.map(tree)).collect();
    let codec = if request.uses_zstd { Choice::ZSTD_3 } else { Choice::LZ4 };
    let end = Instant::now() + Duration::from_millis(request.walk_ms_max.into());
    let trees = trees.map_err(io::Error::other)?;
    let codec = request.compresses.then_some(codec);
    let found = estimate_all(&trees, codec, request.opens_files, || Instant::now() > end)
        .map_err(io::Error::other)?;
    let thousandths: Vec<u8> =
        found.sample.thousandths.iter().flat_map(|ratio| ratio.to_le_bytes()).collect();
    let sampled = SampledPaths {
        bytes: found.bytes,
        data_bytes: found.data_bytes,
        entries: found.entries,
        unreadable: found.unreadable,
        thousandths: &thousandths,
    };
    let mut response = vec![0; SHORT_BYTES_MAX];
    let length = sampled.encode(&mut response).map_err(io::Error::other)?;
    response.truncate(length);
    Ok(response)
}
