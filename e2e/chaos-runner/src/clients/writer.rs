//! A client that executes and records one operation at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use load::rng::Rng;

use super::Shared;
use super::command::{Client, Command, CommandError, Condition, Reply};
use super::http::HttpClient;
use crate::history::{Kind, Operation, Outcome, Protocol};

/// The maximum delay between operations.
const MAX_DELAY_MS: u64 = 40;

/// Gives each write a unique value.
static NEXT_VALUE: AtomicI64 = AtomicI64::new(1);

/// A client that reads and writes.
pub struct Writer {
    shared: Arc<Shared>,
    number: u32,
    protocol: Protocol,
    rng: Rng,
    client: Client,
    /// The last revision that this client saw of each document.
    revisions: BTreeMap<String, String>,
}

impl Writer {
    /// Creates a writer that tries `node` first.
    #[must_use]
    pub fn new(shared: &Arc<Shared>, number: u32, protocol: Protocol, node: usize, seed: u64) -> Self {
        Self {
            shared: Arc::clone(shared),
            number,
            protocol,
            rng: Rng::new(seed, 1000 + u64::from(number)),
            client: Client::new(shared, protocol, node),
            revisions: BTreeMap::new(),
        }
    }

    /// Creates an HTTP writer that only uses `node`.
    #[must_use]
    pub fn pinned(shared: &Arc<Shared>, number: u32, node: usize) -> Self {
        Self {
            client: Client::Http(HttpClient::pinned(Arc::clone(shared), node)),
            ..Self::new(shared, number, Protocol::Http, node, 0)
        }
    }

    /// Runs random commands until the workload ends.
    pub async fn run(mut self) {
        while !self.shared.is_ending() {
            let command = self.random_command();
            self.step(&command).await;
            tokio::time::sleep(Duration::from_millis(self.rng.next_u64() % MAX_DELAY_MS)).await;
        }
    }

    fn random_command(&mut self) -> Command {
        let value = NEXT_VALUE.fetch_add(1, Ordering::Relaxed);
        let rng = &mut self.rng;
        let choice = rng.below(100);
        let id = self.shared.keys.document(rng);
        let key = self.shared.keys.number(rng);
        let known = match self.revisions.get(&id) {
            Some(revision) => Condition::At(revision.clone()),
            None => Condition::Absent,
        };
        match choice {
            0..25 => Command::Get { id },
            25..42 => Command::Put {
                id,
                value,
                condition: Condition::Always,
            },
            42..60 => Command::Put {
                id,
                value,
                condition: known,
            },
            60..64 => Command::Put {
                id,
                value,
                condition: Condition::Absent,
            },
            64..68 if known != Condition::Absent => Command::Delete { id, condition: known },
            64..71 => Command::Delete {
                id,
                condition: Condition::Always,
            },
            71..77 => Command::Read { key },
            77..79 => Command::Set {
                key,
                value: value * 1000,
            },
            79..89 => Command::Add { key, by: 1 },
            _ => {
                let count = 1 + rng.below(2);
                let ids = (0..count).map(|number| format!("{value}-{number}")).collect();
                Command::Append { ids, value }
            }
        }
    }

    /// Executes a command and records the result.
    pub async fn step(&mut self, command: &Command) {
        let call = self.shared.recorder.now();
        let reply = self.client.execute(command).await;
        let mut operation = Operation {
            client: self.number,
            protocol: self.protocol,
            node: self
                .shared
                .endpoint(self.client.node())
                .map_or_else(String::new, |endpoint| endpoint.name.clone()),
            key: String::new(),
            call,
            end: Some(self.shared.recorder.now()),
            kind: command.kind(),
            value: 0,
            when: String::new(),
            result: Outcome::Ok,
            revision: String::new(),
            found: None,
            ids: Vec::new(),
            reason: String::new(),
        };
        describe(command, self.number, &mut operation);
        set_result(reply, &mut operation);
        self.remember(&operation);
        self.shared.keys.count(operation.result == Outcome::Unknown);
        self.shared.recorder.operation(&operation);
    }

    fn remember(&mut self, operation: &Operation) {
        let Some(id) = operation.key.strip_prefix("documents/") else {
            return;
        };
        if matches!(operation.result, Outcome::Unknown | Outcome::Failed) {
            return;
        }
        match (operation.kind, operation.revision.as_str()) {
            (Kind::Get | Kind::Put, "") | (Kind::Delete, _) => drop(self.revisions.remove(id)),
            (_, revision) => drop(self.revisions.insert(id.to_owned(), revision.to_owned())),
        }
        // Bound the map, since most entries belong to objects that were rotated out.
        if self.revisions.len() > 100 {
            self.revisions.clear();
        }
    }
}

/// Fills in the operation's inputs.
fn describe(command: &Command, client: u32, operation: &mut Operation) {
    match command {
        Command::Get { id } => operation.key = format!("documents/{id}"),
        Command::Put { id, value, condition } => {
            operation.key = format!("documents/{id}");
            operation.value = *value;
            operation.when = format_condition(condition);
        }
        Command::Delete { id, condition } => {
            operation.key = format!("documents/{id}");
            operation.when = format_condition(condition);
        }
        Command::Read { key } => operation.key = format!("numbers/{key}"),
        Command::Set { key, value } | Command::Add { key, by: value } => {
            operation.key = format!("numbers/{key}");
            operation.value = *value;
        }
        Command::Append { ids, value } => {
            operation.key = format!("ledger/{client}");
            (operation.ids, operation.value) = (ids.clone(), *value);
        }
    }
}

fn format_condition(condition: &Condition) -> String {
    match condition {
        Condition::Always => String::new(),
        Condition::Absent => "absent".to_owned(),
        Condition::At(revision) => revision.clone(),
    }
}

/// Fills in the operation's result.
fn set_result(reply: Result<Reply, CommandError>, operation: &mut Operation) {
    match reply {
        Ok(Reply::Document(Some((revision, value)))) => {
            (operation.revision, operation.found) = (revision, Some(value));
        }
        Ok(Reply::Document(None) | Reply::Deleted | Reply::Done) => {}
        Ok(Reply::Written(revision)) => operation.revision = revision,
        Ok(Reply::Missing) => operation.result = Outcome::Missing,
        Ok(Reply::Conflict(current)) => {
            operation.result = Outcome::Conflict;
            operation.revision = current.unwrap_or_default();
        }
        Ok(Reply::Number(found)) => operation.found = found,
        Err(CommandError::Unknown(reason)) => {
            (operation.result, operation.reason) = (Outcome::Unknown, reason);
        }
        Err(CommandError::Failed(reason)) => (operation.result, operation.reason) = (Outcome::Failed, reason),
    }
}
