//! The far host's end of one connection.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::state::{self, GuestDirectory};
use super::{Directory, Host, Needs, Sockets, fitness, start_hook};
use crate::Problem;
use crate::decide::{Action, View};

/// A request to the far host. It travels as JSON, so a change needs a new [`PROTOCOL`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The first request, which locks the guest until the connection ends.
    Open {
        /// The guest's name.
        guest: String,
        /// The near host's name.
        near_host: String,
        /// The sockets of this connection.
        sockets: Sockets,
        /// How long to wait for the lock.
        patience_ms: u64,
    },
    /// Performs the actions.
    Act(Vec<Action>),
    /// Checks that the host can take the guest.
    Check(Box<Needs>),
    /// Repeats the checks of the files.
    Recheck(Box<Needs>),
    /// Reads the record of the guest with this name, without a lock.
    Record(String),
}

/// The far host's view after a request.
pub type Response = Result<View, Problem>;

/// Serves the requests of one connection.
#[derive(Default)]
pub struct Server {
    /// The directory of the sockets is removed before the lock is released.
    open: Option<(Directory, Host, Claim)>,
}

/// A connection's note that it wants the guest. A near host has one connection for a guest at a time, so its new note means
/// that it has given the earlier connection up. That one would hold the lock until it noticed the outage.
struct Claim {
    path: PathBuf,
    near_host: String,
    number: u64,
}

impl Server {
    /// Performs one request.
    ///
    /// # Errors
    /// The request was refused or has failed.
    pub fn handle(&mut self, request: Request) -> Response {
        match (request, &self.open) {
            (Request::Open { guest, near_host, sockets, patience_ms }, None) => {
                // The near host has created this directory under a random name.
                if sockets.exist() {
                    return Err(Problem::refusal("the destination is this host", "name another host"));
                }
                let claim = Claim::new(&guest, near_host)?;
                let host = Host::open(&guest, Duration::from_millis(patience_ms), || {})?;
                let directory = sockets.serve(&host)?;
                self.open.insert((directory, host, claim)).1.act(&[])
            }
            (Request::Act(actions), Some((_, host, _))) => host.act(&actions),
            (Request::Check(needs), Some((_, host, _))) => {
                let view = host.act(&[])?;
                fitness::check(host, &view, &needs).map(|()| view)
            }
            (Request::Recheck(needs), Some((_, host, _))) => {
                let view = host.act(&[])?;
                fitness::recheck(host, &view, &needs).map(|()| view)
            }
            (Request::Record(guest), None) => start_hook::record_only(&guest),
            _ => Err(Problem::failure("the requests have arrived in an unexpected order")),
        }
    }

    /// Whether the near host has connected again, so that this connection must end.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.open.as_ref().is_some_and(|(_, _, own)| {
            let latest = fs::read(&own.path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            latest.is_some_and(|(host, number): (String, u64)| host == own.near_host && number != own.number)
        })
    }
}

impl Claim {
    fn new(guest: &str, near_host: String) -> Result<Self, Problem> {
        state::require_root()?;
        // This refuses a name that would lead out of the directory.
        GuestDirectory::of(guest)?;
        let path = Path::new(state::runtime_directory()?).join(format!("{guest}.claim"));
        let number = super::random();
        fs::write(&path, serde_json::json!([near_host, number]).to_string())
            .map_err(Problem::at("write", &path))?;
        Ok(Self { path, near_host, number })
    }
}

/// The version of the requests.
pub const PROTOCOL: u32 = 2;
