//! Tests `dwcp compress analyze`, which needs no daemon.
use std::fs;

use serde_json::Value;

use crate::support::run;

/// Two versions of a log file.
fn versions() -> [Vec<u8>; 2] {
    let line = |number: u32| format!("{number:08} GET /things/{:x} took {} ms\n", number * 7919, number % 97);
    let previous: String = (0..40_000).map(line).collect();
    let next =
        format!("a new head\n{}{}", &previous[..900_000], (90_000..91_000).map(line).collect::<String>());
    [previous, next].map(String::into_bytes)
}

#[test]
fn each_codec_is_measured_and_deltas_with_a_baseline() {
    let directory = tempfile::tempdir().unwrap();
    let [previous, next] = versions();
    let [before, after] = ["before", "after"].map(|name| directory.path().join(name).display().to_string());
    fs::write(&before, &previous).unwrap();
    fs::write(&after, &next).unwrap();
    let answer = run(&["compress", "analyze", &after, "--baseline", &before, "--json"]);
    assert_eq!(answer.code, 0, "{}", answer.stderr);
    let answer: Value = serde_json::from_str(&answer.stdout).unwrap();
    assert_eq!((&answer["files"], &answer["bytes"]), (&Value::from(1), &Value::from(next.len())));
    let rows = answer["rows"].as_array().unwrap();
    let coded = |codec: &str| {
        let row =
            rows.iter().find(|row| row["codec"] == codec).unwrap_or_else(|| panic!("{codec}: {rows:?}"));
        assert_eq!(row["plain_bytes"], next.len(), "{codec}");
        row["coded_bytes"].as_u64().unwrap()
    };
    assert!(coded("raw") > next.len() as u64, "each block has a header");
    let ordered = ["raw", "lz4", "zstd 3", "delta"].map(coded);
    assert!(ordered.is_sorted_by(|more, less| more > less), "{ordered:?}");
    assert!(["zstd 12", "zstd 15"].map(coded).iter().all(|bytes| *bytes < coded("lz4")), "{rows:?}");
    assert!(coded("delta, whole") <= coded("delta") && coded("delta") * 50 < next.len() as u64, "{rows:?}");
}

#[test]
fn one_changed_line_takes_less_than_500_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let [before, after] = ["before", "after"].map(|name| directory.path().join(name).display().to_string());
    let [previous, _] = versions();
    let next = String::from_utf8(previous.clone()).unwrap().replace("00000777 GET", "00000777 PUT it");
    fs::write(&before, &previous).unwrap();
    fs::write(&after, &next).unwrap();
    let answer = run(&["compress", "analyze", &after, "--baseline", &before, "--json"]);
    let answer: Value = serde_json::from_str(&answer.stdout).unwrap();
    let whole = answer["rows"].as_array().unwrap().iter().find(|row| row["codec"] == "delta, whole");
    let coded = whole.and_then(|row| row["coded_bytes"].as_u64()).unwrap();
    assert!(coded < 500, "{coded}");
}

#[test]
fn directories_are_summed_and_empty_input_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display().to_string();
    let empty = run(&["compress", "analyze", &path]);
    assert_eq!(empty.code, 2, "{}", empty.stderr);
    assert!(empty.stderr.contains("no data to analyze"), "{}", empty.stderr);
    for name in ["one", "two"] {
        fs::write(directory.path().join(name), vec![b'a'; 70_000]).unwrap();
    }
    let table = run(&["compress", "analyze", &path]);
    assert_eq!(table.code, 0, "{}", table.stderr);
    assert!(table.stdout.starts_with("2 files, "), "{}", table.stdout);
    assert!(table.stdout.contains(" 0.0 %") && !table.stdout.contains("-0.0 %"), "{}", table.stdout);
    let one = directory.path().join("one").display().to_string();
    for (target, baseline) in [(&path, &one), (&one, &path)] {
        let refused = run(&["compress", "analyze", target, "--baseline", baseline]);
        assert_eq!(refused.code, 2, "{}", refused.stderr);
        assert!(refused.stderr.contains(&format!("{path} is a directory: ")), "{}", refused.stderr);
    }
    let missing = run(&["compress", "analyze", "/nowhere/at/all"]);
    assert!(
        missing.code != 0 && missing.stderr.contains("cannot read /nowhere/at/all"),
        "{}",
        missing.stderr
    );
}
