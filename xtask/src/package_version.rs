//! The version of the Debian package. Each development build sorts above the earlier ones and below the release that it
//! leads to, so that apt and `dwcp upgrade` accept it and later accept that release (deb-version(7)).
use std::path::Path;

use anyhow::Result;

use crate::shell;

/// The package version for the crate version `version`, built from the checkout `source`.
///
/// # Errors
/// The source is not a git checkout, and `date` fails.
pub(crate) fn of(version: &str, source: &Path) -> Result<String> {
    // In Debian's order a tilde marks a prerelease. A hyphen would start a revision, which sorts above the release.
    let debian = version.replace('-', "~");
    if !version.ends_with("-dev") {
        return Ok(debian);
    }
    if let Some(commit) = describe_commit(source) {
        return Ok(format!("{debian}+git{commit}"));
    }
    // A source archive has no commit, so the time of the build orders its packages.
    let now = shell::run_quietly(shell::command("date").arg("--utc").arg(format!("+{TIME_FORMAT}")))?;
    Ok(format!("{debian}+git{}", now.trim()))
}

/// The commit's time, its number of ancestors, and its hash. The time comes first, because a shallow clone has fewer
/// ancestors. The number orders commits that have the same time, as those of one rebase do.
fn describe_commit(source: &Path) -> Option<String> {
    let git = |arguments: &[&str]| {
        let output =
            shell::try_output(shell::command("git").current_dir(source).env("TZ", "UTC").args(arguments));
        output.map(|text| text.trim().to_owned())
    };
    // An unpacked archive may be inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let date = format!("--date=format-local:{TIME_FORMAT}");
    let time = git(&["log", "-1", "--no-show-signature", "--format=%cd", &date])?;
    let ancestors = git(&["rev-list", "--count", "HEAD"])?;
    let hash = git(&["rev-parse", "--short=12", "HEAD"])?;
    Some(format!("{time}.{ancestors}.{hash}"))
}

const TIME_FORMAT: &str = "%Y%m%d%H%M%S";

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn development_builds_sort_between_the_releases_and_by_commit() {
        if shell::find("dpkg").is_none() {
            println!("skipped: this system has no dpkg");
            return;
        }
        let source = std::env::temp_dir().join(format!("dwcp-package-version-{}", std::process::id()));
        fs::create_dir_all(&source).unwrap();
        fs::write(source.join("Cargo.toml"), "").unwrap();
        let version = |crate_version| of(crate_version, &source).unwrap();
        let archive = version("0.3.0-dev");
        let git = |words: &str, date: &str| {
            let mut git = shell::command("git");
            git.current_dir(&source).env("GIT_COMMITTER_DATE", date).env("GIT_CONFIG_GLOBAL", "/dev/null");
            shell::run_quietly(
                git.args(["-c", "user.name=a", "-c", "user.email=a@localhost"]).args(words.split(' ')),
            )
        };
        git("init", "").and_then(|_| git("add Cargo.toml", "")).unwrap();
        let mut versions = vec![version("0.1.0"), version("0.2.0")];
        // The last commit is the latest, although its local time is the earliest.
        for date in ["2020-01-02T03:04:05+0000"; 4].into_iter().chain(["2020-01-02T01:00:00-0800"]) {
            git("commit --allow-empty --message=a", date).unwrap();
            versions.push(version("0.3.0-dev"));
        }
        assert!(versions[2].starts_with("0.3.0~dev+git20200102030405.1."), "{versions:?}");
        versions.extend([archive, version("0.3.0-rc.1"), version("0.3.0")]);
        for pair in versions.windows(2) {
            shell::run_quietly(shell::command("dpkg").args(["--compare-versions", &pair[0], "lt", &pair[1]]))
                .unwrap();
        }
        fs::remove_dir_all(source).unwrap();
    }
}
