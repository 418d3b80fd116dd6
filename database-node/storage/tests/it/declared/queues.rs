//! Reading the head of a queue does not visit the jobs that were deleted before.

use pliantdb_core::Listing;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use super::*;

const JOBS: &str = "
version: 1
collections:
  jobs:
    fields: {state: {type: string}, due: {type: integer}}
    indexes: [{fields: [state]}, {fields: [due]}]
endpoints:
  by_id: {from: jobs, sort: [id], limit: 1}
  by_state: {from: jobs, where: doc.state == 'queued', sort: [id], limit: 1}
  by_due: {from: jobs, sort: [-due], limit: 1}
";
const DELETED: i64 = 10_000;

fn id(number: i64) -> DocumentId {
    format!("{number:06}").parse().unwrap()
}

fn transact(database: &Database, actions: impl Iterator<Item = ChangeAction>) {
    let change = |action| Change {
        collection: "jobs".parse().unwrap(),
        action,
    };
    database
        .execute(Request::Transact(actions.map(change).collect()))
        .unwrap();
}

#[test]
fn first_job_costs_a_bounded_number_of_skips() {
    let (_directory, database) = open();
    database.apply_schema(JOBS).unwrap();
    wait_for(&database, State::Ready);
    let insert = |number| ChangeAction::Insert {
        id: Some(id(number)),
        body: Body::of(&json!({"state": "queued", "due": -number})).unwrap(),
    };
    let delete = |number| ChangeAction::Delete {
        id: id(number),
        precondition: Precondition::None,
    };
    transact(&database, (0..DELETED + 200).map(insert));
    transact(&database, (0..DELETED).map(delete));
    let listing = Listing {
        limit: 1,
        ..Listing::default()
    };
    let mut context = PerfContext::default();
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut skips = Vec::new();
    for head in DELETED..DELETED + 50 {
        context.reset();
        for endpoint in ["by_state", "by_due", "by_id"] {
            assert_eq!(call(&database, endpoint, &json!({}))[0]["id"], id(head).as_str());
        }
        let page = database.list(&"jobs".parse().unwrap(), &listing).unwrap();
        assert_eq!(page.documents[0].id, id(head));
        skips.push(context.metric(PerfMetric::InternalDeleteSkippedCount));
        transact(&database, [delete(head), insert(head + 200)].into_iter());
    }
    assert!(skips[0] >= 3 * DELETED as u64, "{skips:?}");
    assert!(skips[3..].iter().all(|skips| *skips < 1000), "{skips:?}");
}
