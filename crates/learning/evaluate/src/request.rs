//! The input of an evaluation, and the ways in which it can fail.
use std::{io, path::PathBuf, time::Duration};

use dwcp_inference::model::{ModelError, ModelFile};

use crate::report::Skipped;

/// The model to score, and the data to score it on.
#[derive(Debug, Clone)]
pub struct Request {
    /// A directory, an archive or a single file.
    pub data: PathBuf,
    /// The model.
    pub model: ModelFile,
    /// The seed for sampling, scenarios and the bootstrap.
    pub seed: u64,
    /// For the predictor: the length of a bin. With `None`, it is chosen from each trace's sampling interval.
    pub bin: Option<Duration>,
    /// For the predictor: the horizon of a forecast. With `None`, it is chosen from the length of the bin.
    pub horizon: Option<Duration>,
    /// For compression: time the codecs on this host, so that the report is no longer reproducible.
    pub measure_speeds: bool,
}

/// The reason why an evaluation has no result.
#[derive(Debug, thiserror::Error)]
pub enum EvalError {
    /// The data path cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The path in the request.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The data exceeds a documented limit.
    #[error("the data has more than {0}; choose a smaller directory")]
    TooMuchData(&'static str),
    /// No file was usable.
    #[error("found no usable data; expected {expected}")]
    NoData {
        /// A description of the data that the component needs.
        expected: &'static str,
        /// The files that were found, and why each was not used.
        skipped: Vec<Skipped>,
    },
    /// An option is out of range.
    #[error("{0}")]
    Setting(String),
    /// The model cannot be used.
    #[error(transparent)]
    Model(#[from] ModelError),
}
