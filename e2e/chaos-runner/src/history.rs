//! The recorded history: one JSON Lines file per record type, so that a run can be checked again later.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use load::Failure;
pub use pliantdb_testkit::Outcome;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The file of [`Operation`]s, which the checker reads too.
pub const OPERATIONS: &str = "history.jsonl";
/// The file of [`Period`]s.
pub const PERIODS: &str = "faults.jsonl";
/// The file of [`FeedRead`]s.
pub const FEEDS: &str = "feeds.jsonl";
/// The file of [`MessageEvent`]s.
pub const MESSAGES: &str = "messages.jsonl";
/// The file of [`Entry`]s.
pub const ENTRIES: &str = "ledger.jsonl";
/// The file of [`IncarnationEvent`]s.
pub const INCARNATIONS: &str = "lives.jsonl";
/// The file of the shop's [`Call`](pliantdb_testkit::shop::history::Call)s.
pub const SHOP: &str = "shop.jsonl";
/// The file of failures detected during the run, one string each.
pub const FAILURES: &str = "failures.jsonl";

/// The protocol that a client uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Http,
    WebSocket,
    Quic,
}

/// All protocols.
pub const PROTOCOLS: [Protocol; 3] = [Protocol::Http, Protocol::WebSocket, Protocol::Quic];

/// The type of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Read a document.
    Get,
    /// Write a document.
    Put,
    /// Delete a document.
    Delete,
    Read,
    Set,
    /// Increment a number.
    Add,
    /// Insert ledger documents in one transaction.
    Append,
}

impl Kind {
    /// Whether the operation can modify data.
    #[must_use]
    pub fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::Read)
    }
}

/// A client operation. Times are nanoseconds since the start of the run, on one monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub client: u32,
    /// The client's protocol.
    #[serde(rename = "door")]
    pub protocol: Protocol,
    /// The node of the last attempt.
    pub node: String,
    /// The object: `documents/ID`, `numbers/KEY` or `ledger/CLIENT`.
    pub key: String,
    /// The invocation time.
    pub call: u64,
    /// The time at which the client got the result or gave up.
    #[serde(rename = "return", default, skip_serializing_if = "Option::is_none")]
    pub end: Option<u64>,
    /// The operation type.
    pub kind: Kind,
    /// The written value, which is unique for each document write, or the increment.
    #[serde(default)]
    pub value: i64,
    /// The precondition: empty, `absent`, or a revision.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub when: String,
    pub result: Outcome,
    /// The revision that was written or observed. Empty if the document does not exist.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub revision: String,
    /// The value that was read, or the result of an increment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found: Option<i64>,
    /// The document IDs of an append.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<String>,
    /// The error, if the result is failed or unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// An executed round of faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// A description of the faults.
    #[serde(rename = "what")]
    pub description: String,
    pub faults: usize,
    /// When the first fault was injected.
    pub begin: u64,
    /// When the last fault was healed.
    pub end: u64,
    /// When every node served again, or `None` after a timeout.
    pub served: Option<u64>,
    /// When every subscriber and follower had received data again, or `None` after a timeout.
    #[serde(rename = "heard")]
    pub delivered: Option<u64>,
    /// Whether a majority of the nodes was unaffected.
    pub spares_a_majority: bool,
}

/// A transaction that a follower received from the change feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRead {
    /// The follower's name.
    pub follower: String,
    /// The node that delivered it.
    pub node: String,
    /// The transaction's revision.
    pub revision: String,
    /// Its changes: collection and id.
    pub changes: Vec<(String, String)>,
}

/// A publish/subscribe event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MessageEvent {
    Published {
        number: u64,
        /// When the request was sent.
        call: u64,
        /// When the node responded.
        end: u64,
    },
    /// A subscriber was started.
    Subscribed {
        /// The subscriber's name.
        subscriber: String,
    },
    /// A subscriber received a message.
    Received {
        /// The subscriber's name.
        subscriber: String,
        number: u64,
    },
}

/// A ledger document, as read from a node at the end of the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub node: String,
    pub id: String,
    pub revision: String,
    pub value: i64,
}

