//! The CA, certificate files and peer verification.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use pliantdb_cluster_transport::{Authority, CertificateFiles, Credentials, NodeKey};

use pliantdb_cluster_driver::Transport;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::raw_peer::{CertificateSpec, NODE, connect};
use crate::testbed::{
    CLUSTER, DAY, Testbed, beat, envelope, id, introduce, peer, start_receiving, wait_until,
};

#[test]
fn authority_persists_with_a_private_key_file() {
    let testbed = Testbed::new();
    let folder = testbed.path().join("authority");
    let opened = Authority::open(&folder).unwrap();
    assert_eq!(opened.fingerprint(), testbed.authority.fingerprint());
    let key = fs::metadata(folder.join("authority-key.pem")).unwrap();
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    assert!(!format!("{opened:?}").contains("PRIVATE"));
    // An existing CA is never overwritten.
    let again = Authority::create(&folder, "test", SystemTime::now()).unwrap_err();
    assert!(again.to_string().contains("already exists"), "{again}");
    // A reloaded CA issues valid certificates.
    let files = CertificateFiles::in_folder(&testbed.path().join("a"));
    let request = NodeKey::open_or_create(&files.key)
        .unwrap()
        .signing_request()
        .unwrap();
    fs::write(
        &files.certificate,
        opened.issue(&request, DAY, SystemTime::now()).unwrap(),
    )
    .unwrap();
    fs::write(&files.authority, testbed.authority.certificate_pem()).unwrap();
    let credentials = Credentials::open(files.clone()).unwrap();
    let expires = credentials.expires().duration_since(SystemTime::now()).unwrap();
    assert!(
        expires <= DAY && expires > DAY - Duration::from_secs(60),
        "{expires:?}"
    );
    let key = fs::metadata(&files.key).unwrap();
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
}

#[test]
fn incomplete_authority_is_recreated() {
    let testbed = Testbed::new();
    let folder = testbed.path().join("authority");
    fs::remove_file(folder.join("authority.pem")).unwrap();
    let recreated = Authority::create(&folder, "test", SystemTime::now()).unwrap();
    assert_ne!(recreated.fingerprint(), testbed.authority.fingerprint());
    assert_eq!(
        Authority::open(&folder).unwrap().fingerprint(),
        recreated.fingerprint()
    );
}

