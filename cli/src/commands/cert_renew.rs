//! `dwcp cert renew`: generates a new key and certificate for the HTTPS interface. It needs no daemon, but a running
//! one supplies the file paths and notices the change. The previous files are kept with the suffix `.old`.
use std::fs::OpenOptions;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dwcp_api::{Applied, CERTIFICATE_RENEWAL_UNIT, Timestamp};
use dwcp_sys::fs::{Durability, PRIVATE, Replacement, parent};
use dwcp_sys::identity::STATE_DIRECTORY;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use serde::Serialize;
use x509_parser::extensions::GeneralName;

use crate::applied;
use crate::arguments::Renew;
use crate::configuration::Node;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;

/// Output of `cert renew --json`.
#[derive(Debug, Serialize)]
struct Renewed {
    schema: &'static str,
    dry_run: bool,
    certificate: PathBuf,
    key: PathBuf,
    names: Vec<String>,
    signed_by: String,
    expires_at: Timestamp,
}

/// Paths of the certificate and the key.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// The running node uses other files until it restarts.
    is_for_next_start: bool,
}

pub(super) async fn run(context: &Context, arguments: &Renew) -> Result<Code, CliError> {
    let Files { certificate, key, is_for_next_start } = files(context, arguments).await?;
    let previous = Previous::read(&certificate)?;
    check_is_key(&key)?;
    // A certificate is of no use without its key, so it then counts as missing.
    if arguments.if_missing
        && key.exists()
        && let Some(existing) = previous.as_ref()
    {
        existing.check_fulfils(arguments, &certificate)?;
        let kept = Renewed {
            schema: SCHEMA,
            dry_run: arguments.dry_run,
            certificate,
            key,
            names: existing.names.clone(),
            signed_by: existing.signer().to_owned(),
            expires_at: existing.expires_at,
        };
        return report(context, &Applied::unchanged(kept), "");
    }
    if arguments.ca.is_none()
        && !arguments.self_signed
        && previous.as_ref().is_some_and(|it| !it.is_self_signed())
    {
        return Err(CliError::usage(format!("{} is signed by a CA", certificate.display()))
            .with_hint("sign the new one with --ca FILE --ca-key FILE, or use --self-signed"));
    }
    let names = names(context, arguments, previous.as_ref()).await;
    let now = SystemTime::now();
    let until = now + Duration::from_secs(u64::from(arguments.days) * 24 * 3600);
    let (pem, key_pem) = certify(arguments, &names, now, until)?;
    if !arguments.dry_run {
        replace(&key, key_pem.as_bytes(), KEY_MODE)?;
        replace(&certificate, pem.as_bytes(), CERTIFICATE_MODE)?;
    }
    let signed_by = arguments.ca.as_ref().map_or_else(|| "itself".into(), |ca| ca.display().to_string());
    let renewed = Renewed {
        schema: SCHEMA,
        dry_run: arguments.dry_run,
        certificate,
        key,
        names,
        signed_by,
        expires_at: Timestamp::from(until),
    };
    let note = match (is_for_next_start, previous.is_some()) {
        (true, _) => "control will use it after its next restart; until then it uses other files",
        (false, true) => {
            "a running daemon uses it within 5 s; the previous files are kept with the suffix .old"
        }
        (false, false) => "this is the first certificate: a running daemon opens api.tls_listen within 5 s",
    };
    report(context, &Applied::changed(renewed), note)
}

