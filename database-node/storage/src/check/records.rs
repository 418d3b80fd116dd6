//! Checks of individual records.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use pliantdb_core::{Body, CollectionName, DatabaseName, DocumentId, KeyName, NamespaceName, Timestamp};

use super::segments::Segments;
use super::{CheckReport, CheckedDatabase, Fault};
use crate::layout::catalog::{DatabaseEntry, DatabaseState};
use crate::layout::inspect::{self, ParsedKey};
use crate::layout::{accounts, keys, records, reserved};
use crate::store::key_prefixes::{self, Space};
use crate::store::{EncryptedStore, OrderedStore, RocksStore};

/// The state of the record scan. Records arrive in key order, so meta records come first.
pub(super) struct RecordChecker<'a> {
    store: &'a EncryptedStore<RocksStore>,
    pub(super) report: CheckReport,
    databases: BTreeMap<u32, (DatabaseState, CheckedDatabase)>,
    /// Lacks the databases whose descriptors are invalid.
    segments: BTreeMap<u32, Segments>,
    unknown: BTreeMap<u32, u64>,
    /// The timestamp of the last commit.
    applied: Option<Timestamp>,
}

impl<'a> RecordChecker<'a> {
    pub(super) fn new(store: &'a EncryptedStore<RocksStore>) -> Self {
        Self {
            store,
            report: CheckReport::default(),
            databases: BTreeMap::new(),
            segments: BTreeMap::new(),
            unknown: BTreeMap::new(),
            applied: None,
        }
    }

    /// Checks one raw record.
    pub(super) fn visit(&mut self, key: &[u8], stored: &[u8]) {
        if self.store.is_encrypted() && key.starts_with(&key_prefixes::DATA_KEYS) {
            // Opening the store has already verified the data keys.
            return;
        }
        let checked = match (ParsedKey::parse(key), self.store.decrypt(key, stored)) {
            (None, _) => Err("it is not a PliantDB key".to_owned()),
            (Some(_), Err(error)) => Err(error.to_string()),
            (Some((0, parsed)), Ok(value)) => self.check_meta_record(parsed, &value),
            (Some((number, parsed)), Ok(value)) => self.check_database_record(number, parsed, key, &value),
        };
        if let Err(reason) = checked {
            let fault = self.fault(key, reason);
            self.report.add(fault);
        }
    }

    pub(super) fn finish(mut self) -> CheckReport {
        for (number, records) in &self.unknown {
            self.report.add(Fault::NoSuchDatabase {
                number: *number,
                records: *records,
            });
        }
        self.report.databases = self.databases.into_values().map(|(_, checked)| checked).collect();
        self.report.databases.sort_by(|a, b| a.name.cmp(&b.name));
        self.report
    }

