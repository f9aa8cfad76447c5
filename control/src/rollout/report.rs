//! Describes a rollout for the API, and writes the report and the webhook's message at its end. Other members wrote
//! much of the text, so it is sanitised and escaped.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dwcp_api::{RolloutEvent, RolloutGroup, RolloutReport, Timestamp};
use dwcp_orchestration::rollout::{Rollout, Tally, Verdict};
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use serde_json::{Value, json};

use super::Progress;
use crate::util::clean;

pub(crate) fn describe(rollout: &Rollout, progress: &Progress) -> dwcp_api::Rollout {
    let (profile, comparison) = (&rollout.plan.profile, &progress.comparison);
    let (verdict, reason) = match comparison.verdict(profile) {
        Verdict::Success => ("success", None),
        Verdict::Inconclusive(reason) => ("inconclusive", Some(reason)),
        Verdict::Breach(reason) => ("breach", Some(reason)),
    };
    let group = |tally: &Tally| RolloutGroup {
        transfers: tally.errors.all,
        failed: tally.errors.bad,
        timed: tally.slow.all,
        slow: tally.slow.bad,
    };
    let timeline = rollout.timeline.iter().map(|event| RolloutEvent {
        at: Timestamp::from_unix_ms(event.at_ms),
        member: clean(event.member.as_bytes()),
        text: clean(event.text.as_bytes()),
    });
    let canaries = if rollout.is_of_nodes() { rollout.canaries() } else { Default::default() }.into_iter();
    dwcp_api::Rollout {
        id: rollout.plan.id,
        scope: if rollout.is_of_nodes() { "nodes" } else { "transfers" }.into(),
        changes: rollout.plan.changes.clone(),
        profile: profile.name.clone(),
        state: rollout.phase.name().into(),
        steps: profile.steps.iter().map(|step| step.percent).collect(),
        percent: rollout.percent(),
        soak_s: profile.steps[rollout.step].soak_s,
        soaked_s: progress.soaked_s,
        canary_members: canaries.map(str::to_owned).collect(),
        verdict: verdict.into(),
        reason,
        canary: group(&comparison.canary),
        control: group(&comparison.control),
        goodput_ratio: comparison.goodput_ratio(),
        timeline: timeline.collect(),
    }
}

pub(crate) fn build(
    node: &str,
    rollout: dwcp_api::Rollout,
    values: BTreeMap<String, String>,
    log: Vec<RolloutEvent>,
) -> RolloutReport {
    let report = RolloutReport {
        schema: RolloutReport::SCHEMA,
        node: node.into(),
        rollout,
        values,
        log,
        markdown: String::new(),
    };
    RolloutReport { markdown: markdown(&report), ..report }
}

fn trigger(report: &RolloutReport) -> &str {
    report.rollout.timeline.last().map_or("", |event| &event.text)
}

fn markdown(report: &RolloutReport) -> String {
    let rollout = &report.rollout;
    let mut lines = vec![
        format!("# Rollout {}: {}\n", rollout.id, rollout.state.replace('_', " ")),
        format!("- Trigger: {}", escaped(trigger(report))),
        format!("- Scope: {}", rollout.scope),
        format!("- Written by: {}", escaped(&report.node)),
    ];
    if !rollout.canary_members.is_empty() {
        lines.push(format!("- Canary: {}", escaped(&rollout.canary_members.join(", "))));
    }
    lines.push("\n## Configuration\n\n| Key | In the rollout | On this node now |\n|---|---|---|".into());
    for (key, value) in &report.values {
        let tried = rollout.changes.get(key).cloned().unwrap_or_else(|| rollout.percent.to_string());
        lines.push(format!("| {} | {} | {} |", escaped(key), escaped(&tried), escaped(value)));
    }
    lines.push(
        "\n## Last comparison\n\n| Group | Transfers | Failed | Timed | Slow |\n|---|---|---|---|---|".into(),
    );
    for (name, group) in [("Canary", rollout.canary), ("Control", rollout.control)] {
        lines.push(format!(
            "| {name} | {} | {} | {} | {} |",
            group.transfers, group.failed, group.timed, group.slow
        ));
    }
    if let Some(ratio) = rollout.goodput_ratio {
        lines.push(format!("\nThe canary's goodput was {:.0} % of the control group's.", ratio * 100.0));
    }
    for (title, events) in [("Timeline", &rollout.timeline), ("Log", &report.log)] {
        lines.push(format!("\n## {title}\n"));
        let line = |event: &RolloutEvent| {
            format!("- {} {}: {}", event.at, escaped(&event.member), escaped(&event.text))
        };
        lines.extend(events.iter().map(line));
    }
    lines.join("\n") + "\n"
}

/// Keeps text from becoming a link, HTML, emphasis or another table cell.
fn escaped(text: &str) -> String {
    let escape =
        |character| "\\`*_[]<>|&!~".contains(character).then_some('\\').into_iter().chain([character]);
    crate::util::printable(text).flat_map(escape).collect()
}

/// The webhook's message. Slack and compatible services show `text`, in which they reserve three characters.
pub(crate) fn message(report: &RolloutReport) -> Value {
    let text = format!("DWCP rollout {} was {}", report.rollout.id, trigger(report));
    let started_ms = report.rollout.timeline.first().map_or(0, |event| event.at.unix_ms());
    json!({
        "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
        "dedup_key": format!("dwcp-rollout-{}-{started_ms}", report.rollout.id),
        "report": report,
    })
}

fn path(state_dir: &Path, id: u64, extension: &str) -> PathBuf {
    state_dir.join(format!("rollouts/{id}.{extension}"))
}

/// Writes both forms of a report, and returns the path of the Markdown one.
pub(crate) fn write(state_dir: &Path, report: &RolloutReport) -> std::io::Result<PathBuf> {
    let [json, markdown] = ["json", "md"].map(|extension| path(state_dir, report.rollout.id, extension));
    std::fs::create_dir_all(json.parent().unwrap_or(state_dir))?;
    replace(&json, &serde_json::to_vec_pretty(report)?, PRIVATE, Durability::Synced)?;
    replace(&markdown, report.markdown.as_bytes(), PRIVATE, Durability::Synced)?;
    Ok(markdown)
}

pub(crate) fn read(state_dir: &Path, id: u64) -> Option<RolloutReport> {
    serde_json::from_slice(&std::fs::read(path(state_dir, id, "json")).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use dwcp_orchestration::rollout::{Profile, RolloutPlan};

    use super::*;

    #[test]
    fn text_from_users_and_members_stays_text() {
        let hostile = "<b>|[a](b)\n# c\x1b";
        let changes = BTreeMap::from([("version".to_owned(), hostile.to_owned())]);
        let profile = Profile::named("v3").unwrap();
        let plan =
            RolloutPlan { id: 1, profile, changes: changes.clone(), members: vec![], started_ms: u64::MAX };
        let mut rollout = Rollout::start(plan, hostile);
        rollout.timeline[0].text = "<!channel>".into();
        let report = build(hostile, describe(&rollout, &Progress::default()), changes, Vec::new());
        assert_eq!(report.markdown.matches(r"\<b\>\|\[a\](b) # c").count(), 4, "{}", report.markdown);
        assert!(!report.markdown.contains('\x1b'));
        assert_eq!(message(&report)["text"], "DWCP rollout 1 was &lt;!channel&gt;");
    }
}
