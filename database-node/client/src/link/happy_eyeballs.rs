//! Staggered connection attempts to all IP addresses of a server (Happy Eyeballs).

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// Delay before the next attempt starts in parallel (RFC 8305, section 5). An unreachable address may never report an
/// error, especially over UDP.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first success, or the last error. Each attempt starts when an earlier one fails or after
/// [`ATTEMPT_DELAY`].
pub(super) async fn first_success<T, F: Future<Output = Result<T, String>>>(
    attempts: impl IntoIterator<Item = F>,
) -> Result<T, String> {
    let mut queued: VecDeque<F> = attempts.into_iter().collect();
    let mut running = FuturesUnordered::new();
    let mut last_error = "the host name resolves to no address".to_owned();
    loop {
        running.extend(queued.pop_front());
        tokio::select! {
            ended = running.next() => match ended {
                Some(Ok(first)) => return Ok(first),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if !queued.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::pin::Pin;

    use super::first_success;

    type Attempt = Pin<Box<dyn Future<Output = Result<u8, String>>>>;

    fn run(attempts: Vec<Attempt>) -> Result<u8, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(first_success(attempts))
    }

    fn fails(reason: &str) -> Attempt {
        Box::pin(ready(Err(reason.to_owned())))
    }

    #[test]
    fn unresponsive_address_does_not_block_the_next() {
        assert_eq!(run(vec![Box::pin(pending()), Box::pin(ready(Ok(2)))]), Ok(2));
        assert_eq!(
            run(vec![
                fails("no"),
                Box::pin(pending()),
                fails("no"),
                Box::pin(ready(Ok(4)))
            ]),
            Ok(4)
        );
    }

    #[test]
    fn prefers_first_address_and_reports_last_error() {
        assert_eq!(run(vec![Box::pin(ready(Ok(1))), Box::pin(ready(Ok(2)))]), Ok(1));
        assert_eq!(run(vec![fails("one"), fails("two")]), Err("two".to_owned()));
        assert!(run(Vec::new()).unwrap_err().contains("no address"));
    }
}
