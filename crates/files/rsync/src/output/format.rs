//! The formats of `--out-format` and `--log-file-format` (rsyncd.conf(5), "log format"), and rsync's notation of
//! numbers, times and modes.
use std::time::SystemTime;

use dwcp_api::{ItemAction, ReportItem, Timestamp};
use dwcp_terminal::clock;
use dwcp_terminal::exit::CliError;

use super::items::{self, Flow};

/// A parsed format.
#[derive(Debug)]
pub(crate) struct Format(Vec<Token>);

#[derive(Debug)]
enum Token {
    Text(String),
    Escape(Escape),
}

/// An escape such as `%-10n` or `%'l`.
#[derive(Debug)]
struct Escape {
    letter: char,
    width: usize,
    is_left_aligned: bool,
    /// One apostrophe groups a number's digits, and more give it a unit.
    apostrophes: usize,
}

impl Format {
    /// Parses the value of `option`. As in rsync, an unknown escape stands for itself.
    pub(crate) fn parse(option: &str, mut text: &str) -> Result<Self, CliError> {
        let mut tokens = Vec::new();
        while let Some((before, after)) = text.split_once('%') {
            tokens.push(Token::Text(before.to_owned()));
            let rest = after.trim_start_matches(|c: char| c.is_ascii_digit() || "'-".contains(c));
            let modifiers = &after[..after.len() - rest.len()];
            if modifiers.len() > MODIFIERS_MAX {
                tokens.push(Token::Text("%".to_owned()));
                text = after;
                continue;
            }
            let mut characters = rest.chars();
            tokens.push(match characters.next() {
                Some('%') => Token::Text("%".to_owned()),
                Some(letter) if KNOWN.contains(letter) => Token::Escape(Escape::new(letter, modifiers)),
                Some(letter) if UNAVAILABLE.contains(letter) => {
                    return Err(CliError::usage(format!(
                        "--{option}: %{letter} is not supported, because the receiver reports no owners"
                    )));
                }
                other => Token::Text(format!("%{modifiers}{}", String::from_iter(other))),
            });
            text = characters.as_str();
        }
        tokens.push(Token::Text(text.to_owned()));
        Ok(Self(tokens))
    }

    /// Whether the format has the escape with this letter.
    pub(super) fn has(&self, letter: char) -> bool {
        self.0.iter().any(|token| matches!(token, Token::Escape(escape) if escape.letter == letter))
    }

    /// `checksum` is the value of `%C`.
    pub(super) fn render(&self, item: &ReportItem, flow: Flow, checksum: &str) -> String {
        let render = |token: &Token| match token {
            Token::Text(text) => text.clone(),
            Token::Escape(escape) => escape.render(item, flow, checksum),
        };
        self.0.iter().map(render).collect()
    }
}

impl Escape {
    fn new(letter: char, modifiers: &str) -> Self {
        let digits: String = modifiers.chars().filter(char::is_ascii_digit).collect();
        Self {
            letter,
            width: digits.parse().unwrap_or(0).min(WIDTH_MAX),
            is_left_aligned: modifiers.contains('-'),
            apostrophes: modifiers.matches('\'').count(),
        }
    }

    fn render(&self, item: &ReportItem, flow: Flow, checksum: &str) -> String {
        let value = match self.letter {
            'i' => items::changes(item, flow),
            'n' => items::path(item),
            'f' => items::escaped(&item.path),
            'L' => items::link(item),
            'l' => self.number(item.size),
            'b' if item.action == ItemAction::Transferred => self.number(item.size),
            'B' => permissions(item.mode),
            'C' => format!("{checksum:32}"),
            'M' => modification_time(item).replace(' ', "-"),
            'o' if item.action == ItemAction::Deleted => "del.".to_owned(),
            'o' if flow == Flow::Pull => "recv".to_owned(),
            'o' => "send".to_owned(),
            'p' => std::process::id().to_string(),
            't' => local_time(Timestamp::from(SystemTime::now())),
            // `%b` without content, and `%c`, which counts the bytes of rsync's block checksums.
            _ => self.number(0),
        };
        let width = self.width;
        if self.is_left_aligned { format!("{value:<width$}") } else { format!("{value:>width$}") }
    }

    fn number(&self, number: u64) -> String {
        Notation(self.apostrophes).size(number)
    }
}

