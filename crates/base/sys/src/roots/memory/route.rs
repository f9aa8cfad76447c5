//! The route by which a command has reached a remote directory. `HOST:data/` is in a home directory over ssh, but is an
//! export once the host is a peer.
use super::Refused;
use super::confirmation::Change;
use super::records::{Memory, digest, fact};
use crate::roots::MountTable;

/// A remote directory as a command names it, and the route that the command is about to take.
#[derive(Debug, Clone)]
pub struct RouteUse {
    /// The host's name.
    pub host: String,
    /// The first component of the path. Later ones may contain a date.
    pub directory: Vec<u8>,
    /// The value of `--route` that selects the route.
    pub route: &'static str,
}

impl Memory {
    /// Compares a route with that of the earlier runs.
    ///
    /// # Errors
    /// It differs, or the memory cannot be read.
    pub fn check_route(&self, used: &RouteUse) -> Result<(), Refused> {
        let Some(before) = self.route_before(used)?.filter(|before| before != used.route) else {
            return Ok(());
        };
        let place = format!("{}:{}", used.host, String::from_utf8_lossy(&used.directory));
        let summary = format!(
            "{} was reached by the route `{before}`, but would now be reached by `{}`, which leads to another \
             directory (--route={before} keeps the earlier one)",
            place.escape_debug(),
            used.route
        );
        let acceptance = (used.file(), fact([used.route.as_bytes()]));
        Err(Refused::Changed(self.refusal(&[Change { detail: summary.clone(), summary, acceptance }])))
    }

    /// Records a route that has worked.
    ///
    /// # Errors
    /// The system's error.
    pub fn record_route(&self, used: &RouteUse) -> std::io::Result<()> {
        match self.route_before(used)? {
            Some(_) => {
                self.withdraw_refusals(&MountTable::default(), |file, _| file == used.file().as_bytes());
                self.renew(&used.file())
            }
            None => self.append(&used.file(), &[fact([used.route.as_bytes()])]).map(drop),
        }
    }

    fn route_before(&self, used: &RouteUse) -> std::io::Result<Option<String>> {
        Ok(self.read(&used.file())?.last().map(|fact| String::from_utf8_lossy(&fact[0]).into_owned()))
    }
}

impl RouteUse {
    fn file(&self) -> String {
        format!("routes/{}", digest(&[self.host.as_bytes(), &self.directory]))
    }
}
