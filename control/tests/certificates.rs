//! A node starts with an HTTPS certificate that has expired.
use std::fs;

use dwcp_testkit::until;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::pki_types::CertificateDer;

use crate::support::https::{certify, request, secure};
use crate::support::{Control, Site};

#[test]
fn the_node_renews_its_own_certificate() {
    let site = Site::new();
    let expired = install_expired(&site, dwcp_api::CERTIFICATE_RENEWAL_UNIT);
    let control = site.start();
    until("a client that trusts the first certificate connects", || {
        request(&control, &expired, "GET", "/live", "", "")
    });
    assert!(!reports_expiry(&control));
}

#[test]
fn an_operators_certificate_is_reported_until_it_is_replaced() {
    let site = Site::new();
    install_expired(&site, "operations");
    let installed = fs::read(site.path("server.crt")).unwrap();
    let control = site.start();
    until("the status reports the expiry", || reports_expiry(&control));
    assert_eq!(fs::read(site.path("server.crt")).unwrap(), installed);
    certify(&site);
    until("the report has ended", || !reports_expiry(&control));
}

fn install_expired(site: &Site, unit: &str) -> CertificateDer<'static> {
    secure(site, "");
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    fs::write(site.path("server.crt"), certificate.pem()).unwrap();
    fs::write(site.path("server.key"), key.serialize_pem()).unwrap();
    certificate.der().clone()
}

fn reports_expiry(control: &Control) -> bool {
    control.get("/api/v1/dwcp/status").json()["blocked"]
        .to_string()
        .contains("certificate expired at 2020-01-01")
}
