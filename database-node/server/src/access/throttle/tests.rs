use super::*;

const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// A credential that was never used before.
fn unique() -> TokenHash {
    crate::security::secrets::random().unwrap()
}

async fn time_failed_login(throttle: &Throttle, user: &str, peer: IpAddr) -> Duration {
    let start = Instant::now();
    throttle
        .attempt(&user.parse().unwrap(), unique(), peer)
        .await
        .unwrap()
        .failed();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn password_delay_grows_exponentially() {
    let throttle = Throttle::default();
    for _ in 0..FREE_FAILURES {
        assert_eq!(time_failed_login(&throttle, "ada", PEER).await, Duration::ZERO);
    }
    let mut expected = FIRST_DELAY;
    for _ in 0..12 {
        let took = time_failed_login(&throttle, "ada", PEER).await;
        assert!(
            took >= expected && took < expected + Duration::from_millis(5),
            "{took:?}"
        );
        expected = (2 * expected).min(MAX_DELAY);
    }
    // Another address does not help, and other users at the same address are not affected.
    assert_eq!(time_failed_login(&throttle, "alan", PEER).await, Duration::ZERO);
    assert!(time_failed_login(&throttle, "ada", [10, 0, 0, 1].into()).await >= MAX_DELAY);
    assert_eq!(
        time_failed_login(&throttle, "grace", [10, 0, 0, 2].into()).await,
        Duration::ZERO
    );
    tokio::time::advance(FAILURE_TTL).await;
    assert_eq!(time_failed_login(&throttle, "ada", PEER).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn login_of_the_real_user_does_not_release_a_guessing_address() {
    let throttle = Throttle::default();
    for _ in 0..FREE_GUESSES {
        time_failed_login(&throttle, "ada", PEER).await;
    }
    let user = "ada".parse().unwrap();
    let login = throttle.attempt(&user, unique(), [10, 0, 0, 1].into()).await;
    login.unwrap().succeeded();
    assert!(time_failed_login(&throttle, "ada", PEER).await >= FIRST_DELAY);
}

#[tokio::test(start_paused = true)]
async fn successful_login_resets_the_user_delay() {
    let throttle = Throttle::default();
    for n in 0..FREE_FAILURES {
        time_failed_login(&throttle, "ada", [10, 0, 0, n as u8].into()).await;
    }
    let start = Instant::now();
    throttle
        .attempt(&"ada".parse().unwrap(), unique(), [10, 0, 1, 1].into())
        .await
        .unwrap()
        .succeeded();
    assert!(start.elapsed() >= FIRST_DELAY);
    assert_eq!(
        time_failed_login(&throttle, "ada", [10, 0, 1, 1].into()).await,
        Duration::ZERO
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_token_delay_grows() {
    let throttle = Throttle::default();
    let start = Instant::now();
    for _ in 0..FREE_TOKENS {
        throttle.wrong_token(unique(), PEER).await.unwrap();
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    throttle.wrong_token(unique(), PEER).await.unwrap();
    throttle.wrong_token(unique(), PEER).await.unwrap();
    assert!(start.elapsed() >= 3 * FIRST_DELAY);
    // Passwords from this address and tokens from other addresses are not delayed.
    assert_eq!(time_failed_login(&throttle, "ada", PEER).await, Duration::ZERO);
    let start = Instant::now();
    throttle
        .wrong_token(unique(), [10, 0, 0, 1].into())
        .await
        .unwrap();
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn wrong_tokens_cause_a_bounded_number_of_lookups() {
    let throttle = std::sync::Arc::new(Throttle::default());
    let guess = |peer: IpAddr| {
        let throttle = std::sync::Arc::clone(&throttle);
        async move {
            let (attempt, _permit) = throttle.session_lookup(unique(), peer).await?;
            // Simulates the lookup on all nodes.
            tokio::time::sleep(Duration::from_millis(10)).await;
            attempt.failed();
            Ok::<_, Error>(())
        }
    };
    let start = Instant::now();
    let guesses: Vec<_> = (0..500).map(|_| tokio::spawn(guess(PEER))).collect();
    let (mut looked_up, mut refused) = (0, 0);
    for guess in guesses {
        match guess.await.unwrap() {
            Ok(()) => looked_up += 1,
            Err(error) => {
                assert!(error.to_string().contains("too many wrong tokens"), "{error}");
                refused += 1;
            }
        }
    }
    let limit = FREE_TOKENS as usize + MAX_CONCURRENT_LOOKUPS + MAX_WAITING as usize;
    assert!(
        looked_up <= limit && looked_up + refused == 500,
        "{looked_up} {refused}"
    );
    assert!(start.elapsed() >= FIRST_DELAY);
    // Other addresses are not delayed.
    let start = Instant::now();
    guess([10, 0, 0, 1].into()).await.unwrap();
    assert!(start.elapsed() < FIRST_DELAY);
}

#[tokio::test(start_paused = true)]
async fn valid_session_lookups_are_queued_but_not_throttled() {
    let throttle = std::sync::Arc::new(Throttle::default());
    let look_up = || {
        let throttle = std::sync::Arc::clone(&throttle);
        async move {
            let _lookup = throttle.session_lookup(unique(), PEER).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let start = Instant::now();
    futures::future::join_all((0..160).map(|_| look_up())).await;
    assert!(
        start.elapsed() <= Duration::from_millis(120),
        "{:?}",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_attempts_are_limited() {
    let throttle = std::sync::Arc::new(Throttle::default());
    for _ in 0..20 {
        time_failed_login(&throttle, "ada", PEER).await;
    }
    let mut waiting = Vec::new();
    for _ in 0..MAX_WAITING {
        let throttle = std::sync::Arc::clone(&throttle);
        waiting.push(tokio::spawn(async move {
            time_failed_login(&throttle, "ada", PEER).await
        }));
    }
    tokio::task::yield_now().await;
    let Err(Error::Unauthenticated(refused)) =
        throttle.attempt(&"ada".parse().unwrap(), unique(), PEER).await
    else {
        panic!("the attempt was not refused");
    };
    assert!(refused.contains("try again in 30 s"), "{refused}");
    // A cancelled attempt frees its slot.
    waiting.pop().unwrap().abort();
    tokio::task::yield_now().await;
    let another = tokio::spawn({
        let throttle = std::sync::Arc::clone(&throttle);
        async move { time_failed_login(&throttle, "ada", PEER).await }
    });
    for one in waiting {
        one.await.unwrap();
    }
    another.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn memory_is_bounded() {
    let throttle = Throttle::default();
    for n in 0..MAX_SUBJECTS {
        let peer = IpAddr::from(((n as u128) << 64).to_be_bytes());
        throttle
            .attempt(&format!("user{n}").parse().unwrap(), unique(), peer)
            .await
            .unwrap()
            .failed();
    }
    assert!(throttle.failures().len() <= MAX_SUBJECTS);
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
    drop(throttle.session_lookup(unique(), PEER).await.unwrap());
    assert_eq!(start.elapsed(), Duration::ZERO);
    drop(throttle.session_lookup(expired, PEER).await.unwrap());
    assert!(start.elapsed() >= MAX_DELAY);
}

#[tokio::test(start_paused = true)]
async fn password_spraying_throttles_the_address_while_it_guesses() {
    let throttle = Throttle::default();
    for n in 0..20 {
        let delay = time_failed_login(&throttle, &format!("user{n}"), PEER).await;
        assert_eq!(delay.is_zero(), n < FREE_FAILURES, "{n}");
    }
    for _ in 0..3 {
        tokio::time::advance(FAILURE_TTL / 2).await;
        assert!(time_failed_login(&throttle, "user19", PEER).await >= MAX_DELAY);
    }
}
