//! Turns a call that writes into one transaction. It commits only if all that its steps have read is unchanged, so the
//! caller repeats the call after a conflict.

mod assignment;
pub(crate) mod conflicts;
pub(crate) mod receipts;
mod returning;
mod targets;
mod transaction;

use pliantdb_core::{Body, Change, DocumentId, Error};
use serde::{Deserialize, Serialize};

use self::receipts::Receipts;
use self::transaction::Transaction;
use crate::endpoint::{Operation, Step, StepKind};
use crate::execution::call::Call;
use crate::execution::overlay::Written;
use crate::execution::protocol::Reader;
use crate::execution::read_set::ReadSet;
use crate::meter;
use crate::schema::Schema;

/// No further call joins a transaction that has grown beyond these.
const MAX_COMBINED_CHANGES: usize = 256;
const MAX_COMBINED_BYTES: usize = 1 << 20;

/// The transaction of several calls.
#[derive(Debug, Default)]
pub struct CombinedWrites {
    pub changes: Vec<Change>,
    /// Those of the first calls. Even an error holds only if the transaction commits, because it can stem from an earlier call.
    pub responses: Vec<Result<Body, Error>>,
}

impl CombinedWrites {
    /// # Errors
    /// That of the only call.
    pub fn into_single(mut self) -> Result<Writes, Error> {
        Ok(Writes {
            response: self.responses.pop().ok_or_else(Error::unexpected_response)??,
            changes: self.changes,
        })
    }
}

/// The transaction of a call, and the response to send once it has committed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Writes {
    pub changes: Vec<Change>,
    pub response: Body,
}

impl Schema {
    /// Plans the first call, and as many of the following as can commit in one transaction with it. Each sees the changes of
    /// those before it. `new_id` generates an id for the positions of a call and of its step.
    ///
    /// A call that only reads yields the checks that keep its response valid, for the transaction of a function.
    #[must_use]
    pub fn plan_writes(
        &self,
        calls: &[Call],
        (reader, apply_version): (&dyn Reader, u16),
        new_id: &dyn Fn((usize, usize)) -> DocumentId,
    ) -> CombinedWrites {
        let reads = ReadSet::new(self, reader, apply_version);
        let planned = match calls {
            [call] if !call.is_write() => Ok(CombinedWrites {
                changes: Vec::new(),
                responses: vec![self.run_read(call, &reads.recorder(&Written::new()))],
            }),
            calls => self.combine(calls, (reader, &reads), new_id),
        };
        let checked = planned.and_then(|mut combined| {
            combined.changes.splice(..0, reads.checks(&combined.changes)?);
            Ok(combined)
        });
        checked.unwrap_or_else(|error| CombinedWrites {
            changes: Vec::new(),
            responses: vec![Err(error)],
        })
    }

    fn combine<'a>(
        &'a self,
        calls: &[Call],
        (reader, reads): (&'a dyn Reader, &'a ReadSet<'a>),
        new_id: &dyn Fn((usize, usize)) -> DocumentId,
    ) -> Result<CombinedWrites, Error> {
        let (mut combined, mut written, mut bytes) = (CombinedWrites::default(), Written::new(), 0);
        let count = calls
            .iter()
            .take_while(|call| self.can_combine(call, calls))
            .count();
        let calls = calls.iter().take(count.max(1));
        let mut receipts = Receipts::read(self, reader, calls.clone())?;
        for (position, call) in calls.enumerate() {
            if let Some(result) = receipts.result(call) {
                combined.responses.push(result);
                continue;
            }
            let mut transaction = Transaction {
                schema: self,
                reader,
                reads,
                version: call.version,
                arguments: call.arguments.clone(),
                written: written.clone(),
                changes: Vec::new(),
                items: Vec::new(),
            };
            // Each call has its own limits, so that it cannot fail the others.
            let response =
                meter::limited(|| transaction.run(call, &|step| new_id((position, step)))).flatten();
            if let Ok(response) = &response {
                combined.changes.extend(receipts.record(call, response)?);
                bytes += response.as_str().len();
                bytes += transaction
                    .written
                    .values()
                    .flatten()
                    .map(|body| body.len())
                    .sum::<usize>();
                written = transaction.written;
                if !written.is_empty() {
                    combined.changes.extend(transaction.changes);
                }
            }
            // Until a call writes, the calls take effect at the snapshot, and nothing that happens later concerns them.
            if written.is_empty() {
                reads.clear();
            }
            // The reader has failed, and would fail for the others too.
            if response == Err(Error::Busy) {
                return Err(Error::Busy);
            }
            combined.responses.push(response);
            if combined.changes.len() > MAX_COMBINED_CHANGES || bytes > MAX_COMBINED_BYTES {
                break;
            }
        }
        Ok(combined)
    }

    /// References are checked and deletes are followed once per transaction. So no call may create, remove or redirect what
    /// another refers to.
    fn can_combine(&self, call: &Call, calls: &[Call]) -> bool {
        let is_independent = |step: &Step| {
            let is_referenced = || self.referrers(&step.collection.name).next().is_some();
            let redirects = || {
                step.collection
                    .references
                    .iter()
                    .any(|reference| step.may_set(reference.path.top()))
            };
            match &step.kind {
                StepKind::Get => true,
                StepKind::Delete => false,
                StepKind::Insert(id) => id.is_none() || !is_referenced(),
                StepKind::Upsert(_) => !is_referenced() && !redirects(),
                StepKind::Update => !redirects(),
            }
        };
        calls.first().is_some_and(|first| first.version == call.version)
            && self.steps(call).is_ok_and(|steps| {
                steps
                    .iter()
                    .all(|step| is_independent(step) && !self.is_migrating(&step.collection.name))
            })
    }

    pub(crate) fn steps(&self, call: &Call) -> Result<&[Step], Error> {
        match &self.called(call)?.operation {
            Operation::Write(steps, _) => Ok(steps),
            _ => Err(Error::Invalid(format!(
                "the endpoint {} is a function, which only a worker can run; call it through a server",
                call.endpoint
            ))),
        }
    }
}
