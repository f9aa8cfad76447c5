//! xtask as cargo's wrapper for the compiler (`RUSTC_WORKSPACE_WRAPPER`).
//!
//! The profile `dev` optimises the libraries through which daemons and simulators move data. Cargo then also optimises
//! those packages' test binaries, which takes far longer than their tests run. A profile cannot tell the two apart.
use std::{
    env,
    ffi::OsString,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, ExitCode},
};

/// Replaces this process with the compiler if cargo has started it as the wrapper, and otherwise returns `None`.
pub(crate) fn run_if_wrapper() -> Option<ExitCode> {
    let words: Vec<OsString> = env::args_os().skip(1).collect();
    let (program, arguments) = words.split_first()?;
    if Path::new(program).file_name()? != "rustc" {
        return None;
    }
    let mut compiler = Command::new(program);
    compiler.args(arguments);
    let is_test = arguments.iter().any(|argument| argument == "--test");
    if is_test && env::var("CARGO_CRATE_NAME").is_ok_and(|name| UNOPTIMISED.contains(&name.as_str())) {
        // The last of two such options applies.
        compiler.arg("-Copt-level=0");
    }
    if env::var_os(NO_OPTIMISATION).is_some() {
        compiler.args(["-Copt-level=0", "-Cdebug-assertions=off", "--cap-lints=allow"]);
    }
    eprintln!("xtask: cannot start {}: {}", program.display(), compiler.exec());
    Some(ExitCode::FAILURE)
}

/// If this variable is set, every crate of the workspace is compiled as quickly as possible. Another profile would also
/// compile the third-party crates again.
pub(crate) const NO_OPTIMISATION: &str = "DWCP_NO_OPTIMISATION";

/// The test binaries that compute little themselves. A library's unit tests have the library's name.
const UNOPTIMISED: [&str; 17] = [
    "dataplane",
    "dwcp_abi",
    "dwcp_baselines",
    "dwcp_compression",
    "dwcp_consensus",
    "dwcp_crdt",
    "dwcp_dataplane",
    "dwcp_engine",
    "dwcp_fstree",
    "dwcp_ratesim",
    "dwcp_scheduler",
    "dwcp_swarm",
    "dwcp_sys",
    "dwcp_transfersim",
    "dwcp_wan",
    "sys",
    "tree",
];
