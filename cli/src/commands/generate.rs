//! `dwcp help`, `completion` and `man`. All are generated from the argument definitions, so they cannot drift.
use std::path::Path;

use clap::builder::PossibleValuesParser;
use clap::{Arg, Command, CommandFactory, ValueHint};
use clap_complete::Shell as ClapShell;

use crate::arguments::{Cli, Shell};
use crate::exit::{CliError, Code};
use crate::{help, output, usage};

pub(super) fn help(names: &[String]) -> Result<Code, CliError> {
    let command = usage::find_command(names)?;
    let words = ["dwcp"].into_iter().chain(names.iter().map(String::as_str));
    let page = usage::as_typed(&help::full(&command), &Vec::from_iter(words.map(Into::into)));
    // Like `--help`, this succeeds even if the reader has closed the pipe.
    drop(usage::help_request(page, &["--help"]).print());
    Ok(Code::Ok)
}

pub(super) fn completion(shell: Shell) -> Result<Code, CliError> {
    let (shell, more) = match shell {
        Shell::Bash => (ClapShell::Bash, BASH_WORDS),
        Shell::Zsh => (ClapShell::Zsh, ""),
        Shell::Fish => (ClapShell::Fish, ""),
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_keys(with_files(Cli::command())), "dwcp", &mut script);
    let script = String::from_utf8(script).map_err(|error| CliError::general(error.to_string()))?;
    output::result(&(script + more))?;
    Ok(Code::Ok)
}

/// Marks paths as file paths, because otherwise Bash does not complete inside a directory.
fn with_files(command: Command) -> Command {
    let hint = |arg: Arg| match arg.get_value_hint() {
        ValueHint::AnyPath => arg.value_hint(ValueHint::FilePath),
        _ => arg,
    };
    command.mut_args(hint).mut_subcommands(with_files)
}

/// Adds the configuration keys as completions. The real parser does not list them, because it also accepts old names.
fn with_keys(command: Command) -> Command {
    let name = |arg: Arg| match arg.get_id().as_str() {
        "key" | "keys" | "assignments" => {
            arg.value_parser(PossibleValuesParser::new(dwcp_config::KEYS.iter().map(|key| key.name)))
        }
        _ => arg,
    };
    command.mut_subcommands(|command| match command.get_name() {
        "config" => command.mut_subcommands(|command| command.mut_args(name)),
        _ => command,
    })
}

pub(super) fn man(directory: &Path) -> Result<Code, CliError> {
    let mut root = Cli::command();
    root.build();
    clap_mangen::generate_to(with_all_notes(root), directory).map_err(|error| {
        CliError::general(format!("cannot write manual pages to {}: {error}", directory.display()))
    })?;
    Ok(Code::Ok)
}

fn with_all_notes(command: Command) -> Command {
    help::with_manual(help::with_examples(command)).mut_subcommands(with_all_notes)
}

/// The generated script offers every option for every word. This wrapper offers options only after a `-`, so that Bash
/// otherwise falls back to file names. It adds no space after a key of `config set`, because `=` follows.
const BASH_WORDS: &str = r#"
_dwcp_words() {
    _dwcp "$@"
    [[ $2 == -* ]] && return
    [[ ${COMP_WORDS[*]:1:2} == "config set" ]] && compopt -o nospace
    local word words=("${COMPREPLY[@]}")
    COMPREPLY=()
    for word in "${words[@]}"; do
        [[ $word == -* ]] || COMPREPLY+=("$word")
    done
}
complete -F _dwcp_words -o bashdefault -o default dwcp
"#;
