//! `dwcp proofs`: lists, exports and verifies proofs of delivery.
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_api::TransferId;
use dwcp_fstree::Escaped;
use dwcp_proof::{Archive, Completeness, Digest, FILE_NAMES, NAMESPACE, Proof, Verified, digest_of};
use dwcp_sys::identity::Fingerprint;
use serde_json::json;

use crate::arguments::Proofs;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

pub(super) async fn run(context: &Context, command: Option<Proofs>) -> Result<Code, CliError> {
    match command.unwrap_or(Proofs::List) {
        Proofs::List => list(context).await,
        Proofs::Export { name, into } => {
            check_unused(&into)?;
            let name = match name.parse() {
                Ok(id) => name_of_sent(context, TransferId(id)).await?,
                Err(_) => name,
            };
            export(context, &name, &into).await.map(|()| Code::Ok)
        }
        Proofs::Verify { proof, signer, against } => verify(context, &proof, signer, against.as_deref()),
        Proofs::Key => {
            let list = context.client()?.proofs().await?;
            output::result(&format!("{}\n", allowed_signer(&list.ssh_key))).map(|()| Code::Ok)
        }
    }
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.proofs().await?;
    if context.json {
        output::json(&list)?;
    } else if list.proofs.is_empty() {
        context.note("no proofs: `dwcp send --proof DIR` asks a peer for one");
    } else {
        output::result(&String::from_iter(list.proofs.iter().map(|name| plain(name) + "\n")))?;
    }
    Ok(Code::Ok)
}

/// Fails unless a proof could get this name, so that a mistake shows before the transfer.
pub(super) fn check_unused(directory: &Path) -> Result<(), CliError> {
    let shown = plain(&directory.to_string_lossy());
    let is_empty = || directory.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    if directory.symlink_metadata().is_ok_and(|found| !found.is_dir() || !is_empty()) {
        return Err(CliError::usage(format!("{shown} exists, and a proof replaces nothing"))
            .with_hint("name a new directory"));
    }
    let parent = dwcp_sys::fs::parent(directory);
    nix::unistd::eaccess(parent, nix::unistd::AccessFlags::W_OK)
        .map_err(|errno| CliError::usage(format!("cannot create {shown}: {}", errno.desc())))
}

/// Exports the proof of a transfer that has just ended with this exit code.
pub(super) async fn export_sent(
    context: &Context,
    id: TransferId,
    code: Code,
    directory: &Path,
) -> Result<(), CliError> {
    match name_of_sent(context, id).await {
        Ok(name) => export(context, &name, directory).await,
        // The transfer's failures say why it has no proof.
        Err(failure) if code != Code::Ok => {
            failure.print(context.json);
            Ok(())
        }
        Err(failure) => Err(failure),
    }
}

async fn name_of_sent(context: &Context, id: TransferId) -> Result<String, CliError> {
    let names = context.polling(&context.client()?).proofs().await?.proofs;
    names.into_iter().rfind(|name| Archive::is_of_sent(name, id.0)).ok_or_else(|| {
        CliError::general(format!("this node has sent no transfer {id} with a proof of delivery"))
            .with_hint(format!("`dwcp transfers show {id}` has its failures; for a proof that this node has given, pass its name"))
    })
}

async fn export(context: &Context, name: &str, directory: &Path) -> Result<(), CliError> {
    let (client, mut proof) = (context.client()?, Proof::default());
    for (file, content) in FILE_NAMES.iter().zip(&mut proof.files) {
        *content = client.proof_file(name, file).await?;
    }
    let shown = plain(&directory.to_string_lossy());
    proof.write(directory).map_err(|error| {
        CliError::general(format!("cannot write the proof to {shown}: {error}"))
            .with_hint(format!("the node keeps it: run `dwcp proofs export {} --into DIR`", plain(name)))
    })?;
    context.note(&format!("the proof of delivery is in {shown}"));
    Ok(())
}

fn verify(
    context: &Context,
    directory: &Path,
    signer: Fingerprint,
    against: Option<&Path>,
) -> Result<Code, CliError> {
    let shown = plain(&directory.to_string_lossy());
    let proof =
        Proof::read(directory).map_err(|error| CliError::general(format!("cannot read {shown}: {error}")))?;
    let Verified { statement, files, ssh_key } = proof.verify(signer).map_err(|invalid| {
        CliError::general(format!("{shown} is not valid: {}", plain(&invalid.to_string())))
    })?;
    let differences = against
        .map(|root| Vec::from_iter(files.iter().filter_map(|(path, digest)| difference(root, path, digest))));
    let is_complete = statement.result == Completeness::Complete;
    if context.json {
        let schema = "dwcp.proof_verification/1";
        output::json(
            &json!({"schema": schema, "statement": statement, "ssh_key": ssh_key, "differences": differences}),
        )?;
    } else {
        let result =
            if is_complete { "complete" } else { "partial: some entries have failed, and are not listed" };
        let lines = [
            ("Signature", "valid".to_owned()),
            ("Result", result.to_owned()),
            ("Files", format!("{}, {}", statement.files, units::bytes(statement.bytes))),
            ("Time", statement.time),
            ("Destination", statement.destination),
            ("Sender", format!("{}, transfer {}", statement.sender, statement.transfer)),
            ("Receiver", statement.receiver),
            ("Key", allowed_signer(&ssh_key)),
        ];
        let compared =
            differences.as_ref().map(|found| ("Compared", format!("{} of the files differ", found.len())));
        let details = differences.iter().flatten().map(|line| ("Differs", line.clone()));
        let all = lines.into_iter().chain(compared).chain(details);
        output::result(&String::from_iter(
            all.map(|(title, value)| format!("{:<13}{}\n", format!("{title}:"), plain(&value))),
        ))?;
    }
    Ok(if is_complete && differences.is_none_or(|found| found.is_empty()) { Code::Ok } else { Code::Partial })
}

fn difference(root: &Path, path: &[u8], listed: &Digest) -> Option<String> {
    match File::open(root.join(OsStr::from_bytes(path))).and_then(digest_of) {
        Ok((digest, _)) if digest == *listed => None,
        Ok(_) => Some(format!("{}: it has other content", Escaped(path))),
        Err(error) => Some(format!("{}: {error}", Escaped(path))),
    }
}

/// A line in the format of ssh-keygen(1), "ALLOWED SIGNERS".
fn allowed_signer(ssh_key: &str) -> String {
    format!("receiver namespaces=\"{NAMESPACE}\" {}", plain(ssh_key))
}