/// Finds the paths. A running node takes precedence, because it may use another configuration or have overrides. It is
/// queried only through its Unix socket: any other responder could make root write to arbitrary paths.
async fn files(context: &Context, arguments: &Renew) -> Result<Files, CliError> {
    if arguments.config.is_none() && context.has_address() {
        return Err(CliError::usage("--addr: a certificate must be generated on the host that uses it")
            .with_hint("run it there without --addr, or specify a local configuration with --config FILE"));
    }
    if arguments.config.is_some() || !context.has_socket() {
        return configured_files(context, arguments).await;
    }
    let document = context.client()?.config().await?;
    // The socket may belong to another node than the one that the operator means.
    if let Some(state) = &arguments.state_dir {
        let status = context.client()?.status().await?;
        let real = |path: &Path| path.canonicalize().ok();
        if status.state_directory.as_ref().is_some_and(|running| real(Path::new(running)) != real(state)) {
            return configured_files(context, arguments).await;
        }
    }
    let file = |name: &str| {
        let file = document.config[name].as_str().map(PathBuf::from);
        file.ok_or_else(|| {
            CliError::general(format!("the node does not report {name}"))
                .with_hint("specify its configuration with --config FILE")
        })
    };
    Ok(Files {
        certificate: file(CERTIFICATE_SETTING)?,
        key: file(KEY_SETTING)?,
        is_for_next_start: document
            .restart_required
            .iter()
            .any(|it| it == CERTIFICATE_SETTING || it == KEY_SETTING),
    })
}

/// Finds the paths in the configuration file.
async fn configured_files(context: &Context, arguments: &Renew) -> Result<Files, CliError> {
    let node = match &arguments.state_dir {
        Some(state) => Node::starting(arguments.config.as_deref(), state),
        None => Node::find(context, Path::new(STATE_DIRECTORY)).await,
    };
    let loaded = node.require(arguments.config.as_deref())?;
    let is_packaged =
        loaded.files.is_empty() || loaded.files.iter().any(|file| dwcp_config::is_default_location(file));
    let are_given = [CERTIFICATE_SETTING, KEY_SETTING].iter().all(|key| loaded.origins.contains_key(*key));
    // The defaults would be the packaged node's files.
    if arguments.state_dir.is_none() && !is_packaged && !are_given {
        return Err(CliError::usage("this configuration does not name its certificate, so the path depends on the node's state directory")
            .with_hint(format!("add --state-dir DIR, which is {STATE_DIRECTORY} unless the node was given another")));
    }
    let security = loaded.config.security;
    Ok(Files { certificate: security.certificate_file, key: security.key_file, is_for_next_start: false })
}

fn report(context: &Context, result: &Applied<Renewed>, note: &str) -> Result<Code, CliError> {
    let state = format!("The certificate {} already exists", result.document.certificate.display());
    applied::report(context, result, &state, |renewed| print_renewed(context, renewed, note))?;
    Ok(Code::Ok)
}

fn print_renewed(context: &Context, renewed: &Renewed, note: &str) -> Result<(), CliError> {
    let verb = if renewed.dry_run { "would be created" } else { "created" };
    let (file, names) = (renewed.certificate.display(), renewed.names.join(", "));
    output::result(&format!(
        "{file} {verb} for {names}, signed by {}, until {}\n",
        renewed.signed_by, renewed.expires_at
    ))?;
    if !renewed.dry_run {
        context.note(note);
    }
    Ok(())
}

/// Details of an existing certificate.
struct Previous {
    names: Vec<String>,
    subject: String,
    issuer: String,
    expires_at: Timestamp,
}

impl Previous {
    /// Returns `None` if the file does not exist. An unparsable file is an error, because it may hold something else.
    fn read(file: &Path) -> Result<Option<Self>, CliError> {
        let Some(bytes) = read_if_exists(file)? else { return Ok(None) };
        let wrong = || {
            CliError::general(format!("{} holds no certificate", file.display()))
                .with_hint("move the file away and retry")
        };
        let (_, pem) = x509_parser::pem::parse_x509_pem(&bytes).map_err(|_| wrong())?;
        let parsed = pem.parse_x509().map_err(|_| wrong())?;
        let alternatives = parsed.subject_alternative_name().ok().flatten();
        let names = alternatives.iter().flat_map(|extension| &extension.value.general_names);
        Ok(Some(Self {
            names: names.filter_map(name).collect(),
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            expires_at: Timestamp::from_unix_ms(
                u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0) * 1000,
            ),
        }))
    }

    fn is_self_signed(&self) -> bool {
        self.subject == self.issuer
    }

    fn signer(&self) -> &str {
        if self.is_self_signed() { "itself" } else { &self.issuer }
    }

    /// Fails if the certificate in `file` differs from the requested one. `--if-missing` never replaces a certificate,
    /// because clients may have pinned it.
    fn check_fulfils(&self, arguments: &Renew, file: &Path) -> Result<(), CliError> {
        let has_signer = match &arguments.ca {
            Some(ca) => Self::read(ca)?.ok_or_else(|| not_pem(ca, "CA certificate"))?.subject == self.issuer,
            None => !arguments.self_signed || self.is_self_signed(),
        };
        // An address has several spellings, and the certificate has the canonical one.
        let canonical =
            |name: &String| name.parse().map_or_else(|_| name.clone(), |ip: IpAddr| ip.to_string());
        let mut wanted = arguments.name.iter().map(canonical);
        let difference = if let Some(name) = wanted.find(|name| !self.names.contains(name)) {
            format!("lacks the name {name}")
        } else if !has_signer {
            format!("is signed by {}", self.signer())
        } else if !self.is_self_signed() && self.expires_at <= Timestamp::from(SystemTime::now()) {
            // The node renews a self-signed certificate by itself, and may store the result in another file.
            format!("expired at {}", self.expires_at)
        } else {
            return Ok(());
        };
        let message = output::plain(&format!("{} exists, but {difference}", file.display()));
        Err(CliError::new(Code::Refused, message).with_hint("omit --if-missing to replace it"))
    }
}

