//! Checks that systemd accepts the units and that their exposure score is low. Runs offline and without root.
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use dwcp_testkit::{Need, require};

/// The highest exposure that `systemd-analyze security` may report, times ten.
const EXPOSURE_MAX: [(&str, &str); 2] = [("dwcp-dataplane.service", "25"), ("dwcp-manager.service", "15")];

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../systemd")
}

/// Prints a skip message and returns `None` if `systemd-analyze` is not installed.
fn analyze(arguments: &[&str], units: &[PathBuf]) -> Option<Output> {
    if !require(&[Need::Program("systemd-analyze")]) {
        return None;
    }
    Some(Command::new("systemd-analyze").args(arguments).args(units).output().unwrap())
}

/// Writes the units to `directory`, with their commands replaced by `/bin/true`.
fn installed(directory: &Path) -> Vec<PathBuf> {
    let mut units = Vec::new();
    for entry in fs::read_dir(sources()).unwrap() {
        let source = entry.unwrap().path();
        let name = source.file_name().unwrap().to_str().unwrap().to_owned();
        if ![".service", ".slice", ".socket"].iter().any(|kind| name.ends_with(kind)) {
            continue;
        }
        let text = fs::read_to_string(&source).unwrap();
        let lines = text.lines().map(|line| match line.split_once("=@").or_else(|| line.split_once("=-@")) {
            Some(("ExecStart", _)) => "ExecStart=/bin/true",
            Some(("ExecReload", _)) => "ExecReload=/bin/true",
            Some(("ExecStop", _)) => "ExecStop=/bin/true",
            _ => line,
        });
        let unit = directory.join(name);
        fs::write(&unit, lines.collect::<Vec<_>>().join("\n")).unwrap();
        units.push(unit);
    }
    units
}

fn all_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn systemd_accepts_every_unit() {
    let directory = tempfile::tempdir().unwrap();
    let units = installed(directory.path());
    assert_eq!(units.len(), 6);
    let Some(output) = analyze(&["verify", "--man=no"], &units) else { return };
    let text = all_output(&output);
    // systemd only warns about unknown keys, but this test treats them as errors. Lines about other units are ignored.
    let ours: Vec<_> = text.lines().filter(|line| line.contains("dwcp")).collect();
    assert!(output.status.success() && ours.is_empty(), "{text}");
}

#[test]
fn systemd_accepts_the_example_of_a_drop_in() {
    let directory = tempfile::tempdir().unwrap();
    installed(directory.path());
    let drop_ins = directory.path().join("dwcp-dataplane.service.d");
    fs::create_dir(&drop_ins).unwrap();
    fs::copy(sources().join("owners.conf"), drop_ins.join("owners.conf")).unwrap();
    let unit = directory.path().join("dwcp-dataplane.service");
    let Some(output) = analyze(&["verify", "--man=no"], &[unit]) else { return };
    let text = all_output(&output);
    assert!(output.status.success() && !text.contains("dwcp"), "{text}");
}

#[test]
fn an_unknown_key_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let unit = directory.path().join("dwcp-wrong.service");
    fs::write(&unit, "[Service]\nExecStart=/bin/true\nNoSuchKey=yes\n").unwrap();
    let Some(output) = analyze(&["verify", "--man=no"], &[unit]) else { return };
    assert!(all_output(&output).contains("NoSuchKey"), "{}", all_output(&output));
}

#[test]
fn units_stay_below_the_exposure_limit() {
    let directory = tempfile::tempdir().unwrap();
    installed(directory.path());
    for (name, threshold) in EXPOSURE_MAX {
        let unit = directory.path().join(name);
        let threshold = format!("--threshold={threshold}");
        let Some(output) = analyze(&["security", "--offline=true", "--no-pager", &threshold], &[unit]) else {
            return;
        };
        assert!(output.status.success(), "{name}: {}", all_output(&output));
    }
}
