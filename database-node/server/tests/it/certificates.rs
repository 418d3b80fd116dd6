//! Certificate rotation under client load.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use pliantdb_client::{
    Client, Collection, Connection, DocumentId, Error, Options, RemoteDatabase, StorageConnection, Trust,
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::node::{Node, command};

#[derive(Debug, serde::Serialize, serde::Deserialize, Collection)]
#[collection(name = "counts")]
struct Count(u64);

/// A CA that clients trust, and the directory for its certificates.
struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(folder: &Path) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = parameters.self_signed(&key).unwrap();
        std::fs::write(folder.join("authority.pem"), certificate.pem()).unwrap();
        Self {
            folder: folder.to_owned(),
            issuer: Issuer::new(parameters, key),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Issues a certificate and key, overwrites the previous files, and returns the certificate.
    fn replace(&self) -> CertificateDer<'static> {
        let key = KeyPair::generate().unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let parameters = CertificateParams::new(names).unwrap();
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        // Two separate writes, as in a manual rotation: in between, the certificate and key do not match.
        std::fs::write(self.file("certificate.pem"), certificate.pem()).unwrap();
        std::fs::write(self.file("key.pem"), key.serialize_pem()).unwrap();
        certificate.der().clone()
    }
}

/// A keep-alive HTTPS connection.
struct Https(BufReader<StreamOwned<ClientConnection, TcpStream>>);

impl Https {
    fn connect(address: SocketAddr, authority: &Path) -> Self {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_file(authority).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("localhost").unwrap();
        let connection = ClientConnection::new(Arc::new(config), name).unwrap();
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        Self(BufReader::new(StreamOwned::new(connection, stream)))
    }

    /// Sends a PUT and returns the response status.
    fn put(&mut self, path: &str, body: &str) -> u16 {
        let request = format!(
            "PUT {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let mut status = String::new();
        self.0.read_line(&mut status).unwrap();
        let mut length = 0;
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line).unwrap();
            if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            assert!(!line.to_lowercase().starts_with("connection: close"));
            if line.trim().is_empty() {
                break;
            }
        }
        self.0.read_exact(&mut vec![0; length]).unwrap();
        status.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// The certificate that the server presented.
    fn certificate(&mut self) -> CertificateDer<'static> {
        self.put("/v1/default/counts/https-new", "0");
        let presented = self.0.get_ref().conn.peer_certificates().unwrap();
        presented[0].clone().into_owned()
    }
}

fn fingerprint(certificate: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, certificate);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn trusting(trust: Trust) -> Options {
    Options {
        trust,
        connect_timeout: Duration::from_secs(5),
        ..Options::default()
    }
}

