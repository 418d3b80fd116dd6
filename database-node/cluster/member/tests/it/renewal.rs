//! Any CA holder renews certificates before they expire, without disrupting requests.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pliantdb_cluster_member::{Certificates, Member, Startup};
use tokio::time::{Instant, sleep};

use crate::testbed::{Testbed, bootstrap_startup, node, wait_for_status};

const LIFETIME: Duration = Duration::from_secs(6);

async fn start(testbed: &Testbed, name: &str, startup: Startup) -> Member {
    let mut options = testbed.options(name, startup);
    options.certificates = Certificates::BuiltInCa { lifetime: LIFETIME };
    let member = Member::start(options).await.unwrap();
    member.joined().await.unwrap();
    member
}

async fn join(testbed: &Testbed, name: &str, member: &Member) -> Member {
    let (token, issuer) = member.create_join_token(Duration::from_secs(60)).await.unwrap();
    let meta = member.meta().unwrap();
    let seeds = vec![meta.nodes()[&issuer].attributes["address"].clone()];
    let token = Some(token);
    start(testbed, name, Startup::Join { seeds, token }).await
}

fn certificate(testbed: &Testbed, name: &str) -> Vec<u8> {
    std::fs::read(testbed.directory(name).join("certificates/certificate.pem")).unwrap()
}

/// Waits until each node's certificate has been renewed `times` times.
async fn wait_for_renewals(testbed: &Testbed, names: &[&str], times: usize) {
    let start = Instant::now();
    for name in names {
        let (mut last, mut renewals) = (certificate(testbed, name), 0);
        while renewals < times {
            assert!(
                start.elapsed() < Duration::from_secs(60),
                "{name} did not renew its certificate"
            );
            sleep(Duration::from_millis(50)).await;
            let current = certificate(testbed, name);
            renewals += usize::from(current != last);
            last = current;
        }
    }
}

async fn wait_for_ca(testbed: &Testbed, name: &str) {
    let key = testbed.directory(name).join("authority/authority-key.pem");
    let start = Instant::now();
    while !testbed.directory(name).join("authority/authority.pem").exists() {
        assert!(
            start.elapsed() < Duration::from_secs(30),
            "{name} did not receive the CA"
        );
        sleep(Duration::from_millis(50)).await;
    }
    let mode = std::fs::metadata(&key).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let first = std::fs::read(testbed.directory("first").join("authority/authority-key.pem")).unwrap();
    assert_eq!(std::fs::read(&key).unwrap(), first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_renew_without_the_bootstrap_node() {
    let testbed = Testbed::new();
    let first = start(&testbed, "first", bootstrap_startup()).await;
    let second = join(&testbed, "second", &first).await;
    wait_for_ca(&testbed, "second").await;
    let third = Arc::new(join(&testbed, "third", &second).await);
    wait_for_status(&third, |status| status.nodes.len() == 3).await;
    wait_for_ca(&testbed, "third").await;

    // No request to another node fails during renewals.
    let stop = Arc::new(AtomicBool::new(false));
    let (polled, is_stopped) = (Arc::clone(&third), Arc::clone(&stop));
    let poller = tokio::spawn(async move {
        let mut count = 0;
        while !is_stopped.load(Ordering::Relaxed) {
            let status = polled.status().await.unwrap();
            assert!(status.is_supervised, "{status:?}");
            count += 1;
            sleep(Duration::from_millis(20)).await;
        }
        count
    });
    wait_for_renewals(&testbed, &["first", "second", "third"], 2).await;
    stop.store(true, Ordering::Relaxed);
    assert!(poller.await.unwrap() > 50);

    // Without the bootstrap node, a new node still joins under the same CA.
    first.stop().await.unwrap();
    wait_for_status(&third, |status| status.is_supervised).await;
    let fourth = join(&testbed, "fourth", &third).await;
    wait_for_status(&fourth, |status| status.nodes.len() == 4).await;
    wait_for_renewals(&testbed, &["second", "third", "fourth"], 2).await;
    assert_eq!(fourth.node(), Some(node(4)));
    assert!(
        !testbed
            .directory("fourth")
            .join("authority/authority-key.pem")
            .exists(),
        "a node that is not a meta voter must not hold the CA key"
    );
    // A certificate renewed by another node is still accepted after a restart.
    fourth.stop().await.unwrap();
    drop(fourth);
    let fourth = start(&testbed, "fourth", bootstrap_startup()).await;
    wait_for_status(&fourth, |status| status.is_supervised).await;
    for member in [&second, &fourth, &*third] {
        member.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_certificate_requires_a_new_token() {
    let testbed = Testbed::new();
    let first = start(&testbed, "first", bootstrap_startup()).await;
    let second = join(&testbed, "second", &first).await;
    wait_for_ca(&testbed, "second").await;
    let third = join(&testbed, "third", &first).await;
    wait_for_ca(&testbed, "third").await;
    let fourth = join(&testbed, "fourth", &first).await;
    fourth.stop().await.unwrap();
    drop(fourth);
    assert!(pliantdb_cluster_member::has_certificate(
        &testbed.directory("fourth")
    ));
    sleep(LIFETIME + Duration::from_secs(2)).await;
    assert!(!pliantdb_cluster_member::has_certificate(
        &testbed.directory("fourth")
    ));
    let mut options = testbed.options("fourth", bootstrap_startup());
    options.certificates = Certificates::BuiltInCa { lifetime: LIFETIME };
    let expired = Member::start(options).await.err().unwrap().to_string();
    assert!(
        expired.contains("certificate.pem") && expired.contains("expired"),
        "{expired}"
    );
    let fourth = join(&testbed, "fourth", &second).await;
    assert_eq!(fourth.node(), Some(node(4)));
    for member in [first, second, third, fourth] {
        member.stop().await.unwrap();
    }
}
