use super::*;

const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// A credential that was never used before.
fn unique() -> TokenHash {
    crate::access::secrets::random().unwrap()
}

async fn fails(throttle: &Throttle, user: &str, peer: IpAddr) -> Duration {
    let start = Instant::now();
    throttle
        .attempt(&user.parse().unwrap(), unique(), peer)
        .await
        .unwrap()
        .failed();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn guesses_take_longer_and_longer() {
    let throttle = Throttle::default();
    for _ in 0..FREE {
        assert_eq!(fails(&throttle, "ada", PEER).await, Duration::ZERO);
    }
    let mut expected = FIRST_DELAY;
    for _ in 0..12 {
        let took = fails(&throttle, "ada", PEER).await;
        assert!(
            took >= expected && took < expected + Duration::from_millis(5),
            "{took:?}"
        );
        expected = (2 * expected).min(MAX_DELAY);
    }
    // Another address does not help, and other users at the same address are not affected.
    assert_eq!(fails(&throttle, "alan", PEER).await, Duration::ZERO);
    assert!(fails(&throttle, "ada", [10, 0, 0, 1].into()).await >= MAX_DELAY);
    assert_eq!(
        fails(&throttle, "grace", [10, 0, 0, 2].into()).await,
        Duration::ZERO
    );
    tokio::time::advance(MEMORY).await;
    assert_eq!(fails(&throttle, "ada", PEER).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn login_of_the_real_user_does_not_release_a_guessing_address() {
    let throttle = Throttle::default();
    for _ in 0..FREE_GUESSES {
        fails(&throttle, "ada", PEER).await;
    }
    let user = "ada".parse().unwrap();
    let login = throttle.attempt(&user, unique(), [10, 0, 0, 1].into()).await;
    login.unwrap().succeeded();
    assert!(fails(&throttle, "ada", PEER).await >= FIRST_DELAY);
}

#[tokio::test(start_paused = true)]
async fn who_knows_the_password_is_forgiven() {
    let throttle = Throttle::default();
    for n in 0..FREE {
        fails(&throttle, "ada", [10, 0, 0, n as u8].into()).await;
    }
    let start = Instant::now();
    throttle
        .attempt(&"ada".parse().unwrap(), unique(), [10, 0, 1, 1].into())
        .await
        .unwrap()
        .succeeded();
    assert!(start.elapsed() >= FIRST_DELAY);
    assert_eq!(
        fails(&throttle, "ada", [10, 0, 1, 1].into()).await,
        Duration::ZERO
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_tokens_take_longer_and_longer_too() {
    let throttle = Throttle::default();
    let start = Instant::now();
    for _ in 0..FREE_TOKENS {
        throttle.wrong_token(unique(), PEER).await.unwrap();
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    throttle.wrong_token(unique(), PEER).await.unwrap();
    throttle.wrong_token(unique(), PEER).await.unwrap();
    assert!(start.elapsed() >= 3 * FIRST_DELAY);
    // Neither are passwords slower from there, nor tokens from elsewhere.
    assert_eq!(fails(&throttle, "ada", PEER).await, Duration::ZERO);
    let start = Instant::now();
    throttle
        .wrong_token(unique(), [10, 0, 0, 1].into())
        .await
        .unwrap();
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn other_nodes_are_not_asked_of_any_number_of_wrong_tokens() {
    let throttle = std::sync::Arc::new(Throttle::default());
    let guess = |peer: IpAddr| {
        let throttle = std::sync::Arc::clone(&throttle);
        async move {
            let (attempt, _place) = throttle.question(unique(), peer).await?;
            // All nodes are asked.
            tokio::time::sleep(Duration::from_millis(10)).await;
            attempt.failed();
            Ok::<_, Error>(())
        }
    };
    let start = Instant::now();
    let guesses: Vec<_> = (0..500).map(|_| tokio::spawn(guess(PEER))).collect();
    let (mut asked, mut refused) = (0, 0);
    for guess in guesses {
        match guess.await.unwrap() {
            Ok(()) => asked += 1,
            Err(error) => {
                assert!(error.to_string().contains("too many wrong tokens"), "{error}");
                refused += 1;
            }
        }
    }
    let most = FREE_TOKENS as usize + ASKED_AT_ONCE + MAX_WAITING as usize;
    assert!(asked <= most && asked + refused == 500, "{asked} {refused}");
    assert!(start.elapsed() >= FIRST_DELAY);
    // Who comes from elsewhere is not held up.
    let start = Instant::now();
    guess([10, 0, 0, 1].into()).await.unwrap();
    assert!(start.elapsed() < FIRST_DELAY);
}

#[tokio::test(start_paused = true)]
async fn many_sessions_that_others_know_wait_for_each_other_only() {
    let throttle = std::sync::Arc::new(Throttle::default());
    let ask = || {
        let throttle = std::sync::Arc::clone(&throttle);
        async move {
            let _question = throttle.question(unique(), PEER).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let start = Instant::now();
    futures::future::join_all((0..160).map(|_| ask())).await;
    assert!(
        start.elapsed() <= Duration::from_millis(120),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn not_many_wait_at_once() {
    let throttle = std::sync::Arc::new(Throttle::default());
    for _ in 0..20 {
        fails(&throttle, "ada", PEER).await;
    }
    let mut waiting = Vec::new();
    for _ in 0..MAX_WAITING {
        let throttle = std::sync::Arc::clone(&throttle);
        waiting.push(tokio::spawn(async move { fails(&throttle, "ada", PEER).await }));
    }
    tokio::task::yield_now().await;
    let Err(Error::Unauthenticated(refused)) =
        throttle.attempt(&"ada".parse().unwrap(), unique(), PEER).await
    else {
        panic!("it is let through");
    };
    assert!(refused.contains("try again in 30 s"), "{refused}");
    // Who goes away waits no longer.
    waiting.pop().unwrap().abort();
    tokio::task::yield_now().await;
    let another = tokio::spawn({
        let throttle = std::sync::Arc::clone(&throttle);
        async move { fails(&throttle, "ada", PEER).await }
    });
    for one in waiting {
        one.await.unwrap();
    }
    another.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn memory_is_bounded() {
    let throttle = Throttle::default();
    for n in 0..MAX_REMEMBERED {
        let peer = IpAddr::from(((n as u128) << 64).to_be_bytes());
        throttle
            .attempt(&format!("user{n}").parse().unwrap(), unique(), peer)
            .await
            .unwrap()
            .failed();
    }
    assert!(throttle.failures().len() <= MAX_REMEMBERED);
    assert_eq!(
        network("fe80::1:2".parse().unwrap()),
        network("fe80::9".parse().unwrap())
    );
}

#[tokio::test(start_paused = true)]
async fn a_stale_password_delays_only_its_own_retries() {
    let throttle = Throttle::default();
    let (user, stale) = ("app".parse().unwrap(), unique());
    let retry = || async { throttle.attempt(&user, stale, PEER).await.map(Attempt::failed) };
    for result in futures::future::join_all((0..20).map(|_| retry())).await {
        result.unwrap_or_default();
    }
    let start = Instant::now();
    for _ in 0..20 {
        retry().await.unwrap();
    }
    assert!(start.elapsed() >= MAX_DELAY);
    let start = Instant::now();
    let login = async |user: &str| {
        let attempt = throttle.attempt(&user.parse().unwrap(), unique(), PEER).await;
        attempt.unwrap().succeeded();
        start.elapsed()
    };
    let retries = futures::future::join_all((0..MAX_WAITING).map(|_| retry()));
    let (_, same_user, other_user) = tokio::join!(biased; retries, login("app"), login("ada"));
    assert_eq!((same_user, other_user), (Duration::ZERO, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_does_not_delay_other_sessions() {
    let (throttle, expired) = (Throttle::default(), unique());
    for _ in 0..2 * FREE_TOKENS {
        throttle.wrong_token(expired, PEER).await.unwrap();
    }
    let start = Instant::now();
    drop(throttle.question(unique(), PEER).await.unwrap());
    assert_eq!(start.elapsed(), Duration::ZERO);
    drop(throttle.question(expired, PEER).await.unwrap());
    assert!(start.elapsed() >= MAX_DELAY);
}

#[tokio::test(start_paused = true)]
async fn password_spraying_throttles_the_address_while_it_guesses() {
    let throttle = Throttle::default();
    for n in 0..20 {
        let delay = fails(&throttle, &format!("user{n}"), PEER).await;
        assert_eq!(delay.is_zero(), n < FREE, "{n}");
    }
    for _ in 0..3 {
        tokio::time::advance(MEMORY / 2).await;
        assert!(fails(&throttle, "user19", PEER).await >= MAX_DELAY);
    }
}
