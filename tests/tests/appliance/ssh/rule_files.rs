//! Every way to name a file of rules reads it in the same way, and none lets an excluded file through.
use super::callers::{host, run};

/// `each CHECK` saves `rules` in each way, and calls CHECK with the arguments of each way to name it.
const WAYS: &str = r#"
each() {
    cp rules s/.ignore
    for option in --exclude-from=rules '--filter=merge,- rules' '--filter=:- .ignore'; do
        rm -rf d; $1 -a "$option" s/ d; rm -rf d; $1 -a "$option" far:s/ d
    done
}
utf16() { printf "$1" | iconv -f UTF-8 -t UTF-16LE; }
mkdir s/keys; echo secret | tee s/keys/key s/.env > 's/draft '
"#;

#[test]
fn a_file_gives_the_same_rules_however_it_was_saved() {
    let script = r#"
        applies() { dwcp sync "$@"; test -f d/a -a ! -e d/keys -a ! -e d/.env -a ! -e 'd/draft '; }
        printf '\357\273\277.env\r\n# Geh\344lter\r\n\357\273\277 keys/ \r\ndraft ' > rules; each applies
        utf16 '\357\273\277.env\r\nkeys/\r\ndraft \r\n' > rules; each applies"#;
    run(&host(), &format!("{WAYS}{script}"));
}

#[test]
fn a_line_that_cannot_be_a_rule_is_an_error_that_names_its_file() {
    let script = r#"
        fails() { if dwcp sync "$@" 2> err; then false; fi; grep 'rules:2: \|\.ignore.*line 2: ' err; test ! -e d/keys; }
        { echo .env; utf16 'keys/\r\n'; } > rules; each fails
        { utf16 '\357\273\277.env\r\n'; echo keys/; } > rules; each fails
        printf '.env\nschl\374ssel/\n' > rules; each fails
        printf '.env\nkey[s/\n' > rules; each fails"#;
    run(&host(), &format!("{WAYS}{script}"));
}
