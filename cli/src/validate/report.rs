//! Renders a result for the terminal, as Markdown and as JUnit XML, and writes the report files.
use std::io::Write as _;
use std::path::{Path, PathBuf};

use dwcp_api::{DeploymentEnvironment, ValidationCheck, ValidationStatus};

use super::decision::{CategoryResult, CheckResult, NodeResult, Report, Tally, Verdict};
use crate::checks::{self, Check, shown};
use crate::exit::CliError;
use crate::output::Colour;
use crate::table::{Align, Table};

/// The output on the terminal. For several nodes it omits the checks that passed.
pub(super) fn text(report: &Report, saved: Option<&Path>, colour: Colour) -> String {
    let mut text = String::new();
    for node in &report.nodes {
        let tally = Tally::of(node.checks.iter());
        text += &format!("Node {}: {} of {} checks passed\n", describe(node), tally.passed, tally.total);
        let is_shown =
            |check: &&CheckResult| report.nodes.len() == 1 || check.result.status != ValidationStatus::Pass;
        let checks: Vec<&CheckResult> = node.checks.iter().filter(is_shown).collect();
        // A node that could not be validated has the same reason for every check.
        if tally.skipped == tally.total
            && checks.iter().all(|c| c.result.evidence == checks[0].result.evidence)
        {
            text += &text_line("--", "All checks", &checks[0].result, colour);
        } else {
            text.extend(
                checks.iter().map(|check| text_line(&check.result.id, check.title, &check.result, colour)),
            );
        }
        text.push('\n');
    }
    let mut table = Table::new(&[
        ("CATEGORY", Align::Left),
        ("WEIGHT", Align::Left),
        ("PASSED", Align::Right),
        ("THRESHOLD", Align::Right),
        ("BLOCKING", Align::Left),
        ("RESULT", Align::Left),
    ]);
    report.categories.iter().for_each(|category| table.row(matrix_row(category)));
    text += &format!("{}\n", table.render());
    text.extend(saved.map(|directory| format!("Reports: {}\n", shown(directory))));
    text + &format!("{}\n{}\n", totals(report.totals), conclusion(report))
}

fn text_line(id: &str, title: &str, result: &ValidationCheck, colour: Colour) -> String {
    let verdict = match result.status {
        ValidationStatus::Pass => checks::Verdict::Ok,
        ValidationStatus::Fail => checks::Verdict::Fail,
        ValidationStatus::Skip => checks::Verdict::Skipped,
    };
    let check = Check::new(format!("{id}  {title}"), verdict, result.evidence.clone());
    Check { next: result.fix.clone(), ..check }.render(word(result.status), 30, colour)
}

pub(super) fn markdown(report: &Report) -> String {
    let decision = match report.verdict {
        Verdict::Go => "✅ GO FOR PRODUCTION",
        Verdict::GoWithWaiver if report.approval.is_some() => "⚠️ GO-WITH-WAIVER (approved)",
        Verdict::GoWithWaiver => "⚠️ GO-WITH-WAIVER (not approved)",
        Verdict::NoGo => "❌ NO-GO",
    };
    let (started_at, seconds, totals) = (report.started_at, report.duration_seconds, totals(report.totals));
    let mut text = format!(
        "# DWCP validation report\n\nThe validation started at {started_at} and took {seconds:.1} s.\n\n\
         {totals}\n\nGO/NO-GO: {decision}\n\n"
    );
    text.extend(
        report.approval.iter().map(|approval| format!("Approved by {}\n\n", escape_markdown(approval))),
    );
    text += "## Decision matrix\n\n| Category | Weight | Passed | Threshold | Blocking | Result |\n";
    text += "|---|---|---|---|---|---|\n";
    text.extend(
        report.categories.iter().map(|category| format!("| {} |\n", matrix_row(category).join(" | "))),
    );
    for node in &report.nodes {
        text += &format!("\n## Node {}\n\n", escape_markdown(&describe(node)));
        text += "| ID | Check | Result | Evidence | Fix |\n|---|---|---|---|---|\n";
        for CheckResult { title, result, .. } in &node.checks {
            let [evidence, fix] =
                [&result.evidence, result.fix.as_deref().unwrap_or("")].map(escape_markdown);
            text += &format!("| {} | {title} | {} | {evidence} | {fix} |\n", result.id, word(result.status));
        }
    }
    text
}

/// Escapes the characters that start inline markup, HTML, an entity, a table cell, a formula or an autolink in
/// GitHub Flavored Markdown. The text has no line breaks and never starts a line, so it cannot start a block.
fn escape_markdown(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if "\\`*_[]<>|&#~$@".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped.replace("://", "\\://").replace("www.", "www\\.")
}

/// One suite for each node and category. A skip in a blocking category is a failure, because CI servers treat a
/// skipped test as harmless.
pub(super) fn junit(report: &Report) -> String {
    let mut text = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_owned();
    text += &format!("<testsuites name=\"dwcp validate\" time=\"{:.3}\">\n", report.duration_seconds);
    for node in &report.nodes {
        text.extend(report.categories.iter().map(|category| junit_suite(node, category)));
    }
    text + "</testsuites>\n"
}

