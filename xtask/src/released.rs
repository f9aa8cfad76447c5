//! Builds the programs of earlier releases from the git history, for the tests of mixed versions and for benchmarks.
//! The programs stay in the user's cache directory, because a release never changes and takes a long time to build.
use std::{
    env, fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::shell;

/// A released version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Release {
    pub(crate) version: &'static str,
    commit: &'static str,
}

/// The releases, newest first. Version 0.1.0 is omitted, because it has neither orders nor `dwcp sync`.
const RELEASES: [Release; 5] = [
    Release { version: "0.6.0", commit: "21d37929" },
    Release { version: "0.5.0", commit: "a234aaf6" },
    Release { version: "0.4.0", commit: "97491d4d" },
    Release { version: "0.3.0", commit: "79be98b0" },
    Release { version: "0.2.0", commit: "49ec2882" },
];

/// The release that CI runs beside this build, and the reference of the benchmarks.
pub(crate) const LAST: Release = RELEASES[0];

/// The newest release whose nodes this build refuses.
pub(crate) const OUTDATED: Release = RELEASES[1];

/// Finds a release by its version or its tag.
///
/// # Errors
/// A message that lists the known versions.
pub(crate) fn find(version: &str) -> Result<Release, String> {
    let number = version.trim_start_matches('v');
    RELEASES.into_iter().find(|release| release.version == number).ok_or_else(|| {
        let known = RELEASES.map(|release| release.version).join(", ");
        format!("there is no release '{version}'; choose one of {known}")
    })
}

impl Release {
    /// The directory with the programs in this profile, if they have been built.
    pub(crate) fn cached(self, profile: &str) -> Option<PathBuf> {
        let directory = cache_directory().join(self.version).join(profile);
        PROGRAMS.iter().all(|name| directory.join(name).is_file()).then_some(directory)
    }

    /// Returns the directory with the programs in one of this release's own Cargo profiles, and builds them if they are
    /// missing.
    ///
    /// # Errors
    /// The commit is not in this clone, or the build fails.
    pub(crate) fn programs(self, profile: &str) -> Result<PathBuf> {
        self.cached_or_built(profile, |source| {
            let mut cargo = shell::cargo(["build", "--locked", "--profile", profile]);
            cargo.args(["--package", "dwcp-cli", "--package", "dwcp-control", "--package", "dwcp-dataplane"]);
            // The releases have most dependencies in common, so they share a target directory.
            let target = shell::target().join("released");
            cargo.env("CARGO_TARGET_DIR", &target).env("CARGO_INCREMENTAL", "0");
            shell::run(cargo.current_dir(source))?;
            Ok(target.join(profile))
        })
    }

    /// Returns the cached programs with this name. If they are missing, `build` gets the release's source, and returns
    /// the directory in which it has built them.
    ///
    /// # Errors
    /// The commit is not in this clone, or the build fails.
    pub(crate) fn cached_or_built(
        self,
        name: &str,
        build: impl FnOnce(&Path) -> Result<PathBuf>,
    ) -> Result<PathBuf> {
        if let Some(cached) = self.cached(name) {
            return Ok(cached);
        }
        let cached = cache_directory().join(self.version).join(name);
        let source = self.unpack()?;
        store(&build(&source)?, &cached).with_context(|| cached.display().to_string())?;
        fs::remove_dir_all(&source).with_context(|| source.display().to_string())?;
        Ok(cached)
    }

    /// Writes the release's source into the target directory, and returns its path.
    fn unpack(self) -> Result<PathBuf> {
        let source = shell::target().join(format!("release-{}", self.commit));
        fs::create_dir_all(&source).with_context(|| source.display().to_string())?;
        let archive = source.join("source.tar");
        shell::run_quietly(shell::command("git").args(["archive", self.commit, "--output"]).arg(&archive))
            .context("the release is not in this clone; run `git fetch --unshallow`")?;
        // With the commit's modification times, cargo would take another release's crates to be up to date.
        shell::run_quietly(
            shell::command("tar").args(["--extract", "--touch", "--file"]).arg(&archive).current_dir(&source),
        )?;
        Ok(source)
    }
}

fn store(built: &Path, cached: &Path) -> std::io::Result<()> {
    fs::create_dir_all(cached)?;
    for name in PROGRAMS {
        // An interrupted copy must not count as a program.
        let partial = cached.join(format!(".{name}.new"));
        fs::copy(built.join(name), &partial)?;
        fs::rename(partial, cached.join(name))?;
    }
    Ok(())
}

/// Follows the XDG Base Directory Specification, which ignores relative paths.
fn cache_directory() -> PathBuf {
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    cache.unwrap_or_else(shell::target).join("dwcp-releases")
}

const PROGRAMS: [&str; 3] = ["dwcp", "dwcp-control", "dwcp-dataplane"];

#[cfg(test)]
mod tests {
    use super::*;

    /// The benchmarks and CI would otherwise go on comparing with an earlier release.
    #[test]
    fn the_last_release_is_the_newest_recorded_one() {
        let numbers =
            |version: &str| version.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>().ok();
        let recorded = fs::read_dir(shell::root().join("tests/tests/compat/release")).unwrap();
        let newest = recorded.filter_map(|entry| numbers(entry.unwrap().file_name().to_str()?)).max();
        assert_eq!(numbers(LAST.version), newest);
    }

    #[test]
    fn a_release_is_found_by_version_or_tag() {
        assert_eq!(find("0.4.0").unwrap().commit, "97491d4d");
        assert_eq!(find("v0.3.0"), find("0.3.0"));
        assert!(find("0.9.0").unwrap_err().contains("0.6.0, 0.5.0, 0.4.0, 0.3.0, 0.2.0"));
    }
}
