//! Backups to S3 over unreliable and slow links.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use pliantdb_storage::backup::{BackupTarget, backup, prune, verify};

use crate::backup::random_body;
use crate::encryption::{open, put};
use crate::s3::{S3, SECRET};

/// A target behind a proxy. `on_send` gets each block and the number of bytes sent before it, and returns whether to keep
/// the connection.
fn proxied(s3: &S3, on_send: impl Fn(&[u8], u64) -> bool + Send + Sync + 'static) -> BackupTarget {
    let server = s3.endpoint.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let link = Arc::new((on_send, AtomicU64::new(0)));
    thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, mut server) = (client.unwrap(), TcpStream::connect(&server).unwrap());
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            let link = Arc::clone(&link);
            thread::spawn(move || {
                let mut block = vec![0; 64 << 10];
                while let Ok(length @ 1..) = client.read(&mut block) {
                    let start = link.1.fetch_add(length as u64, Ordering::Relaxed);
                    if !link.0(&block[..length], start) || server.write_all(&block[..length]).is_err() {
                        break;
                    }
                }
                let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
            });
        }
    });
    S3::open_at(&endpoint, SECRET)
}

/// Backs up 10 MiB through a proxy. `on_send` gets the range of all bytes sent that each block covers.
fn back_up_through(on_send: impl Fn(std::ops::Range<u64>) -> bool + Send + Sync + 'static) {
    let s3 = S3::start();
    let target = proxied(&s3, move |block, start| {
        on_send(start..start + block.len() as u64)
    });
    let data = tempfile::tempdir().unwrap();
    let storage = open(data.path(), None).unwrap();
    put(&storage, "large", &random_body(10 << 20));
    let report = backup(&storage, &target).unwrap();
    assert!(report.sent_bytes > 9 << 20);
    verify(&s3.target(), None).unwrap();
}

#[test]
fn upload_survives_connections_that_break_within_a_part() {
    back_up_through(|sent| ![3 << 20, 7 << 20].iter().any(|at| sent.contains(at)));
}

/// The first part takes 40 seconds, and the object store's own default timeout is 30.
#[test]
fn upload_survives_a_slow_link() {
    back_up_through(|sent| {
        thread::sleep(Duration::from_secs_f64(
            (sent.end - sent.start) as f64 / f64::from(200 << 10),
        ));
        true
    });
}

#[test]
fn prune_needs_no_bulk_delete() {
    let (s3, data) = (S3::start(), tempfile::tempdir().unwrap());
    let stored = backup(&open(data.path(), None).unwrap(), &s3.target()).unwrap();
    let target = proxied(&s3, |block, _| !block.starts_with(b"POST "));
    assert!(prune(&target, &[stored.backup.id], None).unwrap().files > 0);
    assert!(target.backups().unwrap().is_empty());
}
