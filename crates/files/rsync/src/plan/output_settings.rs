//! Turns the options that concern the output into the settings of a [`Printer`].
use dwcp_abi::options::{Opt, SEND};
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use crate::arguments::{ParsedOptions, RsyncOptions};
use crate::mode;
use crate::output::{
    Backups, Console, Flow, Format, Info, LogFile, Notation, Printer, Scope, Settings, Verbosity,
};

impl RsyncOptions<SEND> {
    /// The printer for `send` and `fetch`, whose `-v` does not list the changes.
    pub fn printer(&self, verbosity: Verbosity, flow: Flow) -> Result<Printer, CliError> {
        printer(&self.0, Verbosity { level: 0, ..verbosity }, flow)
    }
}

/// Checks the options of the output, and opens the log file.
pub(super) fn printer(parsed: &ParsedOptions, verbosity: Verbosity, flow: Flow) -> Result<Printer, CliError> {
    let info = info_levels(parsed, verbosity.level)?;
    let given = |option| parsed.value(option).map(|format| format.to_string_lossy());
    let implied = match parsed.has(Opt::Itemize) {
        true => Some(ITEMIZED),
        false => (info.name > 0).then_some("%n%L"),
    };
    let format = given(Opt::OutFormat).or(implied.map(Into::into));
    let log_format = Format::parse("log-file-format", &given(Opt::LogFormat).unwrap_or(ITEMIZED.into()))?;
    // Only in rsync mode does `-vv` list the unchanged entries.
    let requested = if mode::is_rsync() { info } else { info_levels(parsed, 0)? };
    let notation =
        Notation(parsed.count(Opt::HumanReadable) + usize::from(!parsed.was_negated(Opt::HumanReadable)));
    let has_meter = mode::is_rsync() && info.progress > 0 && !parsed.has(Opt::DryRun);
    let scope = if info.progress > 1 { Scope::Transfer } else { Scope::File };
    let settings = Settings {
        info,
        format: format.map(|format| Format::parse("out-format", &format)).transpose()?,
        lists_unchanged: parsed.count(Opt::Itemize) > 1 || requested.name > 1,
        lists_skipped: requested.skip > 0,
        has_link_dest: parsed.has(Opt::LinkDest),
        notation,
        console: console(parsed, verbosity)?,
        meter_scope: has_meter.then_some(scope),
        backups: if info.backup > 0 { backups(parsed) } else { None },
        flow,
        log: parsed.value(Opt::LogFile).map(|path| (LogFile::open(path), log_format)),
    };
    if settings.prints_checksums() {
        check_checksum_choice(parsed)?;
    }
    Ok(Printer::new(settings))
}

/// `verbosity` is the number of `-v`. As in rsync, `--info` overrides the other options wherever it stands.
fn info_levels(parsed: &ParsedOptions, verbosity: u8) -> Result<Info, CliError> {
    let verbosity = if parsed.has(Opt::NotVerbose) { 0 } else { verbosity };
    // In rsync, `--progress` also lists the files.
    let listing = verbosity.max((mode::is_rsync() && parsed.has(Opt::Progress)).into());
    let mut info = Info {
        backup: verbosity.saturating_sub(1),
        del: verbosity,
        flist: listing,
        name: listing,
        nonreg: 1,
        progress: parsed.has(Opt::Progress).into(),
        skip: verbosity.saturating_sub(1),
        stats: if parsed.has(Opt::Stats) { 2 } else { verbosity.min(1) },
    };
    for flags in parsed.all(Opt::Info) {
        let flags = flags.to_string_lossy().to_lowercase();
        flags.split(',').filter(|flag| !flag.is_empty()).try_for_each(|flag| info.set(flag))?;
    }
    Ok(info)
}

fn console(parsed: &ParsedOptions, verbosity: Verbosity) -> Result<Console, CliError> {
    let mode = parsed.value(Opt::Stderr).map(|mode| plain(&mode.to_string_lossy()));
    // rsync accepts any abbreviation. All messages pass through the client, so two of its modes are the same.
    let uses_stderr = match mode.as_deref() {
        None => parsed.has(Opt::MessagesToStderr),
        Some(mode) if "errors".starts_with(mode) || "client".starts_with(mode) => false,
        Some(mode) if "all".starts_with(mode) => true,
        Some(mode) => {
            return Err(CliError::usage(format!("--stderr: '{mode}' is not errors, all or client")));
        }
    };
    Ok(Console {
        verbosity,
        uses_stderr,
        has_8_bits: parsed.has(Opt::EightBitOutput),
        is_result: parsed.has(Opt::DryRun),
    })
}

/// Returns `None` if there are no backups, or if the items do not show which entries get one. With a basis, a new
/// file can look like a changed one.
fn backups(parsed: &ParsedOptions) -> Option<Backups> {
    let given = |option| parsed.value(option).map(|value| plain(&value.to_string_lossy()));
    let directory = given(Opt::BackupDir).map(|directory| format!("{}/", directory.trim_end_matches('/')));
    let has_basis =
        [Opt::LinkDest, Opt::CopyDest, Opt::CompareDest].into_iter().any(|option| given(option).is_some());
    if directory.is_none() && !parsed.has(Opt::Backup) || parsed.has(Opt::DryRun) || has_basis {
        return None;
    }
    let suffix = given(Opt::Suffix).unwrap_or_else(|| if directory.is_some() { "" } else { "~" }.to_owned());
    Some(Backups { directory: directory.unwrap_or_default(), suffix })
}

/// Refuses options that ask `%C` for a sum other than MD5.
fn check_checksum_choice(parsed: &ParsedOptions) -> Result<(), CliError> {
    let choice = parsed.value(Opt::ChecksumChoice).map(|choice| choice.to_string_lossy().to_lowercase());
    if choice.is_none_or(|choice| choice.split(',').all(|name| name == "md5" || name == "auto")) {
        return Ok(());
    }
    Err(CliError::usage("%C prints only MD5 sums; omit --checksum-choice"))
}

const ITEMIZED: &str = "%i %n%L";
