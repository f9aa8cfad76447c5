//! Proofs of delivery between two nodes, checked by DWCP and by the tools of a customer who lacks it.
use dwcp_testkit::{Need, require};

use super::pair::Pair;

/// Names that sha256sum escapes or misreads, a large file, a hard link, and entries that are not listed.
const SOURCE: &str = r#"mkdir -p out/d; cd out; echo a > a; echo dash > ./-; echo odd > "$(printf 'x\\y\nz\377')"
    head -c 3M /dev/urandom > d/large; ln d/large linked; : > empty; ln -s a symlink; cd .."#;

fn verify(pair: &Pair, arguments: &str) -> (i32, String) {
    pair.run(&format!("dwcp proofs verify --signer {} {arguments}", pair.b.fingerprint().unwrap()))
}

#[test]
fn a_customer_checks_a_proof_with_ssh_keygen_and_sha256sum() {
    if !require(&[Need::Program("ssh-keygen")]) {
        return;
    }
    let pair = Pair::start();
    pair.must(SOURCE);
    std::fs::write(pair.space.path().join("signers"), pair.b.ok("proofs key")).unwrap();
    let namespace = "$(printf 'dw%s' cp-proof)";
    // The second run sends nothing, and the third compares contents.
    for (proof, options) in [("first", ""), ("second", "--skip-unchanged"), ("third", "--checksum")] {
        let checked = pair.must(&format!(
            "dwcp send -H {options} --proof {proof} out/ b:incoming/to/; cd {proof}
             ssh-keygen -Y verify -f ../signers -I receiver -n {namespace} -s statement.sig < statement.json
             grep -q $(sha256sum < SHA256SUMS | cut -c -64) statement.json
             cd {}/to; sha256sum --strict -c $OLDPWD/SHA256SUMS",
            pair.b.incoming().display()
        ));
        assert_eq!(checked.matches(": OK").count(), 6, "{checked}");
    }
    let (code, output) = verify(&pair, "first --against out");
    assert!(code == 0 && output.contains("complete"), "{output}");
    pair.must("echo b > out/a");
    let (code, output) = verify(&pair, "first --against out");
    assert!(code == 6 && output.contains("a: it has other content"), "{output}");
    pair.must("sed -i 1d second/SHA256SUMS");
    assert_eq!(verify(&pair, "second").0, 1);
    pair.fails(
        &format!("dwcp proofs verify first --signer {}", pair.a.fingerprint().unwrap()),
        "another node",
    );
    pair.fails("dwcp send --proof first out/ b:incoming/to/", "replaces nothing");

    // Both nodes keep their proofs.
    pair.a.restart();
    let name = pair.b.json("proofs")["proofs"][0].as_str().unwrap().to_owned();
    pair.b.ok(&format!("proofs export {name} --into {}/given", pair.space.path().display()));
    pair.must("dwcp proofs export 1 --into got; diff -r first got; diff -r first given");
}

#[test]
fn a_proof_never_vouches_for_other_content() {
    let pair = Pair::start();
    let incoming = pair.b.incoming().display().to_string();
    pair.must(
        "mkdir out; echo new > out/a; echo b > out/b; dwcp send --proof renamed out/a b:incoming/other",
    );
    assert_eq!(verify(&pair, &format!("renamed --against {incoming}")).0, 0);

    pair.must(&format!("mkdir {incoming}/to; echo old > {incoming}/to/a; touch -r out/a {incoming}/to/a"));
    pair.fails("dwcp send --skip-unchanged --proof skipped out/ b:incoming/to/", "a has other content");
    pair.must("test ! -e skipped");

    // A directory is in the way of one file.
    pair.must(&format!("rm {incoming}/to/b; mkdir -p {incoming}/to/b/full"));
    assert_eq!(pair.run("dwcp send --proof partial out/ b:incoming/to/").0, 6);
    let (code, output) = verify(&pair, "partial");
    assert!(code == 6 && output.contains("partial"), "{output}");
    assert_eq!(pair.must("cut -c 67- partial/SHA256SUMS"), "a\n");
    assert_eq!(pair.run("mkfifo out/pipe; dwcp send --proof left-out out/ b:incoming/new/").0, 6);
    assert_eq!(verify(&pair, "left-out").0, 6);

    pair.fails(
        "dwcp send --proof moved --remove-source-files out/ b:incoming/moved/",
        "only to a send without",
    );
    pair.fails("echo | dwcp send --proof piped - b:incoming/piped", "stream");
    pair.must("rm out/pipe; test -e out/a; dwcp send -n --proof dry out/ b:incoming/dry/; test ! -e dry");
}

#[test]
fn a_write_only_peer_learns_only_the_digests_of_its_own_files() {
    let pair = Pair::start();
    let drop = pair.b.export("drop", "--access write --peer a");
    std::fs::write(drop.join("secret"), "of another peer").unwrap();
    pair.must(&format!("{SOURCE}; dwcp send -H --proof proof out/ b:drop/"));
    assert_eq!(verify(&pair, "proof --against out").0, 0);
    assert_eq!(pair.must("wc -l < proof/SHA256SUMS; ! grep secret proof/SHA256SUMS"), "6\n");
}
