//! The limits on the memory and the steps of expressions.

use std::cell::Cell;
use std::rc::Rc;

use pliantdb_core::Error;
use pliantdb_query::meter::{self, Supervisor};
use pliantdb_query::{Find, Schema, User};
use serde_json::{Value, json};

use crate::memory::{Memory, compile, prepare};

/// The number of matches among `count` equal documents.
fn find(condition: &str, body: &Value, count: usize) -> Result<usize, Error> {
    let schema = Schema::undeclared();
    let documents = Vec::from_iter((0..count).map(|id| ("c", id.to_string(), body.clone())));
    let find = Find {
        filter: Some(condition.to_owned()),
        limit: Some(1000),
        ..Find::default()
    };
    let database = Memory::new(&schema, 1, true, &documents);
    Ok(schema
        .find(&"c".parse().unwrap(), &find, 0, &database)?
        .documents
        .len())
}

#[track_caller]
fn assert_exceeds<T>(result: Result<T, Error>, limit: &str, case: &str) {
    let error = result.map(drop).expect_err(case).to_string();
    assert!(error.contains(limit), "{case}: {error}");
}

const BYTES: &str = "more than 33554432 bytes";
const STEPS: &str = "more than 100000000 steps";

fn large() -> Value {
    json!({"s": "a".repeat(1 << 20), "n": Vec::from_iter(0..3000), "f": vec![0.5; 3000]})
}

#[test]
fn every_way_to_allocate_is_limited() {
    let (long, body) = ("b".repeat(250), large());
    let many = |part: &str, separator| vec![part; 40].join(separator);
    for value in [
        format!("doc.s.replace('a', '{long}')"),
        format!("doc.s.replace('', '{long}')"),
        format!("doc.s.replace(doc.s.charAt(0), '{long}')"),
        format!("doc.s.replace('aa'.split('')[0], '{long}')"),
        format!("doc.s.substring(0, 200000).split('').join('{long}')"),
        "doc.s.split('')".to_owned(),
        "doc.s.split('a')".to_owned(),
        format!("[{}]", many("doc.s", ", ")),
        format!("[{}]", many("doc.s.reverse()", ", ")),
        format!("[{}]", many("bytes(doc.s)", ", ")),
        format!("[{}]", many("doc.s + 'a'", ", ")),
        format!("[{}]", many("{'k': doc.s}", ", ")),
        "doc.n.map(x, doc.s)".to_owned(),
        "doc.n.map(x, x >= 0, doc.n)".to_owned(),
        "doc.n.map(x, x == 0 ? '' : doc.s).flatten()".to_owned(),
    ] {
        // Neither a negation nor another alternative hides the failure.
        let condition = format!("!(size({value}) < 0) || size(doc.s) > 0");
        assert_exceeds(find(&condition, &body, 1), BYTES, &value);
    }
    let members = json!({"n": vec![0; 600_000]});
    assert_exceeds(
        find("size(doc.n) > 0", &members, 1),
        "over doc.n needs more than 33554432",
        "conversion",
    );
}

#[test]
fn every_way_to_loop_is_limited() {
    let body = large();
    for condition in [
        "doc.n.all(x, doc.s.contains('a'))",
        "doc.n.exists(x, size(doc.s) == 0)",
        "doc.n.exists_one(x, doc.s < 'a')",
        "doc.n.exists(x, doc.s < x)",
        "doc.n.exists(x, doc.s + 'b' == '')",
        "doc.n.exists(x, !doc.s.startsWith(doc.s))",
        "doc.f.exists(x, doc.n[x] == 1 || doc.s == '')",
        "size(doc.n.filter(x, doc.s.contains('a'))) == 0",
        "size(doc.n.map(x, size(doc.s))) == 0",
        "doc.s.indexOf(doc.s.substring(500000) + 'b') > 0",
        "doc.s.lastIndexOf(doc.s.substring(500000) + 'b') > 0",
    ] {
        assert_exceeds(find(condition, &body, 1), STEPS, condition);
    }
}

#[test]
fn quadratic_comparisons_are_limited() {
    // Long members reach the limit with few comparisons.
    let list = |range: std::ops::Range<u32>| Vec::from_iter(range.map(|n| format!("{n:<4000}")));
    let body = json!({"a": list(0..3000), "b": list(3000..4500)});
    for condition in ["doc.a.exists(x, x in doc.b)", "size(doc.a.distinct()) == 0"] {
        assert_exceeds(find(condition, &body, 1), STEPS, condition);
    }
    let body = json!({"n": Vec::from_iter(0..10_000), "s": "a".repeat(1 << 20)});
    assert_exceeds(find("doc.n.all(x, doc.s == doc.s)", &body, 1), STEPS, "==");
}

