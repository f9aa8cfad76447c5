//! Tips for command lines that other programs suggest, such as `dwcp cp`. Their spelling does not lead to the right
//! command, so [`crate::usage`] prefers these tips to a similar name.
use clap::Command;

/// The tip for a word that is neither a subcommand nor an operand of `command`.
pub(crate) fn tip(command: &Command, typed: &str) -> Option<String> {
    let path = command.get_bin_name().unwrap_or(command.get_name());
    let is_match = |guess: &&Guess| guess.after == path && guess.words.split(' ').any(|word| word == typed);
    if let Some(guess) = GUESSES.iter().find(is_match) {
        return Some(guess.tip.to_owned());
    }
    let is_place = typed.contains(['/', ':']);
    let is_id = typed.trim_start_matches("in-").parse::<u64>().is_ok();
    match path {
        "dwcp" if is_place || ["-a", "-r"].contains(&typed) => Some(SYNC.to_owned()),
        "dwcp rollback" if !typed.starts_with('-') => Some(format!(
            "`dwcp releases rollback {typed}` rolls a release back; this command downgrades DWCP itself"
        )),
        "dwcp cluster join" if typed.starts_with("dwcp") => {
            Some("write `dwcp cluster join --token INVITATION`".to_owned())
        }
        "dwcp copy" | "dwcp replicate" if !typed.starts_with('-') => {
            Some(format!("`{path}` takes one source, at a member of a cluster; {SYNC}"))
        }
        _ if is_id && command.find_subcommand("show").is_some() => {
            Some(format!("write `{path} show {typed}`"))
        }
        _ => {
            let meant = same_meaning(command, path, typed);
            (!meant.is_empty()).then(|| format!("write `{}`", meant.join("` or `")))
        }
    }
}

/// The flags or commands that do what other programs call `typed`. `path` is the full name of `command`.
fn same_meaning(command: &Command, path: &str, typed: &str) -> Vec<String> {
    let word = typed.strip_prefix("--").unwrap_or(typed);
    let synonyms = SAME_MEANING.iter().filter(|group| group.contains(&word)).flat_map(|group| group.iter());
    if typed.starts_with("--") {
        let is_flag = |name: &str| command.get_arguments().any(|flag| flag.get_long() == Some(name));
        return synonyms.filter(|name| is_flag(name)).map(|name| format!("--{name}")).collect();
    }
    let visible = || command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    let found = synonyms.filter(|name| visible().any(|subcommand| subcommand.get_name() == **name));
    let meant: Vec<String> = found.map(|name| format!("{path} {name}")).collect();
    if !meant.is_empty() {
        return meant;
    }
    // The word may belong one level down, as `cancel` belongs to `transfers` and to `orders`.
    let parents = visible().filter(|parent| parent.find_subcommand(typed).is_some());
    parents.map(|parent| format!("{path} {} {typed}", parent.get_name())).collect()
}

struct Guess {
    /// The command that precedes the word.
    after: &'static str,
    /// The words that get this tip, separated by spaces.
    words: &'static str,
    tip: &'static str,
}

/// Words that different programs use for the same subcommand or flag.
const SAME_MEANING: &[&[&str]] = &[
    &["add", "create", "new"],
    &["remove", "rm", "delete", "del", "unset", "revoke", "prune"],
    &["list", "ls"],
    &["send", "push", "put", "upload"],
    &["fetch", "pull", "get", "download"],
    &["cancel", "abort", "kill", "stop"],
    &["show", "status", "info", "describe"],
    &["transfers", "jobs"],
    &["bwlimit", "bandwidth", "bandwidth-limit", "limit-rate", "rate-limit"],
    &["streams", "parallel", "lanes"],
    &["lines", "tail"],
];

const SYNC: &str = "`dwcp sync -a SRC DEST` copies files, locally or over ssh";
const PAIR: &str =
    "`dwcp peers invite DIR` prints an invitation, and the other node runs `dwcp peers accept INVITATION`";

const GUESSES: &[Guess] = &[
    Guess { after: "dwcp", words: "cp scp rsync mirror clone", tip: SYNC },
    Guess {
        after: "dwcp",
        words: "mv move migrate",
        tip: "`dwcp sync -a --remove-source-files SRC DEST` moves files, and `dwcp vm move` moves a guest",
    },
    Guess {
        after: "dwcp",
        words: "rm delete",
        tip: "`dwcp sync -a --delete SRC/ DEST` deletes what SRC does not have",
    },
    Guess {
        after: "dwcp",
        words: "compare cmp verify",
        tip: "`dwcp diff FIRST SECOND` compares files by content",
    },
    Guess { after: "dwcp", words: "watch", tip: "`dwcp sync -a --watch SRC DEST` keeps sending changes" },
    Guess {
        after: "dwcp",
        words: "list",
        tip: "the noun comes first, as in `dwcp transfers list`; `dwcp ls HOST:PATH` lists files",
    },
    Guess { after: "dwcp", words: "ps queue", tip: "`dwcp transfers` lists the transfers" },
    Guess { after: "dwcp", words: "info", tip: "`dwcp status` describes this node" },
    Guess {
        after: "dwcp",
        words: "nodes members hosts",
        tip: "`dwcp peers` lists the peers, and `dwcp cluster list` the members",
    },
    Guess { after: "dwcp", words: "invite pair accept connect share", tip: PAIR },
    Guess { after: "dwcp", words: "keys", tip: "`dwcp auth key list` lists the API keys" },
    Guess {
        after: "dwcp",
        words: "start serve daemon listen receive",
        tip: "`systemctl start dwcp` starts the node, and `dwcp server` runs it in the foreground",
    },
    Guess {
        after: "dwcp",
        words: "stop",
        tip: "`systemctl stop dwcp` stops the node, and `dwcp transfers cancel` a transfer",
    },
    Guess { after: "dwcp", words: "restart", tip: "`systemctl restart dwcp` restarts the node" },
    Guess { after: "dwcp cluster", words: "members nodes", tip: "`dwcp cluster list` lists the members" },
    Guess {
        after: "dwcp cluster",
        words: "add invite",
        tip: "`dwcp cluster token` prints an invitation for a new member",
    },
    Guess { after: "dwcp cluster", words: "create new", tip: "`dwcp cluster init` creates a cluster" },
    Guess {
        after: "dwcp cluster",
        words: "accept",
        tip: "`dwcp cluster join --token INVITATION` joins a cluster",
    },
    Guess { after: "dwcp peers", words: "join pair connect", tip: PAIR },
    Guess {
        after: "dwcp peers",
        words: "show status info",
        tip: "`dwcp path PEER` describes the connection to a peer",
    },
];

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Cli;

    /// Follows the leading words in lower case. Returns `None` if one of them is no subcommand.
    fn find<'a>(root: &'a Command, line: &str) -> Option<&'a Command> {
        let mut names = line.split(' ').skip(1).take_while(|word| word.starts_with(char::is_lowercase));
        names.try_fold(root, |command, name| command.find_subcommand(name))
    }

    #[test]
    fn a_guess_is_no_command_and_its_tip_names_only_commands() {
        let root = Cli::command();
        for guess in GUESSES {
            let parent = find(&root, guess.after).expect(guess.after);
            assert_eq!(guess.words.split(' ').find(|word| parent.find_subcommand(word).is_some()), None);
            for line in guess.tip.split('`').filter(|part| part.starts_with("dwcp ")) {
                assert!(find(&root, line).is_some(), "{line}");
            }
        }
    }
}
