//! Answers `--version`, `--info=help` and `--debug=help`, which need no operands.
use dwcp_abi::options::Opt;
use dwcp_terminal::exit::CliError;

use crate::arguments::SyncArguments;
use crate::mode;
use crate::output::INFO_HELP;

/// The text that the arguments ask for instead of a transfer, if any.
pub(super) fn text(arguments: &SyncArguments) -> Result<Option<String>, CliError> {
    let mut flags = [Opt::Info, Opt::Debug].into_iter().flat_map(|option| arguments.rsync.0.all(option));
    let text = if arguments.version > 0 {
        version()
    } else if flags.any(|flags| flags.eq_ignore_ascii_case("help")) {
        INFO_HELP.to_owned()
    } else {
        return Ok(None);
    };
    // A script would take exit code 0 for a completed transfer.
    if !arguments.places.is_empty() {
        return Err(CliError::usage("nothing was done: --version and --info=help only print a text")
            .with_hint("remove that option to run the transfer"));
    }
    Ok(Some(text))
}

/// Programs choose their options by rsync's first line and by its capabilities, so these have rsync's form. The version
/// is the release of rsync whose command line DWCP follows.
fn version() -> String {
    let own = format!("dwcp {}", dwcp_version::WITH_COMMIT);
    let compatible = "rsync  version 3.2.7  protocol version 31";
    let heading = match mode::is_rsync() {
        true => format!("{compatible}\nThis is {own}, which accepts the options of that version."),
        false => format!("{own}, which accepts the options of\n{compatible}"),
    };
    format!(
        "{heading}\nCapabilities:\n    64-bit files, 64-bit inums, 64-bit timestamps, 64-bit long ints,\n    \
         symlinks, symtimes, hardlinks, IPv6, no batchfiles, inplace, ACLs,\n    xattrs, no iconv, no crtimes\n\n"
    )
}