/// Writes and reads until `stop` is set. Every request must succeed.
fn work(database: &RemoteDatabase, name: &DocumentId, stop: &AtomicBool, done: &AtomicUsize) {
    let counts = database.collection::<Count>();
    for n in 0.. {
        counts.overwrite(name, Count(n)).unwrap();
        assert_eq!(counts.get(name).unwrap().unwrap().contents.0, n);
        done.fetch_add(1, Ordering::Relaxed);
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
}

/// Waits until `address` presents this certificate to new connections.
fn wait_for_certificate_at(
    address: SocketAddr,
    node: &Node,
    authority: &Authority,
    certificate: &CertificateDer<'static>,
) {
    let start = Instant::now();
    let pem = authority.file("authority.pem");
    while Https::connect(address, &pem).certificate() != *certificate {
        assert!(start.elapsed() < Duration::from_secs(20), "{}", node.log());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until every protocol presents this certificate to new connections.
fn wait_for_certificate(node: &Node, authority: &Authority, certificate: &CertificateDer<'static>) {
    wait_for_certificate_at(node.address, node, authority, certificate);
    let pinned = trusting(Trust::Fingerprint(fingerprint(certificate)));
    for url in urls(node) {
        Client::connect(&url, pinned.clone())
            .unwrap()
            .databases()
            .unwrap();
    }
}

/// QUIC and WebSocket with TLS.
fn urls(node: &Node) -> [String; 2] {
    [
        format!("pliant://localhost:{}", node.quic.port()),
        format!("wss://localhost:{}", node.address.port()),
    ]
}

#[test]
fn no_request_fails_during_certificate_rotation() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path());
    let mut last = authority.replace();
    let mut command = command();
    command
        .args(["serve", "--log-format", "json", "--listen", "127.0.0.1:0"])
        .args([
            "--quic-listen",
            "127.0.0.1:0",
            "--admin-listen",
            "127.0.0.1:0",
            "--data",
        ])
        .arg(folder.path().join("data"))
        .arg("--certificate-file")
        .arg(authority.file("certificate.pem"))
        .arg("--key-file")
        .arg(authority.file("key.pem"));
    let node = Node::spawn(command);
    wait_for_certificate(&node, &authority, &last);

    let (stop, done) = (AtomicBool::new(false), [const { AtomicUsize::new(0) }; 3]);
    let pem = authority.file("authority.pem");
    std::thread::scope(|scope| {
        let (stop, done) = (&stop, &done);
        let mut workers = Vec::new();
        for (url, done) in urls(&node).into_iter().zip(done) {
            let client = Client::connect(&url, trusting(Trust::Authorities(pem.clone()))).unwrap();
            let database = client.database::<Count>("default").unwrap();
            let name: DocumentId = url.split(':').next().unwrap().parse().unwrap();
            workers.push(scope.spawn(move || work(&database, &name, stop, done)));
        }
        let mut https = Https::connect(node.address, &pem);
        workers.push(scope.spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                assert!(https.put("/v1/default/counts/https", "1") < 300);
                done[2].fetch_add(1, Ordering::Relaxed);
            }
        }));
        // Rotate on a separate thread, so that the workers are stopped even if it panics.
        let changes = scope.spawn(|| {
            for _ in 0..2 {
                let before = std::mem::replace(&mut last, authority.replace());
                wait_for_certificate(&node, &authority, &last);
                let stale_pin = trusting(Trust::Fingerprint(fingerprint(&before)));
                for url in urls(&node) {
                    let refused = Client::connect(&url, stale_pin.clone()).map(drop).unwrap_err();
                    assert!(matches!(refused, Error::Unreachable(_)), "{refused:?}");
                }
            }
            // First a mismatched key, then a missing one.
            let other = KeyPair::generate().unwrap();
            std::fs::write(authority.file("key.pem"), other.serialize_pem()).unwrap();
            node.wait_for_log("Failed to reload the certificate; keeping the previous one");
            wait_for_certificate(&node, &authority, &last);
            std::fs::remove_file(authority.file("key.pem")).unwrap();
            std::fs::write(authority.file("certificate.pem"), "nonsense").unwrap();
            std::thread::sleep(Duration::from_secs(6));
            wait_for_certificate(&node, &authority, &last);
            last = authority.replace();
            wait_for_certificate(&node, &authority, &last);
        });
        let changed = changes.join();
        stop.store(true, Ordering::Relaxed);
        for worker in workers {
            worker.join().unwrap();
        }
        changed.unwrap();
        for done in done {
            assert!(done.load(Ordering::Relaxed) > 100, "{done:?}");
        }
    });
    let warnings = node.log().matches("Failed to reload the certificate").count();
    // One warning per invalid state, possibly including pairs that were read half replaced.
    assert!((1..=4).contains(&warnings), "{}", node.log());
}

#[test]
fn admin_listener_has_separate_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new(folder.path());
    let first = authority.replace();
    let [certificate, key, pem] =
        ["certificate.pem", "key.pem", "authority.pem"].map(|name| authority.file(name));
    let files = [
        "--admin-certificate-file",
        certificate.to_str().unwrap(),
        "--admin-key-file",
        key.to_str().unwrap(),
    ];
    let node = Node::start_with(&folder.path().join("data"), &files);
    wait_for_certificate_at(node.admin, &node, &authority, &first);
    assert_eq!(
        node.get("/healthz").status,
        200,
        "the client listener stays plaintext"
    );
    let cluster_status = |extra_args: &[&str]| {
        let admin = format!("https://{}", node.admin);
        let output = command()
            .args(["cluster", "status", "--admin", &admin])
            .args(extra_args)
            .output()
            .unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, error) = cluster_status(&["--admin-authority", pem.to_str().unwrap()]);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("this node is standalone"), "{error}");
    assert_eq!(cluster_status(&[]).0, Some(4), "the system does not trust the CA");
    let (code, error) = cluster_status(&["--admin-authority", key.to_str().unwrap()]);
    assert_eq!(code, Some(3), "{error}");
    assert!(
        error.contains("--admin-authority") && error.contains("key.pem"),
        "{error}"
    );
    let second = authority.replace();
    wait_for_certificate_at(node.admin, &node, &authority, &second);
}
