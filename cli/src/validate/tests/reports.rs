//! Tests of the decision matrix and the reports.
use std::time::Duration;

use dwcp_api::ValidationStatus::{Fail, Pass, Skip};
use dwcp_api::{DeploymentEnvironment, NodeValidation, Timestamp, ValidationCheck, ValidationStatus};

use crate::exit::Code;
use crate::output::Colour;
use crate::validate::catalogue::CHECKS;
use crate::validate::decision::{Report, Verdict};
use crate::validate::report::{junit, markdown, save, text};

/// A node on which every check passes, except those with the given IDs.
fn node(status: ValidationStatus, ids: &[&str]) -> NodeValidation {
    let result = |id: &str| {
        let status = if ids.contains(&id) { status } else { Pass };
        ValidationCheck {
            id: id.into(),
            status,
            evidence: "found".into(),
            fix: (status != Pass).then(|| "fix".into()),
        }
    };
    NodeValidation {
        schema: NodeValidation::SCHEMA,
        node: "oslo".into(),
        environment: Some(DeploymentEnvironment::Staging),
        version: Some("0.1.0".into()),
        checks: CHECKS.iter().map(|check| result(check.id)).collect(),
    }
}

fn report(nodes: &[NodeValidation], approval: Option<&str>) -> Report {
    Report::new(nodes, approval, Timestamp::from_unix_ms(0), Duration::from_secs(3))
}

/// A cluster of `size` members of which only the first has a failure.
fn cluster(size: usize, id: &str) -> Vec<NodeValidation> {
    [vec![node(Fail, &[id])], vec![node(Pass, &[]); size - 1]].concat()
}

#[test]
fn a_perfect_result_ends_with_the_totals_and_go() {
    let report = report(&[node(Pass, &[])], None);
    let end = "\nTotal Tests: 52 / Passed: 52 (100%) / Failed: 0 (0%)\n✅ ALL VALIDATIONS PASSED - GO FOR PRODUCTION\n";
    assert!(text(&report, None, Colour::Never).ends_with(end));
    assert!(markdown(&report).contains("\nGO/NO-GO: ✅ GO FOR PRODUCTION\n"));
    assert_eq!(report.exit_code(), Code::Ok);
    let sizes: Vec<usize> = report.categories.iter().map(|category| category.tally.total).collect();
    assert_eq!(sizes, [7, 7, 7, 6, 8, 7, 5, 5]);
}

#[test]
fn on_one_node_any_failure_or_skip_outside_monitoring_is_no_go() {
    for (check, status) in CHECKS.iter().flat_map(|check| [(check, Fail), (check, Skip)]) {
        let report = report(&[node(status, &[check.id])], Some("Ada: no reason"));
        let expected =
            if check.id.starts_with('M') { (Verdict::Go, Code::Ok) } else { (Verdict::NoGo, Code::General) };
        assert_eq!((report.verdict, report.exit_code()), expected, "{} {status:?}", check.id);
        assert_eq!((report.totals.passed, &report.approval), (51, &None));
        assert!(!text(&report, None, Colour::Never).contains("ALL VALIDATIONS PASSED"));
    }
}

#[test]
fn a_waiver_needs_the_threshold_and_an_approval() {
    let verdict = |size, id| report(&cluster(size, id), None).verdict;
    assert_eq!([verdict(2, "S3"), verdict(3, "S3")], [Verdict::NoGo, Verdict::GoWithWaiver]);
    assert_eq!([verdict(3, "N5"), verdict(4, "N5")], [Verdict::NoGo, Verdict::GoWithWaiver]);
    assert_eq!([verdict(128, "N4"), verdict(128, "H7"), verdict(128, "C7")], [Verdict::NoGo; 3]);
    assert_eq!(report(&cluster(3, "S3"), None).exit_code(), Code::Refused);
    let approved = report(&cluster(3, "S3"), Some("Ada: tomorrow"));
    assert_eq!(approved.exit_code(), Code::Ok);
    assert!(markdown(&approved).contains("\nApproved by Ada: tomorrow\n"));
}

