//! `dwcp rollback` asks at a terminal, and only there. Each command has `--addr`, which the step after the question
//! refuses, so that no test can downgrade this machine.
use std::fs::File;
use std::io::{Read, Write};

use dwcp_testkit::Process;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use crate::support::{dwcp, run};

const ADDRESS: &str = "--addr=http://127.0.0.1:1";
const QUESTION: &str = "Downgrade DWCP? [y/N]";
const NEXT_STEP: &str = "this command changes the local host";

/// Types the answer, and returns what the terminal shows.
fn at_terminal(arguments: &[&str], answer: &str) -> String {
    let pty = nix::pty::openpty(None, None).unwrap();
    let mut terminal = File::from(pty.master);
    writeln!(terminal, "{answer}").unwrap();
    let mut command = dwcp(arguments);
    command.stdin(pty.slave.try_clone().unwrap()).stderr(pty.slave);
    assert_eq!(Process::spawn(&mut command).unwrap().exit_status().unwrap().code(), Some(2));
    // A terminal has no end of file, so the read ends with an error after the last byte.
    fcntl(&terminal, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).unwrap();
    let mut shown = Vec::new();
    terminal.read_to_end(&mut shown).unwrap_err();
    String::from_utf8(shown).unwrap()
}

#[test]
fn a_downgrade_at_a_terminal_needs_a_yes() {
    for answer in ["", "n", "y"] {
        let shown = at_terminal(&[ADDRESS, "rollback"], answer);
        for part in ["downgrades DWCP itself", "`dwcp releases rollback`", QUESTION] {
            assert!(shown.contains(part), "{shown}");
        }
        assert_eq!(shown.contains(NEXT_STEP), answer == "y", "{shown}");
    }
}

#[test]
fn scripts_and_the_explicit_spelling_are_not_asked() {
    for shown in [run(&[ADDRESS, "rollback"]).stderr, at_terminal(&[ADDRESS, "upgrade", "--rollback"], "")] {
        assert!(shown.contains(NEXT_STEP) && !shown.contains(QUESTION), "{shown}");
    }
}