    /// Describes a key for the report.
    pub(super) fn describe(&self, key: &[u8]) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match ParsedKey::parse(key) {
            Some((number, ParsedKey::Document { collection, id, .. })) => format!(
                "the document {:?} of the collection {:?} of the database {:?}",
                text(id),
                text(collection),
                self.name(number)
            ),
            _ if key.is_empty() => "the beginning".to_owned(),
            _ => format!("the key \"{}\"", key.escape_ascii()),
        }
    }

    fn name(&self, number: u32) -> String {
        match self.databases.get(&number) {
            Some((_, checked)) => checked.name.as_str().to_owned(),
            None => format!("with id {number}"),
        }
    }

    fn fault(&self, key: &[u8], reason: String) -> Fault {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let escaped = key.escape_ascii().to_string();
        match ParsedKey::parse(key) {
            None | Some((0, _)) => Fault::Directory { key: escaped, reason },
            Some((number, ParsedKey::Document { collection, id, .. })) => Fault::Document {
                database: self.name(number),
                collection: text(collection),
                id: text(id),
                reason,
            },
            Some((number, ParsedKey::Value { namespace, key, .. })) => Fault::Value {
                database: self.name(number),
                namespace: text(namespace),
                key: text(key),
                reason,
            },
            Some((number, _)) => Fault::Record {
                database: self.name(number),
                key: escaped,
                reason,
            },
        }
    }

    fn check_meta_record(&mut self, parsed: ParsedKey<'_>, value: &[u8]) -> Result<(), String> {
        let ParsedKey::Meta { kind, rest } = parsed else {
            return Ok(());
        };
        let kind = [0, 0, 0, 0, kind];
        let checked = match kind {
            keys::APPLIED => {
                records::decode_applied(value).map(|applied| self.applied = Some(applied.timestamp))
            }
            keys::DATABASES => match inspect::database(rest, value) {
                Ok((name, entry)) => return self.add_database(name, entry),
                Err(error) => Err(error),
            },
            keys::METADATA => records::decode_metadata(value).map(|metadata| {
                if let Some((state, _)) = rest
                    .first_chunk()
                    .and_then(|id| self.databases.get_mut(&u32::from_be_bytes(*id)))
                {
                    state.metadata = metadata.into();
                }
            }),
            keys::ACCOUNTS => accounts::decode(rest, value).map(drop),
            keys::FILTERS => records::decode::<String>("placement filter", value).map(drop),
            keys::RESERVED => reserved::decode(rest, value).map(drop),
            keys::LAST_DATABASE => records::decode_last_database(value).map(drop),
            keys::LAZY_VIEWS => records::decode_lazy_view(value).map(drop),
            _ => return Err("unknown record kind".to_owned()),
        };
        checked.map_err(|error| error.to_string())
    }

    fn add_database(&mut self, name: DatabaseName, entry: DatabaseEntry) -> Result<(), String> {
        let (number, new) = (entry.id.get(), name.clone());
        let checked = CheckedDatabase {
            name,
            documents: 0,
            values: 0,
            others: 0,
            bytes: 0,
        };
        match self.databases.insert(number, (entry.into(), checked)) {
            None => {
                self.segments
                    .insert(number, Segments::read(&self.store.snapshot(), entry)?);
                Ok(())
            }
            Some((_, other)) => Err(format!(
                "{new:?} has the same id {number} as the database {:?}",
                other.name
            )),
        }
    }

    fn check_database_record(
        &mut self,
        number: u32,
        parsed: ParsedKey<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), String> {
        let Some((state, counts)) = self.databases.get_mut(&number) else {
            *self.unknown.entry(number).or_default() += 1;
            return Ok(());
        };
        let segments = self.segments.get(&number);
        // The outputs of a repack hold copies.
        let weight = u64::from(
            segments
                .and_then(|segments| segments.output_containing(key))
                .is_none(),
        );
        counts.bytes += weight * (key.len() + value.len()) as u64;
        let count = match parsed {
            ParsedKey::Document { .. } => &mut counts.documents,
            ParsedKey::Value { .. } => &mut counts.values,
            ParsedKey::Meta { .. } | ParsedKey::Other { .. } => &mut counts.others,
        };
        check(parsed, key, value, self.applied)?;
        if let Some(segments) = segments {
            segments.check(self.store, state, key, value)?;
        }
        *count += weight;
        Ok(())
    }
}

/// Checks that a record can be decoded.
fn check(parsed: ParsedKey<'_>, key: &[u8], value: &[u8], applied: Option<Timestamp>) -> Result<(), String> {
    match parsed {
        ParsedKey::Document { collection, id, .. } => {
            parse::<CollectionName>(collection)?;
            parse::<DocumentId>(id)?;
            let (revision, body) = records::decode_document(value).map_err(|error| error.to_string())?;
            Body::parse(body.into_bytes()).map_err(|error| error.to_string())?;
            match applied {
                Some(applied) if revision.timestamp() > applied => {
                    Err(format!("its revision {revision} is later than the last commit"))
                }
                _ => Ok(()),
            }
        }
        ParsedKey::Value { namespace, key, .. } => {
            parse::<NamespaceName>(namespace)?;
            parse::<KeyName>(key)?;
            let stored = records::decode_value(value).map_err(|error| error.to_string())?;
            Body::parse(stored.body.into_bytes()).map_err(|error| error.to_string())?;
            Ok(())
        }
        ParsedKey::Other { space } => {
            let checked = match space {
                // Reading the segments has checked it.
                _ if keys::is_descriptor(key) => Ok(()),
                space if space == Space::Position as u8 => records::decode_lazy_view(value).map(drop),
                space if space == Space::Changes as u8 => records::decode_change(value).map(drop),
                space if space == Space::Emitted as u8 => records::decode_emitted(value).map(drop),
                space if space == Space::Owners as u8 => records::decode_owner(value).map(drop),
                space if space == Space::Partials as u8 => records::decode_partial(value).map(drop),
                space if space == Space::Requests as u8 => records::decode_outcome(value).map(drop),
                space
                    if [Space::Entries, Space::Stale, Space::Expiries, Space::Decisions]
                        .iter()
                        .any(|known| space == *known as u8) =>
                {
                    Ok(())
                }
                _ => return Err(format!("unknown record kind {space}")),
            };
            checked.map_err(|error| error.to_string())
        }
        ParsedKey::Meta { .. } => Ok(()),
    }
}

fn parse<T: FromStr<Err: Display>>(bytes: &[u8]) -> Result<T, String> {
    let text = str::from_utf8(bytes).map_err(|error| error.to_string())?;
    text.parse().map_err(|error: T::Err| error.to_string())
}