// The log message of each transition, in the current and the released wording. Mixed-version runs read both.
const FORCED: [&str; 2] = [
    "forcing a failover to the local replica",
    "the group is to go on with the replica of this node alone",
];
const CONFIRMED: [&str; 2] = [
    "forced failover confirmed; the group has a new incarnation",
    "the group goes on in another life",
];
const LOST: [&str; 2] = [
    "removed the local replica; its unreplicated entries are lost",
    "entries that only this node had are lost with its replica",
];

/// A step of a group's forced failover, parsed from a node's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transition {
    /// The group will continue from this node's replica, whose log marks the end of the old incarnation.
    Forced,
    /// The new incarnation has started.
    Confirmed,
    /// This node removed its replica of the old incarnation.
    Lost {
        /// The number of entries that the new incarnation lacks.
        entries: u64,
    },
}

impl Transition {
    /// Parses a log line into a transition and its incarnation. Chaos runs only force database groups.
    #[must_use]
    pub fn parse(line: &str) -> Option<(Self, String)> {
        // Skip JSON parsing for most lines. Other lines may quote these messages, so compare exactly below.
        let mut known = FORCED.iter().chain(&CONFIRMED).chain(&LOST);
        known.find(|known| line.contains(**known))?;
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        let transition = match line.get("message")?.as_str()? {
            message if FORCED.contains(&message) => Self::Forced,
            message if CONFIRMED.contains(&message) => Self::Confirmed,
            message if LOST.contains(&message) => Self::Lost {
                entries: line.get("lost")?.as_u64()?,
            },
            _ => return None,
        };
        let incarnation = line.get("incarnation").and_then(serde_json::Value::as_str);
        Some((transition, incarnation.unwrap_or_default().to_owned()))
    }
}

/// A [`Transition`] observed on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncarnationEvent {
    /// When the node logged it.
    pub at: u64,
    pub node: String,
    /// The logged transition.
    #[serde(rename = "turn")]
    pub transition: Transition,
    /// The incarnation. Empty for [`Transition::Lost`].
    pub incarnation: String,
}

/// Reads one of a run's history files.
///
/// # Errors
/// If the file cannot be read or a line cannot be parsed.
pub fn read<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<Vec<T>, Failure> {
    let path = folder.join(name);
    let file = File::open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut all = Vec::new();
    for (number, line) in BufReader::new(file).lines().enumerate() {
        let line = line?;
        let value = serde_json::from_str(&line)
            .map_err(|error| format!("{}, line {}: {error}", path.display(), number + 1))?;
        all.push(value);
    }
    Ok(all)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn parses_failover_log_lines() {
        let read = |message: &str, more: &str| {
            let line = format!(r#"{{"level":"WARN","message":"{message}","group":"1",{more}"target":"t"}}"#);
            Transition::parse(&line)
        };
        let incarnation = r#""incarnation":"2/n1","#;
        for (messages, fields, transition, expected) in [
            (FORCED, incarnation, Transition::Forced, "2/n1"),
            (CONFIRMED, incarnation, Transition::Confirmed, "2/n1"),
            (
                LOST,
                r#""from":17,"lost":4,"#,
                Transition::Lost { entries: 4 },
                "",
            ),
        ] {
            for message in messages {
                assert_eq!(read(message, fields), Some((transition, expected.to_owned())));
                let quoted = format!(r#""error":"replica halted: {message}",{fields}"#);
                assert_eq!(read("the storage failed", &quoted), None);
            }
        }
    }

    #[test]
    fn operation_json_matches_checker_format() {
        let operation = Operation {
            client: 3,
            protocol: Protocol::WebSocket,
            node: "n1".to_owned(),
            key: "documents/a".to_owned(),
            call: 1,
            end: Some(5),
            kind: Kind::Put,
            value: 7,
            when: "absent".to_owned(),
            result: Outcome::Ok,
            revision: "01a1".to_owned(),
            found: None,
            ids: Vec::new(),
            reason: String::new(),
        };
        let line = serde_json::to_string(&operation).unwrap();
        assert_eq!(
            line,
            r#"{"client":3,"door":"websocket","node":"n1","key":"documents/a","call":1,"return":5,"kind":"put","value":7,"when":"absent","result":"ok","revision":"01a1"}"#
        );
        assert_eq!(serde_json::from_str::<Operation>(&line).unwrap(), operation);
    }
}
