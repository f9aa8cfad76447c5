//! Runs the commands of operators' runbooks in a shell against a real node, and checks their output and exit codes. The
//! older command names (`dwcp-manager`, `dwcp-api-server`) are symbolic links to `dwcp`, as in an installation. A
//! command is skipped if it needs a tool that is not installed.
//!
//! The binaries come from the target directory, so run `cargo build` first.
mod node;
#[path = "../appliance/ports.rs"]
mod ports;
mod table;

use node::Node;
use table::{COMMANDS, Command, Wanted};

#[test]
fn runbook_commands_give_the_expected_results() {
    let node = Node::start();
    let mut wrong = Vec::new();
    for command in COMMANDS {
        if let Some(missing) = command.programs().find(|program| !node.has(program)) {
            println!("skipped: {missing} is not installed: {}", command.line);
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
    assert!(wrong.is_empty(), "{}\n{}", wrong.join("\n"), node.log());
}

fn check(command: &Command, status: i32, text: &str) -> Result<(), String> {
    let holds = |wanted: &str| text.contains(wanted);
    match command.wanted {
        Wanted::Text(wanted) if status == 0 && holds(wanted) => Ok(()),
        Wanted::Text(wanted) => Err(format!("wanted 0 and {wanted:?}")),
        Wanted::Only(wanted) if status == 0 && text.trim() == wanted => Ok(()),
        Wanted::Only(wanted) => Err(format!("wanted 0 and nothing but {wanted:?}")),
        Wanted::Status(wanted, _) if status != wanted => Err(format!("wanted {wanted}")),
        Wanted::Status(_, part) if !holds(part) => Err(format!("wanted {part:?}")),
        Wanted::Status(..) => Ok(()),
    }
}

#[test]
fn an_unexpected_result_is_detected() {
    let text = Command { source: "S0", line: "x", wanted: Wanted::Text("healthy") };
    assert!(check(&text, 0, "it is healthy").is_ok());
    assert!(check(&text, 1, "it is healthy").is_err() && check(&text, 0, "it is not").is_err());
    let only = Command { wanted: Wanted::Only("\"closed\""), ..text };
    assert!(check(&only, 0, "\"closed\"\n").is_ok() && check(&only, 0, "\"closed\" x").is_err());
    let status = Command { wanted: Wanted::Status(78, "key"), ..text };
    assert!(check(&status, 78, "no key").is_ok());
    assert!(check(&status, 0, "no key").is_err() && check(&status, 78, "nothing").is_err());
}
