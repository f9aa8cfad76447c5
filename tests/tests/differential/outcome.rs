//! Records what a command did, as lines that can be compared: its exit code, its output and the files afterwards.
//! Whatever is left out here is a row of docs/rsync-differences.md.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::differential::case::Case;
use crate::differential::host::Trouble;
use crate::differential::run::Observed;
use crate::differential::tree::EPOCH;
use crate::differential::{accounts, volumes};

pub(crate) fn lines(case: &Case, output: &Output, directory: &Path) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([format!("exit code {:?}", output.status.code())]);
    // After a failure, DWCP deletes and removes nothing.
    let has_failed = output.status.code() == Some(23);
    if has_failed
        && (case.has("--delete") && !case.has("--ignore-errors")
            || case.has("--force")
            || case.has("--remove-source-files"))
    {
        return lines;
    }
    let text = String::from_utf8_lossy(&output.stdout);
    lines.extend(
        text.lines()
            .filter(|line| !has_failed && case.trouble.is_none() && is_compared(case, line))
            .map(|line| format!("output {}", without_implied_acl(line))),
    );
    let mut first_names = HashMap::new();
    for (path, status) in entries(directory, Path::new("")) {
        let is_auxiliary = (path.starts_with("saved") || path == Path::new("tmp")) && status.is_dir();
        let is_empty_destination =
            path == Path::new("dst") && status.is_dir() && entries(directory, &path).is_empty();
        if status.is_file() || !(has_failed || is_auxiliary || is_empty_destination) {
            let first = first_names.entry((status.dev(), status.ino())).or_insert_with(|| path.clone());
            lines.insert(format!(
                "entry {path:?} {} inode of {first:?}",
                describe(case, &directory.join(&path), &status)
            ));
        }
    }
    lines
}

/// What DWCP did differently from rsync.
pub(crate) fn differences(case: &Case, rsync: &Observed, dwcp: &Observed) -> Vec<String> {
    // Both versions of a rule file protect names, so DWCP may keep more, which also shows in directories' times.
    let may_keep_more = case.has_changed_rules && (case.has("--delete") || case.has("--force"));
    // If a rule includes their names, rsync deletes the backups that it has just made.
    let deletes_backup = |line: &String| {
        line.starts_with("output *deleting") && ["~", ".old"].iter().any(|suffix| line.ends_with(suffix))
    };
    let may_keep_more = may_keep_more || rsync.lines.iter().any(deletes_backup);
    // DWCP does not replace a directory that a rule protects.
    let may_protect = may_keep_more || case.has("--filter=P") || case.has("--filter=protect");
    if may_protect && dwcp.errors.contains("a directory is in the way") {
        return Vec::new();
    }
    let missing =
        rsync.lines.difference(&dwcp.lines).filter(|line| !may_keep_more || line.contains(" mode 100"));
    let extra = dwcp.lines.difference(&rsync.lines).filter(|_| !may_keep_more);
    let mut differences: Vec<_> = missing
        .map(|line| format!("rsync: {line}"))
        .chain(extra.map(|line| format!("dwcp:  {line}")))
        .collect();
    // An unannounced deletion is a fault even if rsync has it too.
    let is_fault = |line: &&String| {
        line.starts_with("only the real run: *deleting") || !may_keep_more && !rsync.surprises.contains(*line)
    };
    differences.extend(dwcp.surprises.iter().filter(is_fault).chain(&dwcp.damaged).cloned());
    // DWCP also makes room if rsync deletes too late, but it deletes nothing after a failure.
    let may_differ = case.trouble == Some(Trouble::FullMirror)
        && (rsync.met_full_disk || !rsync.lines.contains("exit code Some(0)"));
    if rsync.met_full_disk != dwcp.met_full_disk && !may_differ {
        differences.push(format!("rsync reports a full disk: {}; dwcp does not agree", rsync.met_full_disk));
    }
    differences
}

/// The changes that only the dry run or only the real run lists.
pub(crate) fn surprises(case: &Case, dry_run: &Output, real_run: &Output) -> BTreeSet<String> {
    if !real_run.status.success() {
        return BTreeSet::new();
    }
    let [dry, real] = [dry_run, real_run].map(|output| {
        let text = String::from_utf8_lossy(&output.stdout);
        text.lines().filter(|line| is_compared(case, line)).map(str::to_owned).collect::<BTreeSet<_>>()
    });
    let only_dry = dry.difference(&real).map(|line| format!("only the dry run: {line}"));
    only_dry.chain(real.difference(&dry).map(|line| format!("only the real run: {line}"))).collect()
}

/// The digests of the regular files that have their final names.
pub(crate) type Contents = BTreeMap<PathBuf, blake3::Hash>;

pub(crate) fn contents(directory: &Path) -> Contents {
    let files = entries(directory, Path::new(""))
        .into_iter()
        .filter(|(path, status)| status.is_file() && !is_partial(path));
    files.map(|(path, _)| (path.clone(), blake3::hash(&fs::read(directory.join(path)).unwrap()))).collect()
}