#[test]
fn a_member_cannot_improve_its_share_by_omitting_or_repeating_results() {
    let mut member = node(Pass, &[]);
    member.checks = vec![member.checks[0].clone(); 1000];
    let totals = report(&[member], None).totals;
    assert_eq!((totals.total, totals.passed, totals.skipped), (52, 1, 51));
}

#[test]
fn junit_reports_a_blocking_skip_as_a_failure() {
    let xml = junit(&report(&[node(Skip, &["S2", "M6"])], None));
    assert!(xml.contains(r#"name="oslo.Security" tests="8" failures="1" errors="0" skipped="0""#), "{xml}");
    assert!(xml.contains(r#"name="oslo.Monitoring" tests="7" failures="0" errors="0" skipped="1""#), "{xml}");
    assert_eq!(["<testcase ", "<failure ", "<skipped "].map(|tag| xml.matches(tag).count()), [52, 1, 1]);
}

#[test]
fn text_from_nodes_and_users_stays_text() {
    let markup = "a|b\n# c <img src=\"x\">]]> [d](http://e) `f` \u{1b}[2J\u{202e}\u{ffff} & \\";
    let mut nodes = cluster(3, "S3");
    let baseline = report(&nodes, Some("Ada: tomorrow"));
    (nodes[0].node, nodes[0].version) = (markup.into(), Some(markup.into()));
    for check in &mut nodes[0].checks {
        check.evidence = format!("{markup} postgres://u:secret@h{}", "x".repeat(100_000));
        check.fix = check.fix.take().map(|_| markup.into());
    }
    let report = report(&nodes, Some(markup));
    let json = serde_json::to_string_pretty(&report).unwrap();
    for output in [text(&report, None, Colour::Never), markdown(&report), junit(&report), json] {
        assert!(!output.contains(['\u{1b}', '\u{202e}', '\u{ffff}']) && !output.contains("\n# c"));
        assert!(!output.contains(":secret") && output.len() < 200_000);
    }
    let structure = |text: String, characters: &str| -> String {
        text.replace("\\\\", "").replace("\\|", "").chars().filter(|c| characters.contains(*c)).collect()
    };
    assert_eq!(structure(junit(&report), "<>\"\n"), structure(junit(&baseline), "<>\"\n"));
    assert_eq!(structure(markdown(&report), "|\n"), structure(markdown(&baseline), "|\n"));
    assert!(junit(&report).contains(" &amp; "));
    assert!(markdown(&report).contains(r#"\<img src="x"\>\]\]\> \[d\](http\://e) \`f\`"#));
}

#[test]
fn three_reports_are_written_or_the_error_names_the_option() {
    let (directory, report) = (tempfile::tempdir().unwrap(), report(&[node(Fail, &["I4"])], None));
    let saved = save(&report, Some(&directory.path().join("new"))).unwrap();
    let read = |extension| {
        std::fs::read_to_string(saved.join("validation-report").with_extension(extension)).unwrap()
    };
    let json: serde_json::Value = serde_json::from_str(&read("json")).unwrap();
    assert_eq!([&json["verdict"], &json["nodes"][0]["checks"][3]["status"]], ["NO-GO", "fail"]);
    assert!(read("md").contains("GO/NO-GO: ❌ NO-GO") && read("xml").contains("<failure "));
    let error = save(&report, Some(&saved.join("validation-report.md"))).unwrap_err();
    assert!(error.hint.unwrap().contains("--output"));
}

#[test]
fn the_guide_describes_every_check() {
    let guide = include_str!("../../../../docs/guide/validation.md");
    let first_cells = guide.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let described: Vec<&str> = first_cells.flat_map(|cell| cell.split(", ")).collect();
    for check in &CHECKS {
        assert!(described.contains(&check.id), "{}", check.id);
    }
}
