//! Accounts with other shells or with forced commands, and the number of logins after a failure.
use std::fs;

use dwcp_testkit::{Need, OutputInTime as _, require};

use super::callers::{host, run};
use super::rig::{Rig, program};

#[test]
fn an_account_with_tcsh_finds_the_installed_program_and_reads_a_list() {
    if !require(&[Need::Program("tcsh")]) {
        return;
    }
    let host = host();
    fs::write(
        host.path().join("shell"),
        "shift; exec \"$(command -v tcsh)\" -fc \"set path = (tools); $*\"\n",
    )
    .unwrap();
    run(
        &host,
        r#"mkdir tools; ln -s "$(which cat)" "$(which printf)" tools
        exits 3 dwcp sync -a s/ far:d 2> errors; grep 'cannot run dwcp' errors; grep -e --install-remote errors
        mkdir -p .cache/dwcp; ln -s "$(command -v dwcp)" .cache/dwcp/dwcp-remote
        (set +x; dwcp sync -a s/ far:d 2> errors); test ! -s errors; diff -r s d
        echo a > 'it is !1\'; dwcp sync -a '--files-from=:it is !1\' far:s/ listed; test "$(ls listed)" = a"#,
    );
}

#[test]
fn rsync_takes_over_whatever_the_status_of_a_forced_command() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    run(
        &host(),
        r#"echo 'shift; case $* in "rsync --server "*) exec $*;; esac; echo "gate: not rsync" >&2; exit $STATUS' > shell
        echo a > list
        for STATUS in 0 1 255; do
            export STATUS
            rsync -a s/ far:d; diff -r s d
            rsync -a --files-from=:list far:s/ listed/; test "$(ls listed)" = a
            exits 3 dwcp sync -a s/ far:d 2> errors; grep 'did not start a temporary node.*gate: not rsync' errors
            rm -r d listed
        done"#,
    );
}

#[test]
fn a_failed_login_is_not_repeated() {
    run(
        &host(),
        r#"for failure in 'exit 255' 'echo "far: Permission denied (password)." >&2; exit 255' \
                'echo "Permission denied, please try again." >&2; exit 5'; do
            echo "echo login >> logins; $failure" > shell
            exits 255 rsync -a s/ far:d; exits 3 dwcp sync -a s/ far:d; exits 255 rsync -a --files-from=:list far:s/ d
            test $(wc -l < logins) = 3; rm logins
        done"#,
    );
}

#[test]
fn the_failure_of_openssh_is_distinguished_from_a_command_with_its_status() {
    let Some(rig) = Rig::new() else { return };
    for (program, host, expected) in [
        ("echo permission denied >&2; exit 255;", "far", "the far end has no DWCP"),
        ("exit 255;", "far", "the far end has no DWCP"),
        (program().as_str(), "no-such-user@far", "cannot log in"),
        (program().as_str(), "closed", "cannot log in"),
    ] {
        let arguments = ["--rsync-fallback", "--rsync-path=false", "-n", ".", &format!("{host}:")];
        let output = rig.spawn_with(program, &arguments).output_in_time();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains(expected), "{program} on {host}: {errors}");
    }
}
