//! The result of loading: a configuration, its warnings and the origin of each value.
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use crate::diagnostic::Diagnostic;
use crate::model::Config;
use crate::yaml::Position;

/// A configuration and where it came from.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The files that were read, base first. Empty if only defaults and the environment apply.
    pub files: Vec<PathBuf>,
    /// Problems that do not prevent loading.
    pub warnings: Vec<Diagnostic>,
    /// The source of each key that was set explicitly.
    pub origins: BTreeMap<String, Origin>,
    /// Whether every key has its canonical name; [`crate::migrate()`] rewrites the others.
    pub is_canonical: bool,
}

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The file, or `environment`.
    pub file: String,
    /// The position in the file.
    pub at: Option<Position>,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        self.at.map_or(Ok(()), |at| write!(f, ":{}", at.line))
    }
}
