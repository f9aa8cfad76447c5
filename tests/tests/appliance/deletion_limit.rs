//! `--max-delete` limits both transfers of `--delete-before` together.
use crate::pair::Pair;

#[test]
fn the_main_transfer_gets_only_the_rest_of_the_limit() {
    let pair = Pair::start();
    pair.must("mkdir src; ln -s elsewhere src/docs");
    for command in ["send", "sync"] {
        pair.must(
            "rm -rf b/incoming/m; mkdir -p b/incoming/m/docs; cd b/incoming/m; touch old1 old2 docs/1 docs/2",
        );
        let mirror =
            |limit| format!("dwcp {command} -rl --delete-before --max-delete={limit} src/ b:incoming/m/");
        pair.fails(&mirror(3), "has left 1 of --max-delete=3");
        assert_eq!(pair.must("cd b/incoming/m; find . -type f | sort"), "./docs/1\n./docs/2\n");
        pair.must(&format!("touch b/incoming/m/old1; {}; test -L b/incoming/m/docs", mirror(3)));
    }
}

#[test]
fn a_repeated_command_finds_its_transfer_although_the_rest_of_the_limit_differs() {
    let pair = Pair::start();
    pair.must("mkdir -p src b/incoming/m; touch src/new b/incoming/m/old");
    let send = "dwcp send -r --delete-before --idempotency-key nightly src/ b:incoming/m/";
    pair.must(&format!("{send} --max-delete=10; test ! -e b/incoming/m/old; {send} --max-delete=10"));
    pair.fails(send, "used for another transfer");
}