/// The files that were torn or missing between two runs.
pub(crate) fn damaged(
    case: &Case,
    before: &Contents,
    between: &Contents,
    after: &Contents,
) -> BTreeSet<String> {
    if case.has("--inplace") || case.has("--append") {
        return BTreeSet::new();
    }
    let is_damaged =
        |path: &&PathBuf| between.get(*path) != before.get(*path) && between.get(*path) != after.get(*path);
    before
        .keys()
        .chain(between.keys())
        .filter(is_damaged)
        .map(|path| format!("neither old nor new: {path:?}"))
        .collect()
}

pub(crate) fn is_partial(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".dwcp."))
}

/// The mode is part of an ACL, so DWCP also lists a new mode as a new ACL.
fn without_implied_acl(line: &str) -> String {
    let mut line = line.to_owned();
    if line.get(5..6) == Some("p") && line.get(9..10) == Some("a") {
        line.replace_range(9..10, ".");
    }
    line
}

fn is_compared(case: &Case, line: &str) -> bool {
    let is_remark = ["created ", "cannot delete "].iter().any(|start| line.starts_with(start));
    // Either name of a file with two may be the one that is transferred.
    let may_be_link = case.has("-pH") && matches!(line.get(1..2), Some("f" | "D" | "S"));
    let has_basis = case.has_basis() && line.starts_with('c');
    // rsync lists a file a second time if its old part has differed.
    let is_repeated = case.has("--append") && (line.starts_with("<f..") || line.starts_with(">f.."));
    // DWCP lists a volume that it writes as a new file.
    let is_volume = case.has("--write-devices") && line.ends_with(volumes::NAME);
    // The mode and the ACL then contradict each other, and the programs choose different letters for the same result.
    let has_two_modes = case.has("-A") && case.has("--chmod");
    !is_remark && !has_two_modes && !is_volume && !is_repeated && !may_be_link && !has_basis
}

/// The entries below `path`, in order.
pub(crate) fn entries(root: &Path, path: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut names: BTreeSet<_> =
        fs::read_dir(root.join(path)).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    // The root is also the home directory, in which `dwcp sync` remembers its runs.
    names.retain(|name| path.join(name) != Path::new(".local"));
    let with_contents = |path: PathBuf| {
        let status = fs::symlink_metadata(root.join(&path)).unwrap();
        let below = if status.is_dir() { entries(root, &path) } else { Vec::new() };
        std::iter::once((path, status)).chain(below)
    };
    names.iter().map(|name| path.join(name)).flat_map(with_contents).collect()
}

pub(crate) fn describe(case: &Case, path: &Path, status: &Metadata) -> String {
    if let Some(volume) = volumes::describe(path) {
        return volume;
    }
    let (mut age, mut mode) = (status.mtime() - EPOCH, status.mode());
    // rsync leaves the time of a directory or a link alone if it is within the window.
    if case.has("--modify-window") && !status.is_file() {
        age = (age + 5) / 10 * 10;
    }
    // rsync makes a read-only file writable before it moves the file to its backup.
    if case.has("-b") || case.has("--backup-dir") {
        mode |= 0o200;
    }
    // Without -p, rsync gives a new file the mode of its basis.
    if case.has_basis() && !case.preserves_modes() && !status.is_dir() {
        mode &= !0o7777;
    }
    let time = if age < 86_400 { age.to_string() } else { "now".to_owned() };
    let name = path.to_string_lossy();
    let is_backup = name.ends_with('~') || name.contains("/saved/");
    // If rsync has to copy a backup, that keeps only the metadata that the options preserve.
    if is_backup && (case.has("--inplace") || case.has_destination_mount()) {
        return format!("backup {:?}", status.is_file().then(|| blake3::hash(&fs::read(path).unwrap())));
    }
    let content = if status.is_symlink() {
        format!("target {:?}", fs::read_link(path).unwrap())
    } else if status.is_file() || status.is_dir() {
        let hash = blake3::hash(&if status.is_file() { fs::read(path).unwrap() } else { Vec::new() });
        let attribute =
            dwcp_sys::xattr::value(File::open(path).unwrap(), c"user.test", &mut [0; 8]).map(<[u8]>::to_vec);
        format!(
            "content {:.8} attribute {:?} ACLs {}",
            hash.to_hex(),
            attribute.ok(),
            accounts::describe_acls(path)
        )
    } else {
        // Without -p, rsync gives a special file the mode of whatever it replaces.
        if case.has("--no-perms") {
            mode &= !0o7777;
        }
        // DWCP gives no special file a set-id bit.
        mode &= !0o6000;
        format!("device {}", status.rdev())
    };
    format!("mode {mode:o} owner {}:{} time {time} {content}", status.uid(), status.gid())
}
