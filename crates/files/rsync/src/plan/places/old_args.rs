//! `--old-args`: before version 3.2.4, rsync let the remote shell split remote paths, and scripts rely on that. No shell
//! sees a path here, so only the splitting and the quotes are imitated.
use dwcp_abi::options::Opt;
use dwcp_terminal::exit::CliError;

use super::Operands;
use crate::arguments::ParsedOptions;
use crate::mode;

/// Applies the option, or `RSYNC_OLD_ARGS`, to the remote operands.
pub(crate) fn apply(parsed: &ParsedOptions, operands: &mut Operands) -> Result<(), CliError> {
    // Release 0.2.0 ignored the variable, so it applies only under the name `rsync`.
    let is_inherited = mode::is_rsync()
        && !parsed.has(Opt::SecludedArgs)
        && std::env::var_os("RSYNC_OLD_ARGS").is_some_and(|value| !value.is_empty() && value != "0");
    if operands.host.is_none() || !(parsed.has(Opt::OldArgs) || is_inherited) {
        return Ok(());
    }
    if operands.is_pull {
        let sources = operands.sources.iter().map(|source| words(source));
        operands.sources = sources.collect::<Result<Vec<_>, _>>()?.concat();
        return Ok(());
    }
    let Ok([destination]) = <[Vec<u8>; 1]>::try_from(words(&operands.destination)?) else {
        return Err(CliError::usage("with --old-args, the destination is several words").with_hint(HINT));
    };
    operands.destination = destination;
    Ok(())
}

/// Splits a path as a POSIX shell does. An empty path stays, because it means the home directory.
fn words(path: &[u8]) -> Result<Vec<Vec<u8>>, CliError> {
    if path.iter().any(|byte| b"$`".contains(byte)) {
        return Err(CliError::usage("--old-args does not expand variables or commands in remote paths")
            .with_hint("write the path itself, and omit --old-args"));
    }
    let mut lexer = shlex::bytes::Shlex::new(path);
    let words: Vec<Vec<u8>> = lexer.by_ref().collect();
    match (lexer.had_error, words.is_empty()) {
        (true, _) => {
            Err(CliError::usage("with --old-args, a remote path has an unclosed quote").with_hint(HINT))
        }
        // A shell would take `#name` for a comment. It must not become the home directory.
        (false, true) => Ok(vec![path.to_vec()]),
        (false, false) => Ok(words),
    }
}

const HINT: &str = "put a backslash before each space and quote, or omit --old-args";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_split_and_unquoted_but_never_expanded() {
        let split = |path: &str| words(path.as_bytes()).ok().map(|words| words.join(&b'|'));
        assert_eq!(split(r"a b\ c 'd e'/*.log"), Some(b"a|b c|d e/*.log".to_vec()));
        assert_eq!(split(""), Some(Vec::new()));
        assert_eq!(split("#a"), Some(b"#a".to_vec()));
        assert_eq!([split("it's"), split("$HOME/x"), split("`id`")], [None, None, None]);
    }
}
