//! Checks N1 to N5: the daemons reach each other, the peers and the members, and a transfer arrives intact.
use std::io::ErrorKind;

use super::milliseconds;
use crate::checks::finding::{Finding, Outcome, all, fail, skip};
use crate::units;
use crate::validate::facts::{Facts, Port};

pub(in crate::validate) fn round_trip(facts: &Facts<'_>) -> Outcome {
    Ok(format!("the dataplane answered a request in {}", milliseconds(*facts.round_trip.as_ref()?)))
}

pub(in crate::validate) fn names(facts: &Facts<'_>) -> Outcome {
    let ports = facts.remote_ports.as_ref()?;
    all(ports.iter().filter_map(|Port { owner, address, reached }| {
        let error = reached.as_ref().err()?;
        Some(Err(fail(
            format!("{address} of {owner} does not resolve: {error}"),
            "correct the address, or DNS",
        )))
    }))?;
    Ok(match ports.len() {
        0 => "the node has no peer or member to connect to".to_owned(),
        count => format!("every address of a peer or member resolves ({count} checked)"),
    })
}

pub(in crate::validate) fn echoes(facts: &Facts<'_>) -> Outcome {
    let own = facts.loopback.as_ref().map_err(Finding::from).and_then(|loopback| loopback.echo.clone());
    all([own].into_iter().chain(facts.echoes.as_ref()?.iter().cloned()))
}

pub(in crate::validate) fn transfer(facts: &Facts<'_>) -> Outcome {
    let transfer = facts.loopback.as_ref()?.transfer.as_ref()?;
    let bytes = units::bytes(transfer.counts.bytes_done);
    Ok(format!("transfer {} sent {bytes} through the peer port, and the copy equals the source", transfer.id))
}

pub(in crate::validate) fn firewall(facts: &Facts<'_>) -> Outcome {
    let (own, remote) = (facts.own_ports.as_ref()?, facts.remote_ports.as_ref()?);
    all(own.iter().chain(remote).filter_map(|Port { owner, address, reached }| {
        let finding = match reached {
            Ok(Ok(())) => return None,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => fail(
                format!("{owner} refuses connections at {address}"),
                "start that node, or remove the firewall rule that rejects the port",
            ),
            Ok(Err(error)) => {
                fail(format!("{owner} at {address}: {error}"), "allow that TCP port in the firewalls")
            }
            Err(_) => skip(format!("{address} of {owner} does not resolve"), "see check N2"),
        };
        Some(Err(finding))
    }))?;
    Ok(format!("TCP connections succeed to {} local and {} remote addresses", own.len(), remote.len()))
}
