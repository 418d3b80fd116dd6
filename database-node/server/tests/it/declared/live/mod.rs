//! Live endpoints.

mod access;
mod subscriber;

use serde_json::{Value, json};

pub(crate) use self::subscriber::Subscriber;
use super::ok;
use crate::node::{HttpResponse, Node};
use crate::queue::{ADMIN, Processes, eventually, send};

pub(crate) const BLOG: &str = "
version: 1
collections:
  authors: {fields: {name: {type: string}}}
  posts:
    fields: {author: {type: string}}
    relations: {by: {collection: authors, field: author}}
  offers: {fields: {until: {type: timestamp}}, indexes: [{fields: [until]}]}
endpoints:
  posts: {from: posts, include: [by], live: true}
  ids: {from: posts, select: [id], live: true}
  author: {path: '/authors/{id}', parameters: {id: {type: string}}, from: authors, where: doc.id == params.id, single: true, live: true}
  offers: {from: offers, where: doc.until > now, live: true}
  limited: {from: posts, rateLimit: {requests: 1, per: 1h}, live: true}
  plain: {from: posts}
";

pub(crate) fn prepare(node: &Node, layout: &str) {
    ok(send(node, "PUT /v1/blog", layout));
    ok(send(node, "POST /v1/blog/_schema/apply", BLOG));
    rename(node, "Ada");
    ok(send(node, "PUT /v1/blog/posts/1", "{\n\"author\": \"ada\"\n}"));
}

/// Retries, because a leader may have been lost.
pub(crate) fn rename(node: &Node, name: &str) {
    let body = json!({"name": name}).to_string();
    let write = || node.try_send("PUT", "/v1/blog/authors/ada", &[("Authorization", ADMIN)], &body);
    eventually(
        || write().ok(),
        |response| response.as_ref().is_some_and(|response| response.status < 300),
    );
}

pub(crate) fn subscribe_to_posts(node: &Node, count: usize) -> Vec<Subscriber> {
    let mut subscribers: Vec<_> = (0..count)
        .map(|_| Subscriber::open(node, ADMIN, "posts"))
        .collect();
    assert_author(&mut subscribers, "Ada");
    subscribers
}

#[track_caller]
pub(crate) fn assert_author(subscribers: &mut [Subscriber], name: &str) {
    for subscriber in subscribers {
        assert_eq!(subscriber.items()[0]["by"]["name"], name);
    }
}

fn evaluations(node: &Node) -> u64 {
    node.metric("pliantdb_live_evaluations_total") as u64
}

