//! The requests that an operator can send to the hub.
use std::rc::Rc;

use dwcp_api::{
    OrderAction, OrderChange, ReleaseAction, ReleaseChange, ReleaseCommand, ReleaseEffect, ReleaseOptions,
    ReleaseRequest, RepairAction, RepairRequest, RollbackRequest,
};
use dwcp_member::fleet::commands;
use dwcp_member::fleet::orders::OrderError;
use dwcp_member::fleet::{Fleet, releases};

use crate::fleet::Build;

/// The destination of all releases.
pub const PATH: &str = "till/live";

/// One request.
#[derive(Debug, Clone)]
pub enum Command {
    /// Releases a build to a selector. Its default name is `v` and its number.
    Create(Build, String, ReleaseOptions),
    /// `promote`, `abort`, `hold`, `unhold` or `remove`.
    Change(ReleaseChange),
    /// `rollback`.
    RollBack(RollbackRequest),
    /// `repair` or `rerun-hook`.
    Repair(RepairRequest),
    /// Cancels or resumes an order.
    Order(u64, OrderAction),
}

impl Command {
    /// Parses a command line as the messages suggest it, such as `dwcp releases abort till/live v2 --to all`.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words: Vec<&str> = line.split(' ').collect();
        let mut take_option = |name| {
            let at = words.iter().position(|word| *word == name)?;
            words.drain(at..at + 2).next_back().map(str::to_owned)
        };
        let selector = take_option("--to");
        let sites = take_option("--sites");
        let release = words.get(4).map(|word| (*word).to_owned());
        let action = match words[..] {
            ["dwcp", "orders", "resume", id] => {
                return Some(Self::Order(id.parse().ok()?, OrderAction::Resume));
            }
            ["dwcp", "orders", "cancel", id] => {
                return Some(Self::Order(id.parse().ok()?, OrderAction::Cancel));
            }
            ["dwcp", "releases", verb @ ("repair" | "rerun-hook"), path] => {
                let mut request = RepairRequest::default();
                request.path = path.to_owned();
                request.sites = sites;
                request.action = if verb == "repair" { RepairAction::Repair } else { RepairAction::Hook };
                return Some(Self::Repair(request));
            }
            ["dwcp", "releases", "rollback", path, ..] => {
                let mut request = RollbackRequest::default();
                request.path = path.to_owned();
                request.selector = selector;
                request.release = release;
                return Some(Self::RollBack(request));
            }
            ["dwcp", "releases", verb, _, ..] => serde_json::from_value::<ReleaseAction>(verb.into()).ok()?,
            _ => return None,
        };
        let mut request = ReleaseChange::new(words[3], action);
        request.selector = selector;
        request.sites = sites;
        request.release = release;
        Some(Self::Change(request))
    }

    /// The effect that it would have. Only a change, a rollback and a repair have a preview.
    pub async fn preview(self, fleet: &Rc<Fleet>) -> Result<ReleaseEffect, OrderError> {
        let command = match self {
            Self::Change(request) => ReleaseCommand::Change(request),
            Self::RollBack(request) => ReleaseCommand::Rollback(request),
            Self::Repair(request) => ReleaseCommand::Repair(request),
            Self::Create(..) | Self::Order(..) => panic!("{self:?} has no preview"),
        };
        releases::preview(fleet, &command, &operator()).await
    }

    /// The same request, on condition that it still has this effect.
    #[must_use]
    pub fn confirmed(mut self, effect: &ReleaseEffect) -> Self {
        let token = Some(effect.token.clone());
        match &mut self {
            Self::Change(request) => request.if_effect = token,
            Self::RollBack(request) => request.if_effect = token,
            Self::Repair(request) => request.if_effect = token,
            Self::Create(..) | Self::Order(..) => panic!("{self:?} has no preview"),
        }
        self
    }

    /// Sends it through the functions that control's routes call. The result is its summary or its order's ID.
    pub async fn send(self, fleet: &Rc<Fleet>) -> Result<String, OrderError> {
        let operator = operator();
        match self {
            Self::Create(build, to, mut release) => {
                release.name.get_or_insert(format!("v{build}"));
                let request = serde_json::json!({
                    "source": "n0", "path": format!("builds/{build}/"), "to": to, "into": PATH, "release": release,
                });
                let request: ReleaseRequest = serde_json::from_value(request).expect("the request is valid");
                Ok(commands::create_release(fleet, &request, None, &operator.name).await?.id.to_string())
            }
            Self::Change(request) => Ok(releases::change(fleet, &request, &operator).await?.effect.summary),
            Self::RollBack(request) => Ok(releases::roll_back(fleet, &request, &operator).await?.to_string()),
            Self::Repair(request) => {
                Ok(format!("{} sites", releases::repair(fleet, &request, &operator).await?.len()))
            }
            Self::Order(id, action) => {
                let change = OrderChange { action: Some(action), ..OrderChange::default() };
                Ok(commands::change_terms(fleet, id, &change, None).await?.to_string())
            }
        }
    }
}

fn operator() -> releases::Operator {
    releases::Operator { name: "operator".to_owned(), owner_key: None }
}
