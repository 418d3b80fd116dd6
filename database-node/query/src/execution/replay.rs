//! Lets asynchronous code run a call, although a [`Reader`] cannot wait.
//!
//! The caller runs the call, fetches the read that it stopped at, and runs it again, until it needs no more. A cascading
//! delete is the exception, because its data decides how many reads it needs. It resumes at the level that it stopped at.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::ControlFlow;

use pliantdb_core::{Error, Revision};

use crate::execution::cascade::{Cascade, OwnWrites};
use crate::execution::protocol::{Partial, Read, Reader};
use crate::execution::rewrite::Address;
use crate::schema::Schema;

/// The results that have been fetched so far.
#[derive(Default)]
pub struct Replay {
    /// By the encoded read.
    results: RefCell<HashMap<Vec<u8>, Vec<Partial>>>,
    bytes: usize,
    /// The first read of this run that had no result.
    missing: RefCell<Option<Read>>,
    /// Those that the runs have started. There are several if the schema has changed between runs.
    cascades: RefCell<Vec<Cascade>>,
}

fn encoded(read: &Read) -> Vec<u8> {
    postcard::to_stdvec(read).unwrap_or_default()
}

impl Replay {
    /// Returns the result of `compute`, or a read to fetch and [insert](Replay::insert) before the next call. With the `schema`
    /// that `compute` uses, it finishes a cascade that has started before it runs `compute` again.
    pub fn run<T>(
        &mut self,
        schema: Option<&Schema>,
        compute: impl FnOnce(&Self) -> T,
    ) -> ControlFlow<T, Read> {
        if let Some(read) = schema.and_then(|schema| self.resume_cascade(schema)) {
            return ControlFlow::Continue(read);
        }
        let result = compute(self);
        match self.missing.take() {
            Some(read) => ControlFlow::Continue(read),
            None => ControlFlow::Break(result),
        }
    }

    pub fn insert(&mut self, read: &Read, partials: Vec<Partial>) {
        self.bytes += postcard::experimental::serialized_size(&partials).unwrap_or_default();
        self.results.get_mut().insert(encoded(read), partials);
    }

    /// The size of all results that have been inserted.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Starts or resumes the cascade of a transaction, and returns the documents that it deletes.
    pub(super) fn follow_cascade(
        &self,
        schema: &Schema,
        own: OwnWrites,
    ) -> Result<Vec<(Address, Revision)>, Error> {
        let mut cascades = self.cascades.borrow_mut();
        let started = cascades
            .iter()
            .position(|cascade| cascade.uses(schema) && cascade.starts_from(&own));
        let mut cascade = match started {
            Some(position) => cascades.remove(position),
            None => Cascade::new(schema, own),
        };
        let found = cascade
            .advance(schema, &Consuming(self))
            .map(|()| cascade.found.clone());
        cascades.push(cascade);
        found
    }

    /// Returns the next read of the latest cascade, unless it has ended.
    fn resume_cascade(&self, schema: &Schema) -> Option<Read> {
        let mut cascades = self.cascades.borrow_mut();
        let cascade = cascades.last_mut().filter(|cascade| cascade.uses(schema))?;
        // The cascade keeps its error for the next run.
        let _ = cascade.advance(schema, &Consuming(self));
        self.missing.take()
    }

    fn miss(&self, read: &Read) -> Error {
        self.missing.borrow_mut().get_or_insert_with(|| read.clone());
        Error::Busy
    }
}

impl Reader for Replay {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        let result = self.results.borrow().get(&encoded(read)).cloned();
        result.ok_or_else(|| self.miss(read))
    }

    fn as_replay(&self) -> Option<&Replay> {
        Some(self)
    }
}

/// Removes each result that it returns, so that a cascade holds the bodies of only one level.
struct Consuming<'r>(&'r Replay);

impl Reader for Consuming<'_> {
    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        let result = self.0.results.borrow_mut().remove(&encoded(read));
        result.ok_or_else(|| self.0.miss(read))
    }
}