#[test]
fn pattern_with_exponentially_many_states_is_limited() {
    let text: String = (0..40_000u32)
        .map(|n| format!("{:b}", n.wrapping_mul(2_654_435_761) >> 16))
        .collect();
    let condition = "doc.s.matches('1[01]{16}2|3[a-z]{9000}')";
    assert_exceeds(find(condition, &json!({"s": text}), 1), STEPS, condition);
}

#[test]
fn linear_work_on_large_values_is_within_the_limits() {
    let body = large();
    let alternatives = vec!["doc.s.contains('b')"; 50].join(" || ");
    for condition in [
        "size(doc.s.lowerAscii().replace('a', 'bb').split('c')) == 1",
        "doc.s.matches('^[a-z]{3,30}a*$')",
        &format!("!({alternatives})"),
        "doc.n.all(x, x != doc.s && doc.s.startsWith('a') && doc.n[x] == x && 1 in doc.n)",
        "doc.n.slice(0, 100).all(x, size(doc.s + 'b') > x)",
        "size(doc.n.map(x, x * 2).filter(x, x % 4 == 0).sort().distinct()) == 1500",
    ] {
        assert_eq!(find(condition, &body, 1), Ok(1), "{condition}");
    }
    assert_eq!(
        find("size(doc.s) == 0", &json!({"s": "a".repeat(33 << 20)}), 1),
        Ok(0)
    );
}

const JUST_UNDER: &str = "!doc.n.all(x, doc.s.contains('a'))";

fn just_under() -> Value {
    json!({"s": "a".repeat(1 << 20), "n": Vec::from_iter(0..1400)})
}

#[test]
fn documents_that_are_each_within_the_limit_exceed_that_of_the_request() {
    assert_eq!(find(JUST_UNDER, &just_under(), 10), Ok(0));
    assert_exceeds(
        find(JUST_UNDER, &just_under(), 25),
        "more than 2000000000 steps",
        "request",
    );
}

#[test]
fn supervisor_cancels_within_one_document() {
    struct CancelsAtThird(Cell<u32>);
    impl Supervisor for CancelsAtThird {
        fn checkpoint(&self) -> bool {
            self.0.set(self.0.get() + 1);
            self.0.get() < 3
        }

        fn reserve_memory(&self) -> bool {
            true
        }
    }
    let supervisor = Rc::new(CancelsAtThird(Cell::new(0)));
    let result = meter::supervise(Rc::<CancelsAtThird>::clone(&supervisor), || {
        find(JUST_UNDER, &just_under(), 5)
    });
    assert_eq!((result, supervisor.0.get()), (Err(Error::TimedOut), 3));
    assert!(meter::briefly(|| find(JUST_UNDER, &just_under(), 1)).is_none());
    assert_eq!(
        meter::briefly(|| find(JUST_UNDER, &json!({"n": [1], "s": "b"}), 1)),
        Some(Ok(1))
    );
}

#[test]
fn limits_apply_in_every_part_of_an_endpoint() {
    let documents = [("c", "a".to_owned(), large())];
    let scan = "from: c, fallback: {scan: {maxDocuments: 10}}";
    for keys in [
        format!("{scan}, where: X > 0"),
        format!("{scan}, access: {{rule: X > 0}}"),
        format!("{scan}, compute: {{x: X}}"),
        format!("{scan}, compute: {{x: X}}, sort: [x]"),
        format!("{scan}, aggregate: {{x: \"sum(size(doc.s.split('')))\"}}"),
        "write: [{update: c, where: doc.id == 'a', set: {x: X}}]".to_owned(),
    ] {
        let source = format!(
            "{{version: 1, collections: {{c: {{fields: {{s: {{type: string}}, n: {{type: array}}}}}}}}, endpoints: {{e: {{{}}}}}}}",
            keys.replace("X > 0", "\"size(doc.s.split('')) > 0\"")
                .replace('X', "\"size(doc.s.split(''))\"")
        );
        let schema = compile(&source).unwrap_or_else(|errors| panic!("{keys}: {errors}"));
        let database = Memory::new(&schema, 2, true, &documents);
        let call = prepare(&schema, "e", &json!({}), &User::default()).unwrap();
        if call.is_write() {
            assert_exceeds(database.plan(&call), BYTES, &keys);
        } else {
            assert_exceeds(schema.run_read(&call, &database), BYTES, &keys);
        }
    }
}
