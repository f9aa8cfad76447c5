//! `dwcp cert`: lists, shows and checks the certificates of the HTTPS interface.
use dwcp_api::{CertificateCheck, CertificateFinding, CertificateList, CertificateStats};

use super::cert_renew;
use crate::arguments::Cert;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, Colour, Tone, plain};
use crate::table::{Align, Table};

pub(super) async fn run(context: &Context, command: Cert) -> Result<Code, CliError> {
    if let Cert::Renew(arguments) = command {
        return cert_renew::run(context, &arguments).await;
    }
    let mut list = context.client()?.certificates().await?;
    if let Cert::Show { name: Some(name) } = &command {
        list.certificates.retain(|certificate| certificate.name == *name);
    }
    let is_check = matches!(command, Cert::Check);
    if context.json {
        output::json(&list)?;
    } else if is_check {
        output::result(&findings(&list.findings, context.colour))?;
    } else if list.certificates.is_empty() {
        context.note("no certificates: `dwcp cert check` shows why, and `dwcp cert renew` creates one");
    } else {
        let is_list = matches!(command, Cert::List);
        output::result(&if is_list { table(&list) } else { details(&list.certificates) })?;
    }
    let is_bad = list.findings.iter().any(|finding| finding.verdict == CertificateCheck::Fail);
    Ok(if is_check && is_bad { Code::General } else { Code::Ok })
}

fn table(list: &CertificateList) -> String {
    let columns = [
        ("NAME", Align::Left),
        ("EXPIRES", Align::Left),
        ("DAYS", Align::Right),
        ("IN USE", Align::Left),
        ("SUBJECT", Align::Left),
    ];
    let mut table = Table::new(&columns).dropping(&["DAYS", "IN USE"]);
    for certificate in &list.certificates {
        table.row([
            plain(&certificate.name),
            certificate.expires_at.to_string(),
            certificate.days_left.to_string(),
            if certificate.in_use { "yes" } else { "no" }.to_owned(),
            plain(&certificate.subject),
        ]);
    }
    table.render()
}

fn details(certificates: &[CertificateStats]) -> String {
    let one = |certificate: &CertificateStats| {
        let names = if certificate.names.is_empty() { "none".into() } else { certificate.names.join(", ") };
        let lines = [
            ("Name", certificate.name.clone()),
            ("File", certificate.file.to_string()),
            ("Subject", certificate.subject.clone()),
            ("Issuer", certificate.issuer.clone()),
            ("For", names),
            ("Valid from", certificate.valid_from.to_string()),
            ("Expires", format!("{}, in {} days", certificate.expires_at, certificate.days_left)),
            ("Fingerprint", certificate.fingerprint.clone()),
            ("In use", if certificate.in_use { "yes" } else { "no" }.to_owned()),
        ];
        lines.map(|(name, text)| format!("{:<13}{}\n", format!("{name}:"), plain(&text))).concat()
    };
    certificates.iter().map(one).collect::<Vec<_>>().join("\n")
}

fn findings(findings: &[CertificateFinding], colour: Colour) -> String {
    let width = findings.iter().map(|finding| finding.id.chars().count()).max().unwrap_or(0);
    let mut text = String::new();
    for finding in findings {
        let (word, tone) = match finding.verdict {
            CertificateCheck::Ok => ("ok  ", Tone::Good),
            CertificateCheck::Warn => ("warn", Tone::Odd),
            CertificateCheck::Fail => ("FAIL", Tone::Bad),
        };
        let (word, id) = (colour.paint(tone, word), plain(&finding.id));
        text.push_str(&format!("{word}  {id:<width$}  {}\n", plain(&finding.detail)));
        if let Some(next) = &finding.next {
            text.push_str(&format!("{:width$}  → {}\n", "", plain(next), width = width + 6));
        }
    }
    text
}