#[test]
fn replicated_authority_issues_certificates_with_a_renewal_time() {
    let testbed = Testbed::new();
    let (certificate, key) = (testbed.authority.certificate_pem(), testbed.authority.key_pem());
    let replicated = Authority::from_pem(certificate, key).unwrap();
    assert_eq!(replicated.fingerprint(), testbed.authority.fingerprint());
    let folder = testbed.path().join("told");
    replicated.save(&folder).unwrap();
    let mode = fs::metadata(folder.join("authority-key.pem"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    let other = Authority::create(&testbed.path().join("other"), "other", SystemTime::now()).unwrap();
    let mixed = Authority::from_pem(certificate, other.key_pem())
        .unwrap_err()
        .to_string();
    assert!(
        mixed.contains("does not match its key") && !mixed.contains("PRIVATE"),
        "{mixed}"
    );
    assert!(Authority::from_pem(certificate, "no key").is_err());

    let files = CertificateFiles::in_folder(&testbed.path().join("renewed"));
    let issuing = Authority::open(&folder).unwrap();
    let credentials = issuing.issue_local(files, 3 * DAY, SystemTime::now()).unwrap();
    assert_eq!(credentials.authority(), Some(replicated.fingerprint()));
    let due = credentials.renew_at().duration_since(SystemTime::now()).unwrap();
    assert!(
        due <= 2 * DAY && due > 2 * DAY - Duration::from_secs(60),
        "{due:?}"
    );
}

#[test]
fn tampered_signing_request_is_rejected() {
    let testbed = Testbed::new();
    let key = NodeKey::open_or_create(&testbed.path().join("key.pem")).unwrap();
    let request = key.signing_request().unwrap();
    // The signed part follows a three-byte header.
    let (_, parsed) = X509CertificationRequest::from_der(&request).unwrap();
    let signed = 3..3 + parsed.certification_request_info.raw.len();
    for index in 0..request.len() {
        let mut changed = request.clone();
        changed[index] ^= 1;
        let issued = testbed.authority.issue(&changed, DAY, SystemTime::now());
        assert!(issued.is_err() || !signed.contains(&index), "{index}");
        assert!(
            testbed
                .authority
                .issue(&request[..index], DAY, SystemTime::now())
                .is_err(),
            "{index}"
        );
    }
}

#[test]
fn mismatched_files_are_rejected_by_name() {
    let (testbed, other_testbed) = (Testbed::new(), Testbed::new());
    testbed.credentials(1);
    other_testbed.credentials(1);
    let files = |owner: &Testbed| CertificateFiles::in_folder(&owner.path().join("node-1"));
    let (ours, theirs) = (files(&testbed), files(&other_testbed));
    let refused = |files: CertificateFiles| Credentials::open(files).unwrap_err().to_string();
    let error = refused(CertificateFiles {
        key: theirs.key.clone(),
        ..ours.clone()
    });
    assert!(
        error.contains("certificate.pem") && error.contains("key.pem"),
        "{error}"
    );
    let error = refused(CertificateFiles {
        authority: theirs.authority.clone(),
        ..ours.clone()
    });
    assert!(error.contains("was not issued by this cluster's CA"), "{error}");
    let error = refused(CertificateFiles {
        key: ours.certificate.clone(),
        ..ours.clone()
    });
    assert!(error.contains("no private key"), "{error}");
    // The contents of a key file never appear in an error.
    fs::write(&ours.key, "s3cret").unwrap();
    assert!(!refused(ours.clone()).contains("s3cret"));
    fs::write(&ours.authority, "").unwrap();
    fs::copy(&theirs.key, &ours.key).unwrap();
    let error = refused(ours);
    assert!(
        error.contains("authority.pem") && error.contains("no certificate"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_client_certificate_is_rejected() {
    let (testbed, other_testbed) = (Testbed::new(), Testbed::new());
    let network = testbed.network(1);
    let received = start_receiving(&network);
    let wrong = [
        Some(other_testbed.issue_custom(&CertificateSpec::default())),
        Some(testbed.issue_custom(&CertificateSpec::expired())),
        Some(testbed.issue_custom(&CertificateSpec::not_yet_valid())),
        Some(testbed.issue_custom(&CertificateSpec::for_client())),
        Some(testbed.issue_custom(&CertificateSpec {
            uri: None,
            ..CertificateSpec::default()
        })),
        Some(testbed.issue_custom(&CertificateSpec {
            has_client_auth: false,
            ..CertificateSpec::default()
        })),
        None,
    ];
    for (number, certificate) in wrong.iter().enumerate() {
        // The client's handshake may complete before the server rejects its certificate.
        if let Ok(connection) = connect(certificate.as_ref(), NODE, network.local_address()).await {
            assert!(
                connection.handshake(CLUSTER, peer(2), 1).await.is_none(),
                "{number}"
            );
        }
        let refused = u64::try_from(number).unwrap() + 1;
        wait_until("refused", || network.counters().connections_refused == refused).await;
    }
    assert_eq!(network.counters().connections_accepted, 0);
    // A valid certificate is accepted.
    let valid = testbed.issue_custom(&CertificateSpec::default());
    let connection = connect(Some(&valid), NODE, network.local_address())
        .await
        .unwrap();
    assert!(connection.handshake(CLUSTER, peer(2), 1).await.is_some());
    assert_eq!(network.counters().connections_accepted, 1);
    assert!(received.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_server_certificate_is_rejected() {
    let (testbed, other_testbed) = (Testbed::new(), Testbed::new());
    let network = testbed.network(1);
    let wrong = [
        (
            other_testbed.issue_custom(&CertificateSpec::default()),
            "was not issued by this cluster's CA",
        ),
        (testbed.issue_custom(&CertificateSpec::expired()), "expired at"),
        (
            testbed.issue_custom(&CertificateSpec::not_yet_valid()),
            "is not valid before",
        ),
        (
            testbed.issue_custom(&CertificateSpec::for_client()),
            "not a node certificate",
        ),
    ];
    let mut sender = network.sender();
    for (node, (certificate, reason)) in (2..).zip(&wrong) {
        let endpoint = certificate.listen();
        assert!(network.set_address(id(node), &endpoint.local_addr().unwrap().to_string()));
        let accepting = tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                let _ = incoming.await;
            }
        });
        sender.send(peer(node), envelope(1, node, vec![beat(1)]));
        let status = || {
            network
                .peers()
                .into_iter()
                .find(|status| status.node == id(node))
                .unwrap()
        };
        wait_until(reason, || status().failures > 0).await;
        assert!(status().reason.contains(reason), "{:?}", status());
        assert_eq!(status().connected_to, None);
        accepting.abort();
    }
    assert_eq!(network.counters().envelopes_sent, 0);
    assert_eq!(network.counters().connections_opened, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reloaded_files_apply_to_new_connections() {
    let testbed = Testbed::new();
    let credentials = testbed.credentials(1);
    let (one, two) = (testbed.network(1), testbed.network(2));
    let received = start_receiving(&two);
    introduce(&one, 2, &two);
    let mut sender = one.sender();
    let mut send = |number| sender.send(peer(2), envelope(1, 2, vec![beat(number)]));
    send(1);
    wait_until("the first envelope arrives", || received.try_recv().is_ok()).await;

    // Reload with no change, with a partial update (rejected), and with a complete update.
    assert_eq!(credentials.reload(), Ok(false));
    let before = credentials.fingerprint();
    let files = CertificateFiles::in_folder(&testbed.path().join("node-1"));
    let fresh = CertificateFiles::in_folder(&testbed.path().join("fresh"));
    testbed.issue(&fresh);
    fs::copy(&fresh.certificate, &files.certificate).unwrap();
    assert!(credentials.reload().is_err());
    assert_eq!(credentials.fingerprint(), before);
    fs::copy(&fresh.key, &files.key).unwrap();
    assert_eq!(credentials.reload(), Ok(true));
    assert_ne!(credentials.fingerprint(), before);

    // Node 2 switches to another CA, while node 1 keeps the old one.
    let other_testbed = Testbed::new();
    let theirs = CertificateFiles::in_folder(&testbed.path().join("node-2"));
    let reloadable = testbed.credentials(2);
    for path in [&theirs.authority, &theirs.certificate] {
        fs::remove_file(path).unwrap();
    }
    other_testbed.issue(&theirs);
    drop(two);
    let two = pliantdb_cluster_transport::Network::bind(
        crate::testbed::any_port(),
        reloadable.clone(),
        pliantdb_cluster_transport::Options::default(),
    );
    let two = two.unwrap();
    two.set_identity(CLUSTER, id(2));
    let received = start_receiving(&two);
    assert_eq!(reloadable.reload(), Ok(true));
    introduce(&one, 2, &two);
    wait_until("refused", || {
        send(2);
        one.peers()[0]
            .reason
            .contains("was not issued by this cluster's CA")
    })
    .await;
    assert!(received.try_recv().is_err());
    // Switching back restores the connection.
    testbed.issue(&theirs);
    assert_eq!(reloadable.reload(), Ok(true));
    wait_until("the connection is accepted again", || {
        send(3);
        received.try_recv().is_ok()
    })
    .await;
}
