//! All output of the command: results go to stdout, notes to stderr.
use std::io::{BufRead, ErrorKind, IsTerminal, Read, Write, stderr, stdin, stdout};

use serde::Serialize;

use crate::exit::{CliError, Code};

/// Prints a result. A closed pipe (`| head`) ends the command quietly.
pub fn result(text: &str) -> Result<(), CliError> {
    bytes(text.as_bytes())
}

/// Like [`result`], for output that need not be UTF-8.
pub fn bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = stdout().lock();
    let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
    match written {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(CliError::new(Code::Ok, "")),
        Err(error) => Err(CliError::system(Code::General, "write the result", &error)),
    }
}

/// Ignores that stdout was closed, which must not hide a failure's exit code.
pub fn ignore_closed(printed: Result<(), CliError>) -> Result<(), CliError> {
    printed.or_else(|error| if error.code == Code::Ok { Ok(()) } else { Err(error) })
}

/// Prints a result as JSON, indented.
pub fn json(value: &impl Serialize) -> Result<(), CliError> {
    let text = serde_json::to_string_pretty(value);
    result(&(text.map_err(|error| CliError::general(error.to_string()))? + "\n"))
}

/// Prints a result as one line of JSON.
pub fn json_line(value: &impl Serialize) -> Result<(), CliError> {
    let text = serde_json::to_string(value);
    result(&(text.map_err(|error| CliError::general(error.to_string()))? + "\n"))
}

/// Prints a line to stderr.
pub fn error(line: &str) {
    // A failure to write to stderr cannot be reported anywhere.
    drop(writeln!(stderr().lock(), "{line}"));
}

impl CliError {
    /// Prints the error on stderr, even as JSON, so that stdout carries only results.
    pub fn print(&self, is_json: bool) {
        if self.message.is_empty() {
            return;
        }
        if is_json {
            let (code, message) = (self.code.as_dwcp(), &self.message);
            let mut document =
                serde_json::json!({"schema": "dwcp.error/1", "code": code, "message": message});
            for (name, text) in [("type", &self.kind), ("hint", &self.hint)] {
                if let Some(text) = text {
                    document[name] = text.as_str().into();
                }
            }
            if let Some(cause) = &self.cause {
                document["cause"] = serde_json::json!(cause);
            }
            return error(&document.to_string());
        }
        error(&format!("dwcp: {}", self.message));
        if let Some(hint) = &self.hint {
            error(&format!("      {hint}"));
        }
    }
}

/// Whether stdout is a terminal.
pub fn stdout_is_terminal() -> bool {
    stdout().is_terminal()
}

/// Whether stderr is a terminal.
pub fn stderr_is_terminal() -> bool {
    stderr().is_terminal()
}

/// Whether a user can see a question and answer it.
pub fn is_interactive() -> bool {
    stdin().is_terminal() && stderr_is_terminal()
}

/// Asks a question on stderr, and returns whether the answer on stdin is yes.
pub fn confirm(question: &str) -> bool {
    const ANSWER_BYTES_MAX: u64 = 64;
    error(&format!("{question} [y/N]"));
    let mut answer = String::new();
    let read = stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
    read.is_ok() && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}

/// Whether to use colour on stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Colour {
    /// Text gets ANSI colour codes.
    Always,
    /// Text stays as it is.
    Never,
}

/// Severity of a text, which determines its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Green.
    Good,
    /// Yellow.
    Odd,
    /// Red.
    Bad,
}

impl Colour {
    /// `text` in the colour of its tone.
    pub fn paint(self, tone: Tone, text: &str) -> String {
        let number = match tone {
            Tone::Good => 32,
            Tone::Odd => 33,
            Tone::Bad => 31,
        };
        match self {
            Self::Always => format!("\x1b[{number}m{text}\x1b[0m"),
            Self::Never => text.to_owned(),
        }
    }
}

/// Escapes control characters, so that untrusted text is safe to print on a terminal.
pub fn plain(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        if dwcp_api::needs_escape(character) {
            safe.extend(character.escape_default());
        } else {
            safe.push(character);
        }
    }
    safe
}

/// Quotes a word for copying into a shell. Control characters use the `$'…'` syntax of bash and zsh.
pub fn quoted(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-=:/,@%+".contains(character);
    if word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(char::is_control) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    let mut text = "$'".to_owned();
    for character in word.chars() {
        match character {
            '\'' | '\\' => text.extend(['\\', character]),
            _ if character.is_control() => {
                let mut space = [0; 4];
                let bytes = character.encode_utf8(&mut space).bytes();
                text.extend(bytes.map(|byte| format!("\\{byte:03o}")));
            }
            _ => text.push(character),
        }
    }
    text + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_reverse_its_direction() {
        assert_eq!(plain("a\u{202e}gpj.exe"), r"a\u{202e}gpj.exe");
    }

    #[test]
    fn words_are_shell_quoted_and_control_characters_escaped() {
        let words = ["/srv/in", "/srv/a b", "it's", "a\n'\u{1b}\\7"].map(quoted);
        assert_eq!(words, ["/srv/in", "'/srv/a b'", r"'it'\''s'", r"$'a\012\'\033\\7'"]);
    }
}
