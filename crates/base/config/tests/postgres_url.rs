//! `state.postgres_url`: both forms of libpq's connection strings, the TLS modes, and that no password is kept or
//! shown.
use dwcp_config::{PostgresUrl, RootCertificates, SslMode, State, parse_with_warnings};

fn file(backend: &str, url: &str) -> String {
    format!("state: {{backend: {backend}, postgres_url: {}}}", serde_json::Value::from(url))
}

#[test]
fn both_forms_give_the_same_parameters() {
    for (uri, keywords) in [
        ("postgres://u@db:5433/d", "host=db port=5433 user=u dbname=d"),
        ("postgresql://db/d?port=5433&user=a@b", " host = db\tport=5433 user='a@b' dbname=d "),
        ("postgres://a@b@db/d", "host=db user=a@b dbname=d"),
        ("postgres://[::1]:1,b/d", "host=::1,b port=1,5432 dbname=d"),
        ("postgres://%2Frun%2Fpostgresql/a%20b", r"host=/run/postgresql dbname=a\ b"),
        ("postgres:///it's?host=/run/postgresql", r"host=/run/postgresql dbname='it\'s'"),
        (
            "postgres://db?sslmode=verify-ca&sslrootcert=/c%C3%A4.crt",
            "host=db sslmode=verify-ca sslrootcert=/cä.crt",
        ),
        (
            "postgres://10.0.0.1?hostaddr=10.0.0.1&keepalives_count=3",
            "hostaddr=10.0.0.1 keepalives_retries=3",
        ),
    ] {
        assert_eq!(PostgresUrl::parse(uri).expect(uri), PostgresUrl::parse(keywords).expect(keywords));
    }
    let url = PostgresUrl::parse("postgres://u@a:1,b/d").unwrap();
    assert_eq!((url.hosts, url.ports), (vec!["a".to_owned(), "b".to_owned()], vec![1, 5432]));
    assert_eq!((url.parameters["user"].as_str(), url.parameters["dbname"].as_str()), ("u", "d"));
}

#[test]
fn tls_modes_follow_libpq_and_the_ca_file_always_verifies() {
    let ca = || Some(RootCertificates::File("/ca".into()));
    for (url, ca_file, mode, roots) in [
        ("host=db", "", SslMode::Prefer, None),
        ("host=db sslmode=disable", "", SslMode::Disable, None),
        ("host=db sslmode=require", "", SslMode::Require, None),
        ("host=db sslmode=require sslrootcert=/ca", "", SslMode::Require, ca()),
        ("host=db sslrootcert=system", "", SslMode::VerifyFull, Some(RootCertificates::System)),
        ("host=db", "/ca", SslMode::VerifyFull, ca()),
        ("host=db sslmode=require", "/ca", SslMode::VerifyFull, ca()),
        ("host=db sslmode=disable", "/ca", SslMode::VerifyFull, ca()),
        ("host=db sslmode=verify-ca", "/ca", SslMode::VerifyCa, ca()),
        ("host=/run/postgresql sslmode=verify-full", "", SslMode::Disable, None),
    ] {
        let state = State { postgres_ca_file: ca_file.into(), ..State::default() };
        let tls = PostgresUrl::parse(url).unwrap().tls(&state).unwrap();
        assert_eq!((tls.mode, tls.roots), (mode, roots), "{url} {ca_file}");
    }
}

#[test]
fn invalid_strings_are_refused_with_the_cause() {
    for (url, expected) in [
        ("mysql://db", "expected postgres://"),
        ("db", "expected postgres://"),
        ("postgres:///dwcp", "names no host"),
        ("postgres://db:port/dwcp", "`port` must be"),
        ("postgres://[::1/dwcp", "IPv6"),
        ("postgres://db/%ff", "not text"),
        ("host=db dbname='a", "closing quote"),
        ("host=a,b,c port=1,2", "2 ports for 3 hosts"),
        ("host=db sslmod=require", "did you mean `sslmode`"),
        ("host=db sslmode=yes", "`sslmode` must be one of"),
        ("host=db sslmode=verify-full", "needs a root certificate"),
        ("host=db sslmode=require sslrootcert=system", "needs `sslmode=verify-full`"),
        ("host=db sslcert=/a.crt", "together"),
        ("host=db gssencmode=require", "GSSAPI"),
    ] {
        let error = parse_with_warnings(&file("postgres", url), "f.yaml").unwrap_err().to_string();
        assert!(error.contains("state.postgres_url: ") && error.contains(expected), "{url}: {error}");
    }
}

const WITH_PASSWORDS: [&str; 17] = [
    "postgres://u:s3cret@db/d",
    "postgres://u:s3cret/x@db/d",
    "postgres://u:1/s3cret@db/d",
    "postgres://u:1?s3cret=x@db/d",
    "postgres://u:1?x/s3cret@db/d",
    "postgres://u:a@s3cret@db/d",
    "postgres://me@host:s3cret@db/d",
    "postgres://u@db/d?password=s3cret",
    "postgres://u@db/d?pass%77ord=s3cret",
    "mysql://u:s3cret@db/d",
    "host=db password=s3cret",
    "host=db;Password=s3cret",
    "host=u:s3cret@db",
    "postgres://db/d&password=s3cret",
    "host=db password = 'a s3cret",
    "host=db user= password=s3cret",
    "host=db sslpassword=s3cret",
];

#[test]
fn a_password_is_refused_or_dropped_and_never_repeated() {
    for url in WITH_PASSWORDS {
        let error = parse_with_warnings(&file("postgres", url), "f.yaml").unwrap_err();
        assert!(!format!("{error:?}").contains("s3cret"), "{error}");
        let unused = parse_with_warnings(&file("embedded", url), "f.yaml").unwrap();
        assert!(!format!("{unused:?}").contains("s3cret"), "{url}");
        assert_eq!(unused.warnings.len(), 1, "{url}");
    }
    for text in [
        "state:\n  postgres_url: |\n    postgres://u:s3cret@db/d\n",
        "state.backend: postgres://u:s3cret@db/d",
        "state.backend: host=db password=s3cret",
        "postgres://u:s3cret@db/d: x",
    ] {
        let error = parse_with_warnings(text, "f.yaml").unwrap_err().to_string();
        assert!(!error.contains("s3cret"), "{error}");
    }
}

/// Inserts each special character of either syntax at every position, and truncates the string at every position.
#[test]
fn damaged_strings_never_panic_and_never_appear_in_errors() {
    for url in WITH_PASSWORDS.iter().chain(&["postgres://s3cret@[::1]:1,b/d?a=b", "host='s3cret' user=a\\ b"])
    {
        for at in 0..=url.len() {
            let inserted =
                ":/?@&=%[],'\\ ä\u{a0}".chars().map(|c| format!("{}{c}{}", &url[..at], &url[at..]));
            for text in inserted.chain([url[..at].to_owned()]) {
                assert!(!PostgresUrl::parse(&text).is_err_and(|error| error.contains("s3cret")), "{text}");
                drop(dwcp_config::mask_passwords(&text));
            }
        }
    }
}
