//! Stores the predictor's state below `prediction/` in the state directory, with one JSON file for each link. The state
//! can be measured again, so a file that cannot be used is reported and ignored.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use dwcp_sys::fs::{Durability, PRIVATE};

use super::link::{ForecastLink, LinkHistory};

/// The directory of the files.
pub(super) struct Files(PathBuf);

impl Files {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self(state_dir.join("prediction"))
    }

    pub(super) fn read_links(&self) -> BTreeMap<ForecastLink, LinkHistory> {
        let read = |entry: fs::DirEntry| {
            let link = ForecastLink::parse(entry.file_name().to_str()?.strip_suffix(".json")?)?;
            Some((link, read(&entry.path())?))
        };
        fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(read).collect()
    }

    /// Replaces a link's file, or removes it if the link has no history.
    pub(super) fn write_link(&self, link: &ForecastLink, history: Option<&LinkHistory>) -> io::Result<()> {
        let name = format!("{link}.json");
        match history {
            Some(history) => self.write(&name, history),
            None => match fs::remove_file(self.0.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            },
        }
    }

    fn write(&self, name: &str, value: &LinkHistory) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        dwcp_sys::fs::replace(&self.0.join(name), &serde_json::to_vec(value)?, PRIVATE, Durability::Synced)
    }
}

fn read(path: &Path) -> Option<LinkHistory> {
    let parse = |file: File| Ok(serde_json::from_reader(BufReader::new(file.take(FILE_BYTES_MAX)))?);
    match File::open(path).and_then(parse) {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            let file = path.display().to_string();
            tracing::warn!(component = "prediction", file, %error, "cannot use the stored measurements; measuring again");
            None
        }
    }
}

/// The largest state of a link is about 1.2 MiB.
const FILE_BYTES_MAX: u64 = 4 << 20;