/// The level of `--human-readable`: 0 is plain digits, 1 groups them, and 2 and 3 use units of 1000 and 1024.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Notation(pub(crate) usize);

impl Notation {
    pub(super) const PLAIN: Self = Self(0);
    pub(super) const GROUPED: Self = Self(1);

    pub(super) fn size(self, bytes: u64) -> String {
        match self.0 {
            0 | 1 => self.count(bytes),
            2 => with_unit(bytes, 1000.0),
            _ => with_unit(bytes, 1024.0),
        }
    }

    pub(super) fn count(self, count: u64) -> String {
        if self == Self::PLAIN { count.to_string() } else { grouped(count) }
    }

    /// A number with two decimal places.
    pub(super) fn decimal(self, number: f64) -> String {
        let hundredths = (number * 100.0).round() as u64;
        format!("{}.{:02}", self.count(hundredths / 100), hundredths % 100)
    }

    pub(super) fn rate(self, bytes_per_s: f64) -> String {
        if self.0 > 1 && bytes_per_s >= 1024.0 {
            self.size(bytes_per_s as u64)
        } else {
            self.decimal(bytes_per_s)
        }
    }
}

/// A number with commas between groups of three digits.
fn grouped(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// A number such as `1.50M`, whose units are the powers of `base`.
fn with_unit(number: u64, base: f64) -> String {
    let mut units =
        (1..).zip(["K", "M", "G", "T", "P"]).map(|(power, unit)| (number as f64 / base.powi(power), unit));
    let scaled = units.find(|(value, _)| (1.0..base).contains(value));
    scaled.map_or_else(|| grouped(number), |(value, unit)| format!("{value:.2}{unit}"))
}

/// A time in this process's time zone.
pub(super) fn local_time(at: Timestamp) -> String {
    clock::now()
        .show(at.unix_ms())
        .chars()
        .take("2026-12-27 06:00:00".len())
        .collect::<String>()
        .replace('-', "/")
}

pub(super) fn modification_time(item: &ReportItem) -> String {
    local_time(Timestamp::from_unix_ms(item.mtime.clamp(0, LATEST_S).unsigned_abs() * 1000))
}

/// The nine letters of ls(1).
pub(super) fn permissions(mode: u32) -> String {
    let letter = |(place, letter): (u32, char)| {
        let is_granted = mode & 0o400 >> place != 0;
        // The set-user-ID, set-group-ID and sticky bits take the places of the three `x`.
        let is_special = letter == 'x' && mode & 0o4000 >> (place / 3) != 0;
        let special = if place == 8 { 't' } else { 's' };
        match (is_special, is_granted) {
            (true, true) => special,
            (true, false) => special.to_ascii_uppercase(),
            (false, true) => letter,
            (false, false) => '-',
        }
    };
    (0..).zip("rwxrwxrwx".chars()).map(letter).collect()
}

const KNOWN: &str = "bBcCfilLMnopt";
const UNAVAILABLE: &str = "GU";
/// As in rsync, a `%` that more modifiers follow starts no escape.
const MODIFIERS_MAX: usize = 23;
const WIDTH_MAX: usize = 4096;
/// The end of the year 9999.
const LATEST_S: i64 = 253_402_200_000;

#[cfg(test)]
mod tests {
    use dwcp_api::{ItemChange, ItemKind, PathText};

    use super::*;

    #[test]
    fn escapes_and_modifiers_are_those_of_rsync() {
        let item = ReportItem {
            action: ItemAction::Created,
            kind: ItemKind::Symlink,
            path: PathText::new("d/l").unwrap(),
            changes: vec![ItemChange::New],
            mode: 0o5654,
            size: 1536,
            mtime: 0,
            target: PathText::new("a").ok(),
        };
        for (format, expected) in [
            ("<<CHANGED>>%i %n%L", "<<CHANGED>>cL+++++++++ d/l -> a"),
            ("%o|%-5f|%5l|%'l|%''l|%'''l|%b|%B", "recv|d/l  | 1536|1,536|1.54K|1.50K|0|rwSr-xr-T"),
            ("100%% %%i %5z é%", "100% %i %5z é%"),
        ] {
            assert_eq!(Format::parse("out-format", format).unwrap().render(&item, Flow::Pull, ""), expected);
        }
        assert!(!Format::parse("out-format", "%%i").unwrap().has('i'));
        assert!(Format::parse("out-format", "%U").unwrap_err().message.contains("%U is not supported"));
    }
}
