//! Tests of the files with certificates: which are used, which are refused and why, and when they are read again.

use super::*;
use crate::authority::{Authority, Issued};
use std::os::unix::fs::PermissionsExt;

const NOW: Duration = Duration::from_secs(1_800_000_000);

fn put(directory: &Path, name: &str, text: &str) {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

fn put_all(directory: &Path, authority: &Issued, issued: &Issued) {
    put(directory, AUTHORITY_FILE, &authority.certificate);
    put(directory, CERTIFICATE_FILE, &issued.certificate);
    put(directory, KEY_FILE, &issued.key);
}

fn authority() -> (Issued, Authority) {
    let created = Authority::create("shop", NOW).unwrap();
    let opened = Authority::open(&created.certificate, &created.key).unwrap();
    (created, opened)
}

#[test]
fn a_certificate_says_whose_it_is_and_until_when() {
    let (created, authority) = authority();
    assert_eq!(authority.cluster(), "shop");
    let issued = authority.for_node("n 1/ä", &["10.0.0.1".into(), "n1.example".into()], NOW, 365).unwrap();
    let details = Details::of_pem(issued.certificate.as_bytes()).unwrap();
    let holder = Holder { cluster: "shop".into(), role: Role::Node, name: "n 1/ä".into() };
    let host_names = vec!["n1.example".to_owned(), "localhost".to_owned()];
    assert_eq!(details, Details { holder, expires: NOW + Duration::from_secs(365 * 86_400), host_names });
    assert_eq!(details.holder.to_string(), "ringwork://shop/node/n%201%2F%C3%A4");
    for uri in
        ["", "ringwork://a/node", "ringwork://a/node/b/c", "ringwork://a/king/b", "ringwork:///node/b", "a"]
    {
        assert_eq!(uri.parse::<Holder>(), Err(()), "{uri}");
    }
    assert!(Authority::open(&issued.certificate, &created.key).is_err(), "a node signs nothing");
    for host in ["n1:8099", "a b", "", "ä.example"] {
        assert!(authority.for_node("n1", &[host.into()], NOW, 1).is_err(), "{host}");
    }
}

#[test]
fn files_are_read_again_when_they_change_and_broken_ones_change_nothing() {
    let (created, authority) = authority();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let certificates = Certificates::open(path).unwrap();
    assert!(certificates.current().is_none());
    put_all(path, &created, &authority.for_node("n1", &[], NOW, 1).unwrap());
    assert_eq!((certificates.read_again(), certificates.read_again()), (Ok(true), Ok(false)));
    let version = || certificates.current().map(|own| own.version);
    assert_eq!(version(), Some(1));

    // Another certificate, and the old key.
    let renewed = authority.for_node("n1", &[], NOW, 400).unwrap();
    put(path, CERTIFICATE_FILE, &renewed.certificate);
    assert!(certificates.read_again().is_err());
    assert_eq!(version(), Some(1));
    put(path, KEY_FILE, &renewed.key);
    assert_eq!((certificates.read_again(), version()), (Ok(true), Some(2)));

    std::fs::remove_file(path.join(CERTIFICATE_FILE)).unwrap();
    assert_eq!((certificates.read_again(), version()), (Ok(false), Some(2)));
}

#[test]
fn what_cannot_be_used_is_refused_with_the_remedy() {
    let (created, authority) = authority();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let refusal = || Certificates::open(path).unwrap_err().to_string();
    put_all(path, &created, &authority.for_node("n1", &[], NOW, 1).unwrap());
    std::fs::set_permissions(path.join(KEY_FILE), std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(refusal().contains("chmod 600"), "{}", refusal());
    put_all(path, &created, &authority.for_operator("ann", NOW, 1).unwrap());
    assert!(refusal().contains("shop/operator/ann"), "{}", refusal());
    assert!(for_client(path, []).is_ok(), "an operator is a client");
    put(path, AUTHORITY_FILE, "nothing");
    assert!(refusal().contains("authority.pem"), "{}", refusal());
    put(path, CERTIFICATE_FILE, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    assert!(refusal().contains("no certificate"), "{}", refusal());
}
