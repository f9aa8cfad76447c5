//! Runs tc, ethtool and systemctl for settings that have no file. They are never run for a root other than `/`, because
//! they would report on the real machine.
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Runs a program and returns its output, or a one-line error.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = match Command::new(program).args(arguments).env("LC_ALL", "C").output() {
        Ok(output) => output,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(format!("{program} is not installed"));
        }
        Err(error) => return Err(format!("{program}: {error}")),
    };
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first = stderr.lines().find(|line| !line.trim().is_empty()).unwrap_or("no error message");
    Err(format!("{program} {}: {}", arguments.join(" "), first.trim()))
}

/// A program's output. Under a root other than `/`, it is read from a file named after the command line.
fn query(root: &Path, program: &str, arguments: &[&str]) -> Option<String> {
    if root == Path::new("/") {
        return run(program, arguments).ok();
    }
    let command = format!("{program} {}", arguments.join(" ")).replace('/', "-");
    fs::read_to_string(root.join("answers").join(command)).ok()
}

/// The interface's root qdisc (its kind, and whether it is the kernel's default) and the kinds of its children.
pub(super) fn disciplines(root: &Path, interface: &str) -> (Option<(String, bool)>, Vec<String>) {
    let answer = query(root, "tc", &["-j", "qdisc", "show", "dev", interface]);
    parse_disciplines(&answer.unwrap_or_default())
}

/// Whether the kernel lacks `fq`, both built in and as a module. False if unknown.
pub(super) fn lacks_fq(root: &Path) -> bool {
    let release = fs::read_to_string(root.join("proc/sys/kernel/osrelease")).unwrap_or_default();
    let modules = root.join("lib/modules").join(release.trim());
    let lists = ["modules.builtin", "modules.dep"].map(|name| fs::read_to_string(modules.join(name)).ok());
    if lists.iter().any(Option::is_some) {
        return !lists.iter().flatten().any(|list| list.contains("/sch_fq.ko"));
    }
    let configuration = query(root, "zcat", &["/proc/config.gz"]);
    configuration.is_some_and(|text| text.lines().any(|line| line == "# CONFIG_NET_SCH_FQ is not set"))
}

fn parse_disciplines(answer: &str) -> (Option<(String, bool)>, Vec<String>) {
    let all: Vec<Value> = serde_json::from_str(answer).unwrap_or_default();
    let kind = |one: &Value| one["kind"].as_str().unwrap_or_default().to_owned();
    let own = all.iter().find(|one| one["root"] == true);
    let leaves = all.iter().filter(|one| one["root"] != true && one["parent"].is_string());
    let queues = leaves.filter(|one| !matches!(kind(one).as_str(), "clsact" | "ingress")).map(kind).collect();
    (own.map(|one| (kind(one), one["handle"] == "0:")), queues)
}

/// Whether every packet of an interface goes through `fq`.
pub(super) fn has_fq(kind: &str, leaves: &[String]) -> bool {
    kind == "fq" || kind == "mq" && !leaves.is_empty() && leaves.iter().all(|leaf| leaf == "fq")
}

/// Describes a root qdisc together with those of its queues.
pub(super) fn queueing(kind: &str, leaves: &[String]) -> String {
    match leaves {
        [first, rest @ ..] if kind == "mq" && rest.iter().all(|leaf| leaf == first) => {
            format!("{MANY_QUEUES}{first}{EACH_QUEUE}")
        }
        _ => kind.to_owned(),
    }
}

/// The kind of the leaf qdisc in a description from [`queueing`].
pub(super) fn queue_kind(words: &str) -> &str {
    words.strip_prefix(MANY_QUEUES).and_then(|rest| rest.strip_suffix(EACH_QUEUE)).unwrap_or(words)
}

/// The current and maximum sizes of the receive and transmit rings.
pub(super) fn rings(root: &Path, interface: &str) -> Option<[(u32, u32); 2]> {
    parse_rings(&query(root, "ethtool", &["-g", interface])?)
}