/// Refuses to overwrite a file that is not a private key.
fn check_is_key(key: &Path) -> Result<(), CliError> {
    match read_if_exists(key)? {
        Some(bytes) if !bytes.windows(KEY_MARK.len()).any(|window| window == KEY_MARK) => {
            Err(CliError::general(format!("{} holds no private key", key.display()))
                .with_hint("move the file away and retry"))
        }
        _ => Ok(()),
    }
}

/// Returns `None` if the file does not exist.
fn read_if_exists(file: &Path) -> Result<Option<Vec<u8>>, CliError> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(file, &error)),
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = || <[u8; 4]>::try_from(*bytes).ok().map(IpAddr::from);
            let address = v4().or_else(|| <[u8; 16]>::try_from(*bytes).ok().map(IpAddr::from))?;
            Some(address.to_string())
        }
        _ => None,
    }
}

async fn names(context: &Context, arguments: &Renew, previous: Option<&Previous>) -> Vec<String> {
    if !arguments.name.is_empty() {
        return arguments.name.clone();
    }
    let mut names = previous.map(|previous| previous.names.clone()).unwrap_or_default();
    if names.is_empty() {
        names.extend(nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()));
        names.push("localhost".to_owned());
    }
    // With --config, the running node may be another one. A CA signs no name on the word of the unprivileged daemon.
    if arguments.config.is_none() && arguments.ca.is_none() && context.has_socket() {
        let host = cluster_host(context).await;
        names.extend(host.filter(|host| !names.contains(host) && alternative(host).is_ok()));
    }
    names
}

