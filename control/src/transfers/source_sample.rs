//! Asks the dataplane to walk and sample the sources of a send. Only the dataplane sees the paths as the job does.
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{SamplePaths, SampledPaths};
use dwcp_compression::SizeSample;
use dwcp_config::{Algorithm, Config};
use dwcp_sys::roots::PathClient;
use tokio::sync::oneshot;

use crate::jobs::{JobRequest, SampledSource, join_filters, join_paths};

/// Returns `None` if a source cannot be read, the walk takes too long, or no dataplane answers.
pub(crate) async fn sample(runtime: &Path, config: &Config, request: &JobRequest) -> Option<SampledSource> {
    let compression = &config.compression;
    let compresses = compression.enabled && compression.algorithm != Algorithm::None;
    let uses_zstd = matches!(compression.algorithm, Algorithm::Zstd | Algorithm::ZstdMax);
    let walk_time = if request.deadline.is_some() { WALK_TIME_WITH_DEADLINE } else { WALK_TIME };
    let runtime = runtime.to_owned();
    let request = request.clone();
    let ask = move || -> io::Result<SampledSource> {
        let response = PathClient::connect(&runtime, walk_time + READING_TIMEOUT)?.sample(SamplePaths {
            walk_ms_max: walk_time.as_millis() as u32,
            compresses,
            uses_zstd,
            opens_files: request.deadline.is_some(),
            options: request.options.tree,
            filters: &join_filters(&request.options.filters),
            paths: &join_paths(&request.sources),
        })?;
        let SampledPaths { bytes, data_bytes, entries, unreadable, thousandths } =
            SampledPaths::decode(&response).map_err(io::Error::other)?;
        let thousandths =
            thousandths.as_chunks::<2>().0.iter().map(|pair| u16::from_le_bytes(*pair)).collect();
        Ok(SampledSource { bytes, data_bytes, entries, unreadable, sample: SizeSample { thousandths } })
    };
    let (done, result) = oneshot::channel();
    // The runtime waits for its own threads when control stops, so a hung mount must not block one of them.
    thread::Builder::new().name("sample".to_owned()).spawn(move || drop(done.send(ask()))).ok()?;
    let report = |error: &io::Error| tracing::debug!(component = "jobs", %error, "a source was not sampled");
    result.await.ok()?.inspect_err(report).ok()
}

const WALK_TIME: Duration = Duration::from_secs(5);
const WALK_TIME_WITH_DEADLINE: Duration = Duration::from_secs(20);
const READING_TIMEOUT: Duration = Duration::from_secs(8);
