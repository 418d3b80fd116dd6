//! Runs a function, and performs its database operations with the caller's permissions.

use std::sync::Arc;
use std::time::Duration;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{ApiName, Body, Consistency, DocumentId, Error, RequestId};
use pliantdb_functions::{Event, Failure, Operation};
use pliantdb_query::{Call, Endpoint, Parameters, SCAN_CHECK_VERSION, Schema};
use pliantdb_queue::{Address, Outcome, Transaction};

use super::attempt::Plan;
use super::{Dispatcher, EndpointRequest};
use crate::access::Caller;
use crate::backend::queue::Function;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

impl Dispatcher {
    pub(super) async fn run_function(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        (schema, endpoint): (&Arc<Schema>, &Endpoint),
        function: &Function,
        call: &Call,
    ) -> Result<Plan, Error> {
        let timeout = endpoint
            .definition()
            .timeout
            .map_or(DEFAULT_TIMEOUT, |timeout| timeout.0);
        let mut execution = function.start(call.parameters().to_owned(), call.user().to_owned(), timeout);
        let mut host = Host {
            dispatcher: self,
            caller,
            database,
            schema,
            transaction: Transaction::default(),
        };
        let result = loop {
            match execution.next().await {
                // Sending fails only after a timeout, which the next event reports.
                Event::Operation(operation, value) => drop(value.send(host.perform(operation).await?)),
                Event::Finished(result) => break result,
            }
        };
        // Endpoints share one shape of response, so that every client can call a function.
        let page = result.and_then(|json| {
            let page = Body::try_from(json)
                .and_then(|item| Body::try_from(format!(r#"{{"items":[{}],"next":null}}"#, item.as_str())));
            page.map_err(|error| Failure::Crashed(format!("its result is not JSON: {error}")))
        });
        let (name, mut transaction) = (endpoint.name(), host.transaction);
        let outcome = match page {
            Ok(page) => {
                return Ok(Plan {
                    is_optimistic: true,
                    ..Plan::succeeded(page, transaction.into_changes())
                });
            }
            Err(Failure::Rejected(message)) => {
                Outcome::Refused(Error::Invalid(format!("{name} rejected the call: {message}")))
            }
            Err(Failure::Retry(message)) => {
                Outcome::Interrupted(Error::Unavailable(format!("{name} asked for a retry: {message}")))
            }
            Err(Failure::Crashed(reason)) => Outcome::Crashed(Error::Api {
                api: name.clone(),
                reason,
            }),
        };
        transaction.discard_writes();
        Ok(Plan {
            changes: transaction.into_changes(),
            outcome,
            is_optimistic: true,
        })
    }
}

struct Host<'a> {
    dispatcher: &'a Dispatcher,
    caller: &'a Caller,
    database: &'a DatabaseHandle,
    schema: &'a Arc<Schema>,
    transaction: Transaction,
}

impl Host<'_> {
    async fn perform(&mut self, operation: Operation) -> Result<Option<String>, Error> {
        match operation {
            Operation::Get { collection, id } => {
                let body = self.read(self.authorize(Action::Read, &collection, &id)?).await?;
                Ok(body.map(|body| body.as_str().to_owned()))
            }
            Operation::Put { collection, id, body } => self.put(&collection, &id, body).map(|()| None),
            Operation::Insert { collection, body } => {
                let id = RequestId::new(self.dispatcher.databases.now_ms(), rand::random()).to_string();
                self.put(&collection, &id, body).map(|()| Some(id))
            }
            Operation::Delete { collection, id } => {
                let address = self.authorize(Action::Delete, &collection, &id)?;
                self.load(&address).await?;
                self.transaction.write(address, None).map(|()| None)
            }
            Operation::Query { endpoint, parameters } => {
                let parameters = parse("the parameters of a query", parameters)?;
                let page = Box::pin(self.query(endpoint.parse()?, parameters)).await?;
                Ok(Some(page.as_str().to_owned()))
            }
        }
    }

    /// Runs a queued endpoint too, because the worker could otherwise wait for its own capacity. No rate limit applies.
    async fn query(&mut self, name: ApiName, parameters: Body) -> Result<Body, Error> {
        let (dispatcher, database) = (self.dispatcher, self.database);
        let parameters = Parameters {
            text: Vec::new(),
            json: Some(parameters),
        };
        let request = EndpointRequest {
            is_read_only: true,
            ..EndpointRequest::new(database.clone(), vec![name.to_string()], parameters)
        };
        let checked = dispatcher
            .check_call(self.caller, &request, Some(self.schema), &mut true)
            .await;
        let (_, endpoint, call) = checked.map_err(|refusal| refusal.into_error(&name))?;
        let opened = dispatcher.open_cursor(database, endpoint, call).await;
        let call = opened.map_err(|refusal| refusal.into_error(&name))?;
        if dispatcher.databases.apply_version()? < SCAN_CHECK_VERSION {
            let fetching = dispatcher.execute_call(database, endpoint, call, Consistency::default());
            return Ok(fetching.await?.body);
        }
        let seal = endpoint.cursor_seal(&call);
        let planned = dispatcher.databases.plan(database, call).await?;
        self.transaction.query(planned.changes);
        dispatcher.seal_cursor(database, seal, planned.response).await
    }

    fn authorize(&self, action: Action, collection: &str, id: &str) -> Result<Address, Error> {
        let (collection, id) = (
            collection.parse()?,
            id.parse::<DocumentId>().map_err(Error::invalid)?,
        );
        let need = Need::Action(action, Resource::Collection(&self.database.name, &collection));
        if !self.caller.may(&need) {
            return Err(self.caller.deny(&need));
        }
        Ok((collection, id))
    }

    fn put(&mut self, collection: &str, id: &str, body: String) -> Result<(), Error> {
        let address = self.authorize(Action::Write, collection, id)?;
        self.transaction.write(address, Some(parse("a document", body)?))
    }

    async fn read(&mut self, address: Address) -> Result<Option<Body>, Error> {
        match self.transaction.written(&address) {
            Some(written) => Ok(written.cloned()),
            None => self.load(&address).await,
        }
    }

    async fn load(&mut self, address: &Address) -> Result<Option<Body>, Error> {
        let reading = self.dispatcher.databases.look_up(
            self.database,
            address.clone(),
            usize::MAX,
            Consistency::default(),
        );
        let stored = match reading.await? {
            (pliantdb_storage::internal::Found::Document(document), _) => Some(document),
            _ => None,
        };
        self.transaction.read(address.clone(), stored.as_ref())?;
        Ok(stored.map(|document| document.body))
    }
}

fn parse(what: &str, json: String) -> Result<Body, Error> {
    Body::try_from(json)
        .map_err(|error| Error::Invalid(format!("the function passed {what} that is not JSON: {error}")))
}
