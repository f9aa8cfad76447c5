//! The Grafana dashboards in both forms: raw for provisioning, and wrapped for `POST /api/dashboards/db`.
use std::fs;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::shell;

/// The files in `configs/grafana`.
pub(crate) const NAMES: [&str; 4] =
    ["dwcp-node.json", "dwcp-staging-dashboard.json", "dwcp-v3-deployment.json", "dwcp-v3-overview.json"];

/// How a dashboard is written.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    /// The dashboard itself.
    Raw,
    /// The body of an import request.
    Wrapped,
}

impl Form {
    pub(crate) const ALL: [Self; 2] = [Self::Raw, Self::Wrapped];

    /// The directory of this form, relative to the installed data or the tarball.
    pub(crate) fn directory(self) -> &'static str {
        match self {
            Self::Raw => "dashboards/raw",
            Self::Wrapped => "dashboards",
        }
    }
}

/// Returns a dashboard in `form`. Its source file may have either form.
///
/// # Errors
/// The file is unreadable or not JSON.
pub(crate) fn render(name: &str, form: Form) -> Result<String> {
    let path = shell::root().join("configs/grafana").join(name);
    let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
    let source: Value = serde_json::from_slice(&bytes).with_context(|| path.display().to_string())?;
    let dashboard = source.get("dashboard").unwrap_or(&source);
    Ok(match form {
        Form::Raw => format!("{dashboard:#}\n"),
        Form::Wrapped => format!("{:#}\n", json!({"dashboard": dashboard, "overwrite": true})),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_dashboard_has_both_forms_and_its_own_uid() {
        assert_eq!(fs::read_dir(shell::root().join("configs/grafana")).unwrap().count(), NAMES.len());
        let mut uids = BTreeSet::new();
        for name in NAMES {
            let [raw, wrapped] =
                Form::ALL.map(|form| serde_json::from_str::<Value>(&render(name, form).unwrap()).unwrap());
            assert_eq!(wrapped["dashboard"], raw, "{name}");
            assert!(raw["panels"].is_array() && uids.insert(raw["uid"].to_string()), "{name}");
        }
    }

    /// Without mappings, Grafana colours the lowest value green and the highest red, whatever they mean.
    #[test]
    fn every_state_timeline_chooses_its_colours() {
        for name in NAMES {
            let dashboard: Value = serde_json::from_str(&render(name, Form::Raw).unwrap()).unwrap();
            let panels = dashboard["panels"].as_array().unwrap();
            for panel in panels.iter().filter(|panel| panel["type"] == "state-timeline") {
                let states = &panel["fieldConfig"]["defaults"]["mappings"][0]["options"];
                assert!(states["1"]["color"].is_string(), "{name}: {}", panel["title"]);
                if panel["title"] == "Health Check Status" {
                    assert_eq!([&states["0"]["color"], &states["1"]["color"]], ["red", "green"]);
                }
            }
        }
    }
}
