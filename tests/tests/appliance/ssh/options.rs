//! Options of rsync that the command honours by itself, and those that it may ignore.
use dwcp_testkit::{Need, OutputInTime as _, require};

use super::callers::{host, run};

/// An option may be ignored if rsync's own result does not depend on it.
#[test]
fn the_ignored_options_change_no_result() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    let host = host();
    let help = String::from_utf8(host.command("dwcp sync --help").output_in_time().stdout).unwrap();
    let (_, section) = help.split_once("that change no result:\n").unwrap();
    let lines = section.lines().take_while(|line| line.is_empty() || line.starts_with(' '));
    let options: Vec<_> = lines.filter_map(example).collect();
    assert!(options.len() > 20, "{section}");
    let options = options.join(" ");
    run(
        &host,
        &format!(
            r#"seq 50000 > s/large; cp -a s old; echo more >> s/large; cp s/large s/large.2; touch old/extra
               result() {{
                   rm -rf d; cp -a old d; touch -d 2020-01-01 d; "$@" -ai --delete s/ d/ > changes; diff -r s d
                   sort changes; find d -printf '%p %m %Ts\n' | sort
               }}
               result $real --no-whole-file > wanted
               for option in {options}; do
                   # An older rsync lacks some of them.
                   $real $option --version > /dev/null || continue
                   result $real --no-whole-file $option > found; diff wanted found
               done
               result rsync {options} --cc=md5 --time-limit=9 --bwlimit=1 --no-bwlimit --no-timeout > found
               diff wanted found"#
        ),
    );
}

/// The option in a line of the help, with a valid value.
fn example(line: &str) -> Option<String> {
    let mut words = line.split_whitespace().skip_while(|word| !word.starts_with("--"));
    let option = words.next()?;
    let value = match words.next().unwrap_or_default() {
        "<NUMBER>" => "=8",
        "<NAME>" => "=zlib",
        "<LIST>" => "=gz",
        "<SIZE>" => "=2G",
        "<VERSION>" => "=30",
        "<ADDRESS>" => "=127.0.0.1",
        "<OPTIONS>" => "=SO_KEEPALIVE",
        "<MODE>" => "=L",
        _ => "",
    };
    Some(format!("{option}{value}"))
}

#[test]
fn a_move_may_delete_first() {
    run(
        &host(),
        "mkdir d; touch d/extra d/other; cp -a s wanted
         exits 2 dwcp sync -a --del --remove-source-files s/ d/
         exits 25 rsync -a --del --max-delete=1 --remove-source-files s/ d/; diff -r wanted s
         rsync -a --del --remove-source-files s/ far:d/; diff -r wanted d
         found=$(find s -type f); test -z \"$found\"",
    );
}

#[test]
fn copy_as_limits_the_copy_but_not_the_login() {
    if !require(&[Need::OtherUsers]) {
        return;
    }
    run(
        &host(),
        "chmod 777 .; chmod 600 s/a; mkdir -m 1777 tmp; export TMPDIR=$PWD/tmp; seq 99999 > s/large
         rsync -a --copy-as=4711:4712 far:s/ pulled; diff -r s pulled; test $(stat -c %u:%g pulled/a) = 4711:4712
         for place in local far:pushed; do exits 23 rsync -a --copy-as=nobody s/ $place; done
         test ! -e local/a; test ! -e pushed/a; cmp s/large pushed/large
         found=$(ls tmp); test -z \"$found\"
         exits 1 rsync -a --copy-as=no-such-user s/ d",
    );
}

#[test]
fn a_file_of_another_user_does_not_end_open_noatime() {
    if !require(&[Need::Owners]) {
        return;
    }
    run(
        &host(),
        "chown 4711 s/a; touch -a -d @1000 s/sub/b
         setpriv --bounding-set -fowner rsync -r --open-noatime s/a s/sub d; test $(stat -c %X s/sub/b) = 1000",
    );
}

#[test]
fn a_named_pipe_keeps_its_acl() {
    if dwcp_testkit::require(&[dwcp_testkit::Need::Program("setfacl")]) {
        super::local::Host::new().must(
            r#"mkdir s; mkfifo -m 600 s/pipe
            for change in "-m u:$(id -u):rw" "-m u:$(id -u):r" -b; do
                setfacl $change s/pipe; dwcp sync -aA s/ host:d
                acl=$(getfacl -c s/pipe); test "$acl" = "$(getfacl -c d/pipe)"
                found=$(dwcp sync -aAi s/ host:d); test -z "$found"
            done"#,
        );
    }
}