fn junit_suite(node: &NodeResult, category: &CategoryResult) -> String {
    let checks = || node.checks.iter().filter(|check| check.category == category.name);
    let Tally { total, failed, skipped, .. } = Tally::of(checks());
    let (failures, skipped) = if category.blocking { (failed + skipped, 0) } else { (failed, skipped) };
    let name = escape_xml(&format!("{}.{}", node.node, category.name));
    let mut text = format!(
        "  <testsuite name=\"{name}\" tests=\"{total}\" failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\">\n"
    );
    for CheckResult { title, result, .. } in checks() {
        let [evidence, fix] = [&result.evidence, result.fix.as_deref().unwrap_or("")].map(escape_xml);
        let body = match result.status {
            ValidationStatus::Pass => format!("<system-out>{evidence}</system-out>"),
            ValidationStatus::Skip if !category.blocking => {
                format!("<skipped message=\"{evidence}\">{fix}</skipped>")
            }
            status => format!("<failure type=\"{}\" message=\"{evidence}\">{fix}</failure>", word(status)),
        };
        text +=
            &format!("    <testcase classname=\"{name}\" name=\"{} {title}\">{body}</testcase>\n", result.id);
    }
    text + "  </testsuite>\n"
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Writes the three reports, and returns their directory.
pub(super) fn save(report: &Report, directory: Option<&Path>) -> Result<PathBuf, CliError> {
    let directory = directory.map_or_else(|| default_directory(report), Path::to_owned);
    let write = || -> std::io::Result<()> {
        std::fs::create_dir_all(&directory)?;
        let json = serde_json::to_string_pretty(report)? + "\n";
        for (extension, text) in [("md", markdown(report)), ("json", json), ("xml", junit(report))] {
            let path = directory.join("validation-report").with_extension(extension);
            dwcp_sys::fs::create_private(&path)?.write_all(text.as_bytes())?;
        }
        Ok(())
    };
    write().map_err(|error| {
        CliError::general(format!("cannot write the reports to {}: {error}", shown(&directory)))
            .with_hint("choose another directory with --output, or pass --no-report")
    })?;
    Ok(directory)
}

fn default_directory(report: &Report) -> PathBuf {
    let environment = report.nodes.iter().find_map(|node| node.environment);
    let digits: String = report.started_at.to_string().chars().filter(char::is_ascii_digit).collect();
    let (date, time) = digits.split_at(8);
    let environment = environment.map_or("node", DeploymentEnvironment::name);
    format!("test-results/{environment}-validation-{date}-{time:.6}").into()
}

fn describe(node: &NodeResult) -> String {
    match (node.environment, &node.version) {
        (Some(environment), Some(version)) => format!("{} ({}, {version})", node.node, environment.name()),
        _ => node.node.clone(),
    }
}

fn matrix_row(category: &CategoryResult) -> [String; 6] {
    let Tally { total, passed, .. } = category.tally;
    let result = match category.verdict {
        Verdict::Go if category.tally.passed_percent() < category.threshold_percent => "below threshold",
        Verdict::Go => "GO",
        Verdict::GoWithWaiver => "GO-WITH-WAIVER",
        Verdict::NoGo => "NO-GO",
    };
    [
        category.name.to_owned(),
        category.weight.to_owned(),
        format!("{passed}/{total}"),
        format!("{}%", category.threshold_percent),
        if category.blocking { "yes" } else { "no" }.to_owned(),
        result.to_owned(),
    ]
}

fn totals(tally: Tally) -> String {
    let Tally { total, passed, failed, skipped } = tally;
    let share = |count: usize| format!("{count} ({}%)", (count * 100).div_ceil(total.max(1)));
    let skipped = if skipped > 0 { format!(" / Skipped: {}", share(skipped)) } else { String::new() };
    format!(
        "Total Tests: {total} / Passed: {passed} ({}%) / Failed: {}{skipped}",
        tally.passed_percent(),
        share(failed)
    )
}

fn conclusion(report: &Report) -> String {
    match (report.verdict, &report.approval) {
        (Verdict::Go, _) if report.totals.passed == report.totals.total => {
            "✅ ALL VALIDATIONS PASSED - GO FOR PRODUCTION".to_owned()
        }
        (Verdict::Go, _) => "✅ ALL BLOCKING VALIDATIONS PASSED - GO FOR PRODUCTION".to_owned(),
        (Verdict::GoWithWaiver, Some(approval)) => format!("⚠️ GO-WITH-WAIVER - APPROVED BY {approval}"),
        (Verdict::GoWithWaiver, None) => "⚠️ GO-WITH-WAIVER - NEEDS --approve \"NAME: REASON\"".to_owned(),
        (Verdict::NoGo, _) => "❌ VALIDATION FAILED - NO-GO".to_owned(),
    }
}

fn word(status: ValidationStatus) -> &'static str {
    match status {
        ValidationStatus::Pass => "PASS",
        ValidationStatus::Fail => "FAIL",
        ValidationStatus::Skip => "SKIP",
    }
}
