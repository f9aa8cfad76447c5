//! Refusals, and `dwcp confirm`. A refusal stores the facts that would accept its changes, under a token. They take effect
//! only when an operator gives that token.
//!
//! A token is the digest of the changes and a random number. The same changes thus keep their token from night to night,
//! but a token that has been used accepts nothing later.
use std::fs;
use std::io;
use std::time::Duration;

use ring::rand::{SystemRandom, generate};

use super::records::{Fact, Memory, as_path, digest, fact, fields};
use crate::roots::{MountTable, Pin, encode_pins};

/// What differs from the earlier runs.
#[derive(Debug, Clone)]
pub(super) struct Change {
    /// For the job's owner, who may be a peer. It names no path outside the job's own.
    pub(super) summary: String,
    /// For the operator who confirms it.
    pub(super) detail: String,
    /// The file and the fact that accept it.
    pub(super) acceptance: (String, Fact),
}

impl Memory {
    /// Accepts the changes that a refusal has stored under this token, and returns their descriptions. Returns `None` if
    /// this memory has no such refusal, or if its disk is back.
    ///
    /// # Errors
    /// The system's error.
    pub fn confirm(&self, token: &str) -> io::Result<Option<Vec<String>>> {
        let Some(name) = pending_file(token) else { return Ok(None) };
        let facts = self.read(&name)?;
        let own = Vec::from_iter(facts.iter().filter(|fact| fact[0] == token.as_bytes()));
        // An old message must not switch the protection off for a disk that is back.
        let table = MountTable::read()?;
        if own.iter().any(|fact| is_mounted_again(fact, &table)) {
            return Ok(None);
        }
        let mut details = Vec::new();
        for fact in own {
            let [_, detail, file, accepted @ ..] = &fields(fact)[..] else { continue };
            let file = String::from_utf8_lossy(file);
            self.append_durably(&file, &[accepted.iter().map(|field| field.to_vec()).collect()])?;
            details.push(String::from_utf8_lossy(detail).into_owned());
        }
        if details.is_empty() {
            return Ok(None);
        }
        let Some(directory) = &self.directory else { return Ok(None) };
        fs::remove_file(directory.join(name))?;
        details.dedup();
        Ok(Some(details))
    }

    /// Withdraws the refusals whose change a run has found undone. `is_settled` gets the file and the fields of a fact that
    /// a refusal would add.
    pub(super) fn withdraw_refusals(&self, table: &MountTable, is_settled: impl Fn(&[u8], &[&[u8]]) -> bool) {
        let is_undone = |fact: &Fact| {
            matches!(&fields(fact)[..], [_token, _detail, file, accepted @ ..] if is_settled(file, accepted))
                || is_mounted_again(fact, table)
        };
        let entries = self.directory.iter().flat_map(|directory| fs::read_dir(directory.join(PENDING)));
        for entry in entries.flatten().flatten() {
            let facts = self.read(&format!("{PENDING}/{}", entry.file_name().display())).unwrap_or_default();
            if facts.iter().any(is_undone) {
                // The next run tries again.
                drop(fs::remove_file(entry.path()));
            }
        }
    }

    /// Lets `dwcp confirm` at this end accept a refusal of the far end of an ssh login, which may have no `dwcp` command.
    /// Other messages are ignored.
    ///
    /// # Errors
    /// The system's error.
    pub fn relay_refusal(&self, host: &str, message: &str) -> io::Result<()> {
        // A refusal that must be confirmed at its own host continues after the command.
        let Some((text, token)) = message.rsplit_once(COMMAND) else { return Ok(()) };
        let Some((token, rest)) = token.split_once('`') else { return Ok(()) };
        if rest.starts_with(" on ") {
            return Ok(());
        }
        let Some(name) = pending_file(token) else { return Ok(()) };
        if self.read(&name)?.iter().any(|fact| fact[0] == token.as_bytes()) {
            return Ok(());
        }
        let change = text.rsplit_once("; ").map_or(text, |(change, _advice)| change);
        let detail = format!("at {host}, from the next run on: {change}");
        let (token, file) = (token.as_bytes(), RELAYED.as_bytes());
        self.append(&name, &[fact([token, detail.as_bytes(), file, token])]).map(drop)
    }

    /// The latest tokens that were confirmed for far ends. A far end ignores those that are not its own.
    ///
    /// # Errors
    /// The system's error.
    pub fn relayed_tokens(&self) -> io::Result<Vec<String>> {
        let text = |fact: &Fact| String::from_utf8_lossy(&fact[0]).into_owned();
        Ok(self.read(RELAYED)?.iter().rev().take(RELAYED_TOKENS_MAX).map(text).collect())
    }

