//! Splits both forms of a libpq connection string into parameters, and refuses a password wherever it appears. The
//! parent module gives the parameters their meaning.
use std::iter::Peekable;
use std::str::Chars;

use percent_encoding::percent_decode_str;

/// Names and values, in the order in which they were written.
type Parameters = Vec<(String, String)>;

pub(super) fn parameters(text: &str) -> Result<Parameters, String> {
    let parameters = match SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(rest) => uri(rest)?,
        None => keywords(text)?,
    };
    // With a wrong separator, as in `host=db;password=x`, the password becomes part of another value.
    let hides_password = |(name, value): &(String, String)| {
        value.to_ascii_lowercase().contains("password=")
            || (name == "host" && value.contains(':') && value.contains('@'))
    };
    if parameters.iter().any(hides_password) { Err(PASSWORD.into()) } else { Ok(parameters) }
}

/// `[USER@][HOST[:PORT][,…]][/DATABASE][?NAME=VALUE[&…]]`
fn uri(text: &str) -> Result<Parameters, String> {
    // A password may contain an unescaped `/`, `?` or `@`. The user part therefore extends to the last `@` before both
    // a `/` and a `?` have appeared.
    let end = text.find('/').max(text.find('?')).unwrap_or(text.len());
    let (user, rest) = match text[..end].rfind('@') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    };
    if user.contains(':') {
        return Err(PASSWORD.into());
    }
    if user.contains(['/', '?']) {
        return Err("has an `@` after the host; write it as %40".into());
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    if database.contains('@') && authority.contains(':') && user.is_empty() {
        return Err(PASSWORD.into());
    }
    let mut parameters = Parameters::new();
    for (name, value) in [("user", user), ("dbname", database)] {
        if !value.is_empty() {
            parameters.push((name.into(), decode(value)?));
        }
    }
    hosts(authority, &mut parameters)?;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or("has a parameter without `=` after the `?`")?;
        let name = decode(name)?;
        refuse_password(&name)?;
        parameters.push((name, decode(value)?));
    }
    Ok(parameters)
}

fn hosts(authority: &str, parameters: &mut Parameters) -> Result<(), String> {
    if authority.is_empty() {
        return Ok(());
    }
    let mut ports = Vec::new();
    for entry in authority.split(',') {
        let (host, port) = match entry.strip_prefix('[').map(|rest| rest.split_once(']')) {
            None => entry.split_once(':').unwrap_or((entry, "")),
            Some(Some((host, ""))) => (host, ""),
            Some(Some((host, port))) if port.starts_with(':') => (host, &port[1..]),
            Some(_) => return Err("has a malformed IPv6 address, expected [ADDRESS]:PORT".into()),
        };
        parameters.push(("host".into(), decode(host)?));
        ports.push(port);
    }
    if ports.iter().any(|port| !port.is_empty()) {
        parameters.push(("port".into(), decode(&ports.join(","))?));
    }
    Ok(())
}

fn decode(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains('\0'));
    Ok(decoded.ok_or("has a percent-encoded value that is not text")?.into_owned())
}

/// `NAME=VALUE NAME='VALUE' …`
fn keywords(text: &str) -> Result<Parameters, String> {
    let mut parameters = Parameters::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=').ok_or(FORMS)?;
        let name = name.trim_end();
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(FORMS.into());
        }
        refuse_password(name)?;
        let mut characters = after.trim_start().chars().peekable();
        parameters.push((name.to_owned(), value(&mut characters)?));
        let unread: usize = characters.map(char::len_utf8).sum();
        rest = rest[rest.len() - unread..].trim_start();
    }
    Ok(parameters)
}

/// A word, or a string in single quotes. In both, a backslash escapes the next character.
fn value(characters: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let is_quoted = characters.next_if_eq(&'\'').is_some();
    let mut value = String::new();
    loop {
        match characters.next() {
            Some('\\') => value.extend(characters.next()),
            Some('\'') if is_quoted => return Ok(value),
            Some(c) if is_quoted || !c.is_whitespace() => value.push(c),
            None if is_quoted => return Err("has a quoted value without its closing quote".into()),
            _ => return Ok(value),
        }
    }
}

fn refuse_password(name: &str) -> Result<(), String> {
    if name.to_ascii_lowercase().ends_with("password") { Err(PASSWORD.into()) } else { Ok(()) }
}

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];
const FORMS: &str = "expected postgres://USER@HOST:PORT/DATABASE or `host=HOST user=USER dbname=DATABASE`";
const PASSWORD: &str = "must not contain a password, because the role `read` can see the configuration; put the \
    password in a file and name that file in `state.postgres_password_file`";
