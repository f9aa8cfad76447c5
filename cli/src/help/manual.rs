//! The location of the manual, with which each full help page and each manual page ends.
use std::path::Path;

use clap::Command;

/// Adds the location to the notes of the full page.
pub(crate) fn with_manual(command: Command) -> Command {
    let program = std::env::current_exe().unwrap_or_default();
    let notes = command.get_after_long_help().map(|notes| format!("{}\n\n", notes.ansi()));
    command.after_long_help(format!("{}Manual: {}", notes.unwrap_or_default(), location(&program)))
}

/// An installed program is `PREFIX/bin/dwcp`. The pages for man(1) are generated before the installation, so the other
/// text must hold for them too.
fn location(program: &Path) -> String {
    let installed = program.ancestors().nth(2).map(|prefix| prefix.join(INDEX));
    match installed.filter(|index| index.is_file()) {
        Some(index) => index.display().to_string(),
        None => format!("docs/README.md in the source, or PREFIX/{INDEX}"),
    }
}

const INDEX: &str = "share/doc/dwcp/docs/README.md";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_installed_manual_is_preferred_to_the_source() {
        let prefix = tempfile::tempdir().unwrap();
        let program = prefix.path().join("bin/dwcp");
        assert!(location(&program).starts_with("docs/README.md in the source"));
        let index = prefix.path().join("share/doc/dwcp/docs/README.md");
        std::fs::create_dir_all(index.parent().unwrap()).unwrap();
        std::fs::write(&index, "").unwrap();
        assert_eq!(Path::new(&location(&program)), index);
    }
}