/// Writes through the first node. A restart of the feed costs evaluations too, so a disturbed round is repeated.
pub(crate) fn assert_one_evaluation_per_write(nodes: &[&Node], subscribers: &mut [Subscriber]) {
    let mut counts = Vec::<u64>::new();
    for _ in 0..10 {
        let before: Vec<_> = nodes.iter().copied().map(evaluations).collect();
        for name in ["one", "two", "three"] {
            rename(nodes[0], name);
            assert_author(subscribers, name);
            ok(send(nodes[0], "PUT /v1/blog/unrelated/1", "{}"));
            // Otherwise a needless evaluation would coalesce with the next write's.
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        counts = nodes
            .iter()
            .zip(before)
            .map(|(node, before)| evaluations(node) - before)
            .collect();
        if counts.iter().all(|count| *count == 3) {
            return;
        }
    }
    panic!("three writes caused {counts:?} evaluations");
}

fn start(arguments: &[&str]) -> (Processes, Node) {
    let processes = Processes::new();
    let node = processes.start("data", arguments);
    prepare(&node, "{}");
    (processes, node)
}

fn refusal(node: &Node, credentials: &str, endpoint: &str) -> HttpResponse {
    let headers = [("Authorization", credentials), ("Accept", "text/event-stream")];
    node.send("GET", &format!("/api/blog/{endpoint}"), &headers, "")
}

#[test]
fn a_write_causes_one_evaluation_on_a_node_and_on_a_server() {
    let (processes, node) = start(&[]);
    let server = processes.stateless("server", &[&node]);
    let mut subscribers = subscribe_to_posts(&node, 50);
    subscribers.extend(subscribe_to_posts(&server, 10));
    assert_one_evaluation_per_write(&[&node, &server], &mut subscribers);
    node.wait_for_metric("pliantdb_live_subscribers 50");
    drop(subscribers);
    node.wait_for_metric("pliantdb_live_results 0");
}

#[test]
fn a_stream_sends_the_ordinary_body_only_when_it_changes() {
    let (_processes, mut node) = start(&[]);
    let mut ids = Subscriber::open(&node, ADMIN, "ids");
    for header in ["text/event-stream", "no-transform", "x-accel-buffering: no"] {
        assert!(ids.head.contains(header), "{}", ids.head);
    }
    assert_eq!(ids.event("result"), ok(send(&node, "GET /api/blog/ids", "")));
    let before = evaluations(&node);
    ok(send(&node, "PUT /v1/blog/posts/1", r#"{"author": "bob"}"#));
    eventually(|| evaluations(&node), |count| *count > before);
    ok(send(&node, "DELETE /v1/blog/posts/1", ""));
    assert_eq!(ids.items(), json!([]));
    node.terminate();
    ids.assert_ends(503);
    assert!(node.wait().success());
}

#[test]
fn subscribers_that_join_during_a_burst_start_current_and_get_the_last_write() {
    let (_processes, node) = start(&[]);
    let number = |items: Value| items[0]["by"]["name"].as_str().unwrap().parse::<u32>().unwrap();
    let mut subscribers = Vec::new();
    for written in 0..100_u32 {
        rename(&node, &written.to_string());
        if written % 7 == 0 {
            let mut subscriber = Subscriber::open(&node, ADMIN, "posts");
            assert_eq!(number(subscriber.items()), written);
            subscribers.push((subscriber, written));
        }
    }
    for (mut subscriber, mut last) in subscribers {
        while last < 99 {
            let next = number(subscriber.items());
            assert!(next > last, "{next} after {last}");
            last = next;
        }
    }
}

#[test]
fn a_slow_subscriber_skips_results_and_delays_no_other() {
    let (_processes, node) = start(&["--request-timeout", "120s"]);
    let (mut fast, mut slow) = (subscribe_to_posts(&node, 1), subscribe_to_posts(&node, 1));
    // More than the socket buffers hold.
    for round in 10..30 {
        let name = round.to_string().repeat(1 << 19);
        rename(&node, &name);
        assert_author(&mut fast, &name);
    }
    rename(&node, "last");
    assert!((0..20).any(|_| slow[0].items()[0]["by"]["name"] == "last"));
}

#[test]
fn a_missing_document_does_not_end_the_stream() {
    let (_processes, node) = start(&[]);
    let mut author = Subscriber::open(&node, ADMIN, "authors/bob");
    for _ in 0..2 {
        assert_eq!(author.event("problem")["status"], 404);
        ok(send(&node, "PUT /v1/blog/authors/bob", r#"{"name": "Bob"}"#));
        assert_eq!(
            author.event("result"),
            ok(send(&node, "GET /api/blog/authors/bob", ""))
        );
        ok(send(&node, "DELETE /v1/blog/authors/bob", ""));
    }
}

#[test]
fn a_result_follows_now_without_a_write() {
    let (_processes, node) = start(&[]);
    let until = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(3);
    ok(send(
        &node,
        "PUT /v1/blog/offers/1",
        &json!({"until": until.to_string()}).to_string(),
    ));
    let mut offers = Subscriber::open(&node, ADMIN, "offers");
    assert!((0..2).any(|_| offers.items() == json!([])));
}

#[test]
fn a_stream_follows_schema_changes_until_its_endpoint_is_gone() {
    let (_processes, node) = start(&[]);
    let (mut posts, mut ids) = (
        subscribe_to_posts(&node, 1),
        Subscriber::open(&node, ADMIN, "ids"),
    );
    ids.items();
    let changed = BLOG
        .replace("include: [by], ", "")
        .replace("[id], live: true", "[id]");
    ok(send(&node, "POST /v1/blog/_schema/apply", &changed));
    assert_eq!(posts[0].items(), json!([{"id": "1", "author": "ada"}]));
    ids.assert_ends(410);
    ok(send(&node, "DELETE /v1/blog/posts/1", ""));
    assert_eq!(posts[0].items(), json!([]));
    ok(send(&node, "DELETE /v1/blog", ""));
    posts[0].assert_ends(410);
}

#[test]
fn errors_before_the_first_result_are_http_errors() {
    let (_processes, node) = start(&[]);
    refusal(&node, ADMIN, "plain").explains(406, "not-live", "live: true");
    let either = [("Authorization", ADMIN), ("Accept", "text/event-stream, */*")];
    assert_eq!(
        ok(node.send("GET", "/api/blog/plain", &either, ""))["items"][0]["id"],
        "1"
    );
    refusal(&node, ADMIN, "posts?limit=0").problem(400, "invalid-parameter");
    refusal(&node, "Bearer wrong", "posts").problem(401, "unauthorized");

    let mut limited = Subscriber::open(&node, ADMIN, "limited");
    limited.items();
    refusal(&node, ADMIN, "limited").problem(429, "rate-limited");
    ok(send(&node, "DELETE /v1/blog/posts/1", ""));
    assert_eq!(limited.items(), json!([]));
}

#[test]
fn subscribers_have_their_own_connection_limit() {
    let (_processes, node) = start(&["--max-connections", "4"]);
    let mut subscribers = subscribe_to_posts(&node, 4);
    refusal(&node, ADMIN, "posts").explains(503, "busy", "4 live subscribers");
    rename(&node, "Lovelace");
    assert_author(&mut subscribers, "Lovelace");
    subscribers.clear();
    node.wait_for_metric("pliantdb_live_subscribers 0");
    assert_author(&mut [Subscriber::open(&node, ADMIN, "posts")], "Lovelace");
}