/// The host name or address at which the other members reach this node, if it is in a cluster.
async fn cluster_host(context: &Context) -> Option<String> {
    let cluster = context.client().ok()?.cluster_members().await.ok()?;
    let own = cluster.members.iter().find(|member| member.replica == cluster.replica)?;
    let (host, _port) = own.address.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Generates the certificate and its key as PEM. Uses ECDSA on P-256, which every TLS 1.3 client must support (RFC
/// 8446, section 9.1).
fn certify(
    arguments: &Renew,
    names: &[String],
    from: SystemTime,
    until: SystemTime,
) -> Result<(String, String), CliError> {
    let wrong = |error: rcgen::Error| CliError::general(format!("cannot generate the certificate: {error}"));
    let mut params = CertificateParams::default();
    for name in names {
        params.subject_alt_names.push(alternative(name)?);
    }
    if let Some(first) = names.first() {
        params.distinguished_name.push(rcgen::DnType::CommonName, first.as_str());
    }
    // Client clocks may be slightly behind.
    params.not_before = (from - CLOCK_SLACK).into();
    params.not_after = until.into();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().map_err(wrong)?;
    let certificate = match (&arguments.ca, &arguments.ca_key) {
        (Some(ca), Some(ca_key)) => {
            let signer = KeyPair::from_pem(&read(ca_key)?).map_err(|_| not_pem(ca_key, "private key"))?;
            let authority =
                Issuer::from_ca_cert_pem(&read(ca)?, signer).map_err(|_| not_pem(ca, "CA certificate"))?;
            params.signed_by(&key, &authority).map_err(wrong)?
        }
        _ => {
            params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, CERTIFICATE_RENEWAL_UNIT);
            params.self_signed(&key).map_err(wrong)?
        }
    };
    Ok((certificate.pem(), key.serialize_pem()))
}

fn alternative(name: &str) -> Result<SanType, CliError> {
    if let Ok(address) = name.parse() {
        return Ok(SanType::IpAddress(address));
    }
    let wrong = || CliError::usage(format!("--name: '{name}' is neither a host name nor an address"));
    let fits = (1..=253).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._*".contains(c));
    if !fits {
        return Err(wrong());
    }
    Ok(SanType::DnsName(name.try_into().map_err(|_| wrong())?))
}

/// Replaces a file and keeps the previous one. Owner and group are preserved, so that the daemon can read it.
fn replace(file: &Path, bytes: &[u8], mode: u32) -> Result<(), CliError> {
    write_new(file, bytes, mode).map_err(|error| unusable(file, &error))
}

fn write_new(file: &Path, bytes: &[u8], mode: u32) -> std::io::Result<()> {
    let directory = parent(file);
    create_directories(directory)?;
    let replacement = Replacement::create(file, with_ending(file, ".new"), PRIVATE)?;
    let mut new = replacement.file();
    let owner = std::fs::metadata(file).or_else(|_| std::fs::metadata(directory))?;
    let own = new.metadata()?;
    if (owner.uid(), owner.gid()) != (own.uid(), own.gid()) {
        std::os::unix::fs::fchown(new, Some(owner.uid()), Some(owner.gid()))?;
    }
    new.write_all(bytes)?;
    new.set_permissions(std::fs::Permissions::from_mode(mode))?;
    if file.exists() {
        let previous = with_ending(file, ".old");
        remove(&previous)?;
        std::fs::hard_link(file, &previous)?;
    }
    replacement.commit(Durability::Synced)
}

/// Creates missing directories with the group of the nearest existing one. The daemon is in that group and must be able
/// to reach the key.
fn create_directories(directory: &Path) -> std::io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let above = parent(directory);
    create_directories(above)?;
    std::fs::create_dir(directory)?;
    // A user who can write to the parent could have swapped in a symlink.
    let no_link = nix::fcntl::OFlag::O_NOFOLLOW.bits();
    let made = OpenOptions::new().read(true).custom_flags(no_link).open(directory)?;
    if nix::unistd::geteuid().is_root() {
        std::os::unix::fs::fchown(&made, None, Some(std::fs::metadata(above)?.gid()))?;
    }
    made.set_permissions(std::fs::Permissions::from_mode(DIRECTORY_MODE))
}

fn remove(file: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn with_ending(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn read(file: &Path) -> Result<String, CliError> {
    std::fs::read_to_string(file).map_err(|error| unusable(file, &error))
}

fn unusable(file: &Path, error: &std::io::Error) -> CliError {
    let failure = CliError::general(format!("{}: {error}", file.display()));
    if error.kind() == std::io::ErrorKind::PermissionDenied {
        return CliError { code: Code::Permission, ..failure }.with_hint("use sudo");
    }
    failure
}

fn not_pem(file: &Path, what: &str) -> CliError {
    CliError::general(format!("{} holds no usable {what} (PEM)", file.display()))
}

const SCHEMA: &str = "dwcp.cert-renew/1";
const CERTIFICATE_SETTING: &str = "security.tls.cert_file";
const KEY_SETTING: &str = "security.tls.key_file";
/// Occurs in every PEM private key.
const KEY_MARK: &[u8] = b"PRIVATE KEY";
/// Group-readable, because the daemon runs unprivileged as a member of the group.
const KEY_MODE: u32 = 0o640;
const CERTIFICATE_MODE: u32 = 0o644;
/// Set explicitly, regardless of root's umask.
const DIRECTORY_MODE: u32 = 0o755;
const CLOCK_SLACK: Duration = Duration::from_secs(3600);