/// `ethtool -g` prints the maximums first, then the current values.
fn parse_rings(answer: &str) -> Option<[(u32, u32); 2]> {
    let all = |name: &str| -> Vec<u32> {
        let values = answer.lines().filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        values.collect()
    };
    let (receive, transmit) = (all("RX:"), all("TX:"));
    let (&[receive_most, receive_now], &[transmit_most, transmit_now]) = (&receive[..], &transmit[..]) else {
        return None;
    };
    Some([(receive_now, receive_most), (transmit_now, transmit_most)])
}

/// `AllowedCPUs` of a unit; empty = all.
pub(super) fn allowed_cores(root: &Path, unit: &str) -> Option<String> {
    let answer = query(root, "systemctl", &["show", "--property=AllowedCPUs", "--value", unit])?;
    Some(answer.trim().to_owned())
}

const MANY_QUEUES: &str = "mq, ";
const EACH_QUEUE: &str = " on each queue";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disciplines_of_tc_are_read() {
        let single = r#"[{"kind":"pfifo_fast","handle":"0:","root":true}]"#;
        assert_eq!(parse_disciplines(single), (Some(("pfifo_fast".into(), true)), vec![]));
        let many = r#"[{"kind":"mq","handle":"8001:","root":true},{"kind":"fq","handle":"0:","parent":":1"},
            {"kind":"clsact","handle":"ffff:","parent":"ffff:fff1"}]"#;
        assert_eq!(parse_disciplines(many), (Some(("mq".into(), false)), vec!["fq".to_owned()]));
        assert_eq!(parse_disciplines("no JSON"), (None, vec![]));
    }

    #[test]
    fn qdisc_descriptions_include_the_children() {
        let leaves = |kinds: &[&str]| -> Vec<String> { kinds.iter().map(|&kind| kind.to_owned()).collect() };
        let many = queueing("mq", &leaves(&["pfifo_fast", "pfifo_fast"]));
        assert_eq!((many.as_str(), queue_kind(&many)), ("mq, pfifo_fast on each queue", "pfifo_fast"));
        assert_eq!(queue_kind(&queueing("fq_codel", &[])), "fq_codel");
        assert_eq!(queueing("mq", &leaves(&["fq", "pfifo_fast"])), "mq");
        assert!(has_fq("mq", &leaves(&["fq", "fq"])) && !has_fq("mq", &[]));
    }

    #[test]
    fn a_kernel_without_fq_is_known_by_its_modules_or_its_configuration() {
        let host = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = host.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        assert!(!lacks_fq(host.path()), "unknown means present");
        let configuration = "answers/zcat -proc-config.gz";
        put(configuration, "CONFIG_NET_SCH_FQ=m\n# CONFIG_NET_SCH_FQ_PIE is not set\n");
        assert!(!lacks_fq(host.path()));
        put(configuration, "# CONFIG_NET_SCH_FQ is not set\n");
        assert!(lacks_fq(host.path()));
        put("proc/sys/kernel/osrelease", "6.1.0\n");
        put("lib/modules/6.1.0/modules.dep", "kernel/net/sched/sch_fq_codel.ko.xz:\n");
        assert!(lacks_fq(host.path()));
        put("lib/modules/6.1.0/modules.builtin", "kernel/net/sched/sch_fq.ko\n");
        assert!(!lacks_fq(host.path()));
    }

    #[test]
    fn rings_of_ethtool_are_read() {
        let answer = "Ring parameters for eth0:\nPre-set maximums:\nRX:\t\t4096\nRX Mini:\tn/a\nTX:\t\t8192\n\
                      Current hardware settings:\nRX:\t\t512\nTX:\t\t1024\n";
        assert_eq!(parse_rings(answer), Some([(512, 4096), (1024, 8192)]));
        assert_eq!(parse_rings("RX: n/a\n"), None);
    }

    #[test]
    fn a_missing_program_is_one_line() {
        let complaint = run("dwcp-no-such-program", &[]).unwrap_err();
        assert_eq!(complaint, "dwcp-no-such-program is not installed");
    }
}
