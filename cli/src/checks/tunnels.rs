//! Checks that the tunnels listen, and that `tunnels.allow` names nodes that exist.
use dwcp_api::TunnelState;
use dwcp_api::client::Client;
use dwcp_config::{MemberSelector, TunnelAllow};
use serde_json::Value;

use super::Check;
use crate::output::plain;

/// One warning for each tunnel that does not listen.
pub(super) async fn not_listening(client: &Client) -> Vec<Check> {
    let tunnels = client.tunnels().await.map(|list| list.tunnels).unwrap_or_default();
    let failed = tunnels.into_iter().filter(|tunnel| tunnel.state != TunnelState::Listening);
    let warning = |(listen, why): (String, String)| {
        let next = "see dwcp tunnel list; the node retries automatically";
        Check::warn(format!("tunnel.{}", plain(&listen)), format!("does not listen: {}", plain(&why)), next)
    };
    failed.filter_map(|tunnel| Some((tunnel.listen, tunnel.last_error?))).map(warning).collect()
}

/// A warning if `tunnels.allow` contains names other than `known`. The node accepts them, because a member may join later.
pub(super) fn unknown_names(config: &Value, known: &[&str]) -> Option<Check> {
    let entries = config["tunnels.allow"].as_array()?.iter();
    let rules = entries.filter_map(|entry| entry.as_str()?.parse::<TunnelAllow>().ok());
    let names = rules.flat_map(|rule| match rule.members() {
        Ok(MemberSelector::Names(names)) => names,
        _ => Vec::new(),
    });
    let unknown: Vec<String> = names.filter(|name| !known.contains(&name.as_str())).collect();
    let evidence = format!("no peer or member is called {}", plain(&unknown.join(" or ")));
    let next = "correct tunnels.allow; dwcp peers shows the names";
    (!unknown.is_empty()).then(|| Check::warn("tunnels.allow", evidence, next))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_names_that_no_node_has_are_reported() {
        let check = |rules: Value| unknown_names(&json!({ "tunnels.allow": rules }), &["hub"]);
        assert!(check(json!(["hub:db:22", "*:db:22", "all:db:22", "role=support:*:22"])).is_none());
        let warning = check(json!(["hub:db:22", "hbu:db:22"])).expect("a warning");
        assert_eq!(warning.evidence, "no peer or member is called hbu");
    }
}
