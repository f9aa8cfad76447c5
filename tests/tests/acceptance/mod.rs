//! Runs the commands of operators' runbooks in a shell against a real node, and checks their output and exit codes. The
//! older command names (`dwcp-manager`, `dwcp-api-server`) are symbolic links to `dwcp`, as in an installation. A
//! command is skipped if it needs a tool that is not installed.
//!
//! The binaries come from the target directory, so run `cargo build` first.
mod installation;
mod table;

use dwcp_testkit::{Need, require};
use installation::Installation;
use table::{COMMANDS, Command, Expected};

#[test]
fn runbook_commands_give_the_expected_results() {
    let node = Installation::start();
    let mut wrong = Vec::new();
    for command in COMMANDS {
        if let Some(missing) = command.programs().find(|program| !node.has(program)) {
            println!("skipped: {missing} is not installed");
            continue;
        }
        if command.line == "dwcp debug ebpf" && !require(&[Need::Ebpf]) {
            continue;
        }
        let (status, text) = node.shell(command.line);
        if let Err(reason) = check(command, status, &text) {
            wrong.push(format!(
                "{}\n    {reason}\n    it exited with {status} and printed: {text}",
                command.line
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn check(command: &Command, status: i32, text: &str) -> Result<(), String> {
    let holds = |expected: &str| text.contains(expected);
    match command.expected {
        Expected::Text(expected) if status == 0 && holds(expected) => Ok(()),
        Expected::Text(expected) => Err(format!("wanted 0 and {expected:?}")),
        Expected::Only(expected) if status == 0 && text.trim() == expected => Ok(()),
        Expected::Only(expected) => Err(format!("wanted 0 and nothing but {expected:?}")),
        Expected::Status(expected, _) if status != expected => Err(format!("wanted {expected}")),
        Expected::Status(_, part) if !holds(part) => Err(format!("wanted {part:?}")),
        Expected::Status(..) => Ok(()),
    }
}

#[test]
fn an_unexpected_result_is_detected() {
    let text = Command { source: "S0", line: "x", expected: Expected::Text("healthy") };
    assert!(check(&text, 0, "it is healthy").is_ok());
    assert!(check(&text, 1, "it is healthy").is_err() && check(&text, 0, "it is not").is_err());
    let only = Command { expected: Expected::Only("\"closed\""), ..text };
    assert!(check(&only, 0, "\"closed\"\n").is_ok() && check(&only, 0, "\"closed\" x").is_err());
    let status = Command { expected: Expected::Status(78, "key"), ..text };
    assert!(check(&status, 78, "no key").is_ok());
    assert!(check(&status, 0, "no key").is_err() && check(&status, 78, "nothing").is_err());
}