    /// Decides whether a watch may continue with this pin in place of its own.
    ///
    /// # Errors
    /// The message of the refusal, which starts with `change`.
    pub fn require_confirmed_pin(&self, pin: &Pin, change: &str) -> Result<(), String> {
        if self.is_pin_confirmed(pin) {
            return Ok(());
        }
        let name = String::from_utf8_lossy(pin.name());
        let detail = format!("{}: {change}; its watches continue with it as it is now", name.escape_debug());
        let change =
            Change { summary: change.to_owned(), detail, acceptance: (pin_file(pin), fact([b"pin"])) };
        Err(self.refusal(&[change]))
    }

    /// Whether an operator has just accepted this pin for a watch.
    #[must_use]
    pub fn is_pin_confirmed(&self, pin: &Pin) -> bool {
        self.age(&pin_file(pin)).is_some_and(|age| age < PIN_CONFIRMATION_LIFETIME)
    }

    /// Stores a request to confirm these changes, and returns the message that names them and the command.
    pub(super) fn refusal(&self, changes: &[Change]) -> String {
        let mut summaries = Vec::from_iter(changes.iter().map(|change| change.summary.as_str()));
        summaries.dedup();
        let mut text = summaries[..summaries.len().min(SUMMARIES_MAX)].join("; ");
        if summaries.len() > SUMMARIES_MAX {
            text.push_str(&format!(" (and {} more changes)", summaries.len() - SUMMARIES_MAX));
        }
        let token = match self.store_request(changes) {
            Ok(token) => token,
            Err(error) => {
                return format!(
                    "{text}; restore it, or correct /etc/fstab; a confirmation needs a writable home or XDG_STATE_HOME ({error})"
                );
            }
        };
        text.push_str(&format!("; restore it, or accept the change with {COMMAND}{token}`"));
        if self.is_confirmed_here {
            let host = nix::unistd::gethostname().unwrap_or_default();
            text.push_str(&format!(" on {}", host.display()));
        }
        text
    }

    fn store_request(&self, changes: &[Change]) -> io::Result<String> {
        let entry = |Change { detail, acceptance: (file, accepted), .. }: &Change| {
            [fact([detail.as_bytes(), file.as_bytes()]), accepted.clone()].concat()
        };
        let entries = Vec::from_iter(changes.iter().map(entry));
        let mut token = digest(&Vec::from_iter(entries.iter().flat_map(fields)));
        token.truncate(DIGEST_DIGITS);
        let name = format!("{PENDING}/{token}");
        // A crash may have cut an earlier request, whose token would then accept only a part.
        let stored = self.read(&name)?;
        if let Some(last) = stored.last()
            && stored.iter().filter(|fact| fact[0] == last[0]).count() == entries.len()
        {
            return Ok(String::from_utf8_lossy(&last[0]).into_owned());
        }
        let random =
            generate::<[u8; 4]>(&SystemRandom::new()).map_err(|_| io::Error::other("no randomness"))?;
        token.push_str(&hex::encode(random.expose()));
        let facts = entries.into_iter().map(|entry| [fact([token.as_bytes()]), entry].concat());
        self.append(&name, &Vec::from_iter(facts))?;
        Ok(token)
    }
}

/// Whether a stored request would turn a mounted point into an ordinary directory.
fn is_mounted_again(request: &Fact, table: &MountTable) -> bool {
    matches!(fields(request)[..], [_token, _detail, _file, b"directory", point] if table.real_mount_at(as_path(point)).is_some())
}

/// Whether a text has the form of a token.
#[must_use]
pub fn is_token(text: &str) -> bool {
    text.len() == TOKEN_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn pending_file(token: &str) -> Option<String> {
    is_token(token).then(|| format!("{PENDING}/{}", &token[..DIGEST_DIGITS]))
}

fn pin_file(pin: &Pin) -> String {
    // A pin that cannot be encoded cannot be stored for its watch either.
    format!("pins/{}", digest(&[&encode_pins(std::iter::once(pin)).unwrap_or_default()]))
}

const COMMAND: &str = "`dwcp confirm ";
const PENDING: &str = "pending";
const RELAYED: &str = "relayed";
const RELAYED_TOKENS_MAX: usize = 64;
/// A message has a limited length, and must end with its command.
const SUMMARIES_MAX: usize = 4;
const DIGEST_DIGITS: usize = 8;
const TOKEN_DIGITS: usize = DIGEST_DIGITS + 8;
/// A suspended watch tries again well within this time. A longer one would accept the same change again unnoticed.
const PIN_CONFIRMATION_LIFETIME: Duration = Duration::from_secs(3600);
