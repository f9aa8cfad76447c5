//! The files that decide what an ssh login runs. A confined key that could change one of them could lift its own
//! confinement.
use std::collections::BTreeSet;
use std::env;
use std::path::{Path, PathBuf};

use dwcp_dataplane::sync_node::OwnPaths;
use nix::unistd::{User, geteuid};

/// The files of the login whose home directory is `home`, and of the account that runs this process. With sudo, these
/// are two accounts.
pub(crate) fn paths(home: Option<&Path>) -> OwnPaths {
    let of_account = User::from_uid(geteuid()).ok().flatten().map(|user| user.dir);
    let homes = [home.map(Path::to_owned), env::home_dir(), of_account].into_iter().flatten();
    let homes: BTreeSet<PathBuf> = homes.filter(|home| home.is_absolute()).collect();
    let mut read_only = vec![PathBuf::from("/etc/ssh")];
    for home in &homes {
        read_only.extend(IN_HOME.iter().map(|name| home.join(name)));
    }
    // These variables move the start-up files of bash, sh and zsh.
    read_only.extend(["BASH_ENV", "ENV"].into_iter().filter_map(env::var_os).map(PathBuf::from));
    if let Some(directory) = env::var_os("ZDOTDIR").map(PathBuf::from) {
        read_only
            .extend(IN_HOME.iter().filter(|name| name.starts_with(".z")).map(|name| directory.join(name)));
    }
    read_only.extend(programs());
    read_only.retain(|path| path.is_absolute());
    let secret = homes.iter().map(|home| home.join(".ssh")).collect();
    OwnPaths { secret, read_only, ..OwnPaths::default() }
}

/// This program, and each place at which the shell could find another one under its name.
fn programs() -> Vec<PathBuf> {
    let invoked = PathBuf::from(env::args_os().next().unwrap_or_default());
    let mut programs = Vec::from_iter(env::current_exe());
    if invoked.components().count() > 1 {
        programs.extend(std::path::absolute(&invoked));
    } else if invoked.file_name().is_some()
        && let Some(search_path) = env::var_os("PATH")
    {
        // An empty or relative entry starts at the working directory.
        let candidates = env::split_paths(&search_path).map(|directory| directory.join(&invoked));
        programs.extend(candidates.filter_map(|path| std::path::absolute(path).ok()));
    }
    programs
}

const IN_HOME: &[&str] = &[
    // sshd runs a forced command with the account's shell, which reads these files first.
    ".bash_aliases",
    ".bash_login",
    ".bash_logout",
    ".bash_profile",
    ".bashrc",
    ".bashrc.d",
    ".config/fish",
    ".cshrc",
    ".kshrc",
    ".login",
    ".logout",
    ".mkshrc",
    ".profile",
    ".shrc",
    ".tcshrc",
    ".zlogin",
    ".zlogout",
    ".zprofile",
    ".zshenv",
    ".zshrc",
    // These admit other logins, or run programs at a login.
    ".config/environment.d",
    ".config/systemd",
    ".k5login",
    ".local/share/systemd",
    ".pam_environment",
    ".rhosts",
    ".shosts",
    // `dwcp sync` runs the program that it has installed here, and records its confirmations there.
    ".cache/dwcp",
    ".local/state/dwcp",
];
