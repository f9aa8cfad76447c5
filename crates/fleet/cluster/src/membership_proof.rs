//! Lets a node that holds the owner key join without an invitation or a fingerprint. The contacted member shows the
//! owner key's signature over its own fingerprint and the cluster ID, and the node then invites itself.
//!
//! A member can show that proof if it stores the key, or if it was given the key when it entered the cluster. The proof
//! is not secret.
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{CLUSTER_REASON_BYTES_MAX, ClusterFrameKind, ClusterMembershipProof};
use dwcp_sys::identity::Fingerprint;

use crate::encoding::to_vec;
use crate::error::ClusterError;
use crate::frame::{read_frame, write_frame};
use crate::invitation::Contact;
use crate::owner_key::OwnerKey;
use crate::paths::Connector;
use crate::roster::Roster;
use crate::signature::{Purpose, Statement};
use crate::text::{clean, printable};

/// Signs and stores the proof of the member with this fingerprint.
pub(crate) fn store(
    directory: &Path,
    key: &OwnerKey,
    cluster: &[u8; 32],
    fingerprint: &[u8; 32],
) -> Result<(), ClusterError> {
    let file = directory.join(FILE_NAME);
    std::fs::write(&file, key.0.sign(&statement(cluster, fingerprint)))
        .map_err(|error| ClusterError::OwnerKeyFile { file: file.display().to_string(), error })
}

/// Returns the body of this member's answer to an `Identify` frame.
pub(crate) fn show(
    directory: &Path,
    roster: &Roster,
    fingerprint: &[u8; 32],
) -> Result<Vec<u8>, &'static str> {
    let own = roster.by_fingerprint(fingerprint).ok_or("this member was removed from the cluster")?;
    let public = roster.owner_key.ok_or("the cluster has no owner key")?;
    let statement = statement(&roster.cluster, fingerprint);
    let stored = std::fs::read(directory.join(FILE_NAME)).ok().and_then(|bytes| bytes.try_into().ok());
    let signature = stored
        .filter(|signature| statement.is_signed_by(&public, signature))
        .or_else(|| Some(OwnerKey::load(directory, &public).ok()?.0.sign(&statement)))
        .ok_or(
            "this member has never held the owner key, so it cannot prove that it belongs to the key's cluster; name \
             a member that has, or join with an invitation",
        )?;
    Ok(to_vec(&ClusterMembershipProof {
        cluster: roster.cluster,
        address: own.address.as_bytes(),
        signature,
    }))
}

/// Requests and verifies the proof of the member at `peer`. Returns the cluster ID and that member.
pub(crate) async fn request(
    connector: &Connector,
    key: &OwnerKey,
    peer: &str,
) -> Result<([u8; 32], Contact), ClusterError> {
    let exchange = tokio::time::timeout(TIMEOUT, async {
        let mut stream = connector.connect_to(None, peer).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
        let fingerprint = Fingerprint::of_certificate(presented.ok_or(std::io::ErrorKind::InvalidData)?).0;
        write_frame(&mut stream, ClusterFrameKind::Identify, &[]).await?;
        Ok((fingerprint, read_frame(&mut stream, CLUSTER_REASON_BYTES_MAX).await?))
    });
    let exchanged: std::io::Result<_> =
        exchange.await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let (fingerprint, (kind, body)) =
        exchanged.map_err(|error| ClusterError::NoContact(format!("{peer}: {error}")))?;
    if kind != ClusterFrameKind::Admitted {
        return Err(ClusterError::Refused(clean(&body)));
    }
    let proof = ClusterMembershipProof::decode(&body).ok().filter(|proof| {
        statement(&proof.cluster, &fingerprint).is_signed_by(&key.public(), &proof.signature)
    });
    let member = proof.and_then(|proof| Some((proof.cluster, printable(proof.address)?.to_owned())));
    let (cluster, address) = member.ok_or_else(|| {
        ClusterError::Impossible(format!("{peer} is not a member of a cluster with this owner key"))
    })?;
    Ok((cluster, Contact { fingerprint, address }))
}

fn statement(cluster: &[u8; 32], fingerprint: &[u8; 32]) -> Statement {
    Statement::new(Purpose::Membership, &[cluster, fingerprint])
}

const FILE_NAME: &str = "cluster.proof";
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
