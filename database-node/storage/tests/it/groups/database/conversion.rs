//! The conversion of documents after a migration, across a repack.

use pliantdb_storage::query::admin::Command as SchemaCommand;

use super::*;

const OLD: &str = "{version: 1, collections: {people: {fields: {fax: {type: string}}}}}";
const NEW: &str = "
version: 2
migration: {steps: {people: [{drop: fax}]}}
collections: {people: {fields: {name: {type: string}}}}
";

/// Repacks after the first transaction with several changes, which is a batch of the conversion.
struct Repacking(Arc<SingleReplica>);

impl Proposer for Repacking {
    fn try_submit(
        &self,
        operation: Operation,
        done: Done,
    ) -> Result<Result<(), (Operation, Done)>, StorageError> {
        self.submit(operation, done).map(Ok)
    }

    fn submit(&self, operation: Operation, done: Done) -> Result<(), StorageError> {
        let is_batch = matches!(&operation, Operation::Transact { changes, .. } if changes.len() > 1);
        self.0.submit(operation, done)?;
        if is_batch {
            self.0.repack(&[0, 256], drop);
        }
        Ok(())
    }
}

#[test]
fn conversion_misses_no_document_when_a_repack_commits() {
    let directory = tempfile::tempdir().unwrap();
    let store = store(&directory);
    let replica = SingleReplica::new(create(&store, GROUP, shard(0, 8)));
    let database = replica.with(|state| {
        state
            .database(Arc::new(Repacking(replica.clone())), Arc::default())
            .unwrap()
    });
    let build = || {
        while database.has_declared_builds() {
            run_maintenance(&database);
        }
    };
    let unconverted = || {
        let documents = everything(&*store)
            .into_iter()
            .filter(|(key, _)| key[3] == 1 && key[6] == 1);
        documents
            .filter(|(_, value)| String::from_utf8_lossy(value).contains("555-0100"))
            .count()
    };
    database.apply_schema(OLD).unwrap();
    for id in 0..50 {
        let (id, body) = (
            format!("p{id}").parse().unwrap(),
            Body::of(&serde_json::json!({"fax": "555-0100"})).unwrap(),
        );
        database
            .put(&"people".parse().unwrap(), &id, body, Precondition::None)
            .unwrap();
    }
    database.apply_schema(NEW).unwrap();
    build();
    assert_eq!(
        (unconverted(), replica.with(|state| state.segments().count())),
        (50, 8)
    );
    database.change_schema(&SchemaCommand::Confirm).unwrap();
    build();
    assert_eq!(
        (unconverted(), replica.with(|state| state.segments().count())),
        (0, 1)
    );
}
