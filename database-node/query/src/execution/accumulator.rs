//! The state of one aggregate in one group.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::planning::aggregation::Function;
use crate::schema::definition::FieldType;
use crate::schema::validation::{describe, has_type};
use crate::values::derived::Getter;
use crate::values::json::{Doc, Value};
use crate::values::key::{self, Key};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Accumulator {
    pub(crate) count: u64,
    integers: i128,
    /// The sum of the other numbers, and its rounding error (Neumaier's algorithm).
    fractions: (f64, f64),
    kept: Kept,
}

/// The first two variants are encoded like the `Option` that earlier releases exchange.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
enum Kept {
    #[default]
    Nothing,
    /// The key and the JSON of the minimum or maximum.
    Extreme((Key, String)),
    Distinct(BTreeSet<Key>),
}

impl Accumulator {
    pub(crate) fn counting(count: u64) -> Self {
        Self {
            count,
            ..Self::default()
        }
    }

    /// Adds a document's value `times` times, and returns by how many bytes that grew the state. Only a null is skipped. The
    /// error quotes no value.
    pub(crate) fn add(
        &mut self,
        function: Function,
        getter: &Getter<'_>,
        doc: &Doc<'_>,
        times: u64,
    ) -> Result<usize, String> {
        let (is_timestamp, mut result) = (getter.path.is_timestamp(), Ok(0));
        if matches!(function, Function::Minimum | Function::Maximum) {
            // Integers and other numbers have one order.
            let kind = getter.path.kind().map(|kind| match kind {
                FieldType::Integer => FieldType::Number,
                other => other,
            });
            if let Some(json) = getter.try_values(doc)?.pop().filter(|json| json != "null") {
                let value = Value::of(&json);
                if let Some(kind) = kind.filter(|kind| !has_type(*kind, &value)) {
                    return Err(format!("its value is not {}", describe(kind)));
                }
                self.count += times;
                self.add_extreme((key::of(&value, is_timestamp), json), function)?;
            }
            return result;
        }
        getter.visit_value(doc, |value| {
            match (function, value) {
                (_, Value::Null) => return,
                (Function::Count, _) => {}
                (Function::CountDistinct, _) => result = Ok(self.add_distinct(key::of(value, is_timestamp))),
                (_, Value::Integer(value)) => self.integers += i128::from(*value) * i128::from(times),
                (_, Value::Number(value)) => self.add_fraction(value * times as f64),
                _ => result = Err("its value is not a number".to_owned()),
            }
            self.count += times;
        })?;
        result
    }

    fn add_fraction(&mut self, value: f64) {
        let (sum, error) = self.fractions;
        let next = sum + value;
        let lost = if sum.abs() >= value.abs() {
            (sum - next) + value
        } else {
            (value - next) + sum
        };
        self.fractions = (next, error + lost);
    }

    fn add_extreme(&mut self, new: (Key, String), function: Function) -> Result<(), String> {
        match &self.kept {
            Kept::Extreme(old) if !key::are_comparable(&old.0, &new.0) => {
                return Err("the values have different types, which have no common order".to_owned());
            }
            Kept::Extreme(old) if (*old < new) == (function == Function::Minimum) => {}
            _ => self.kept = Kept::Extreme(new),
        }
        Ok(())
    }

    fn add_distinct(&mut self, key: Key) -> usize {
        let bytes = key.len() + size_of::<Key>();
        match &mut self.kept {
            Kept::Distinct(keys) => return usize::from(keys.insert(key)) * bytes,
            kept => *kept = Kept::Distinct([key].into()),
        }
        bytes
    }

    /// Returns the same as [`Accumulator::add`].
    pub(crate) fn merge(&mut self, other: &Self, function: Function) -> Result<usize, String> {
        self.count += other.count;
        self.integers += other.integers;
        self.add_fraction(other.fractions.0);
        self.add_fraction(other.fractions.1);
        match &other.kept {
            Kept::Nothing => {}
            Kept::Extreme(extreme) => self.add_extreme(extreme.clone(), function)?,
            Kept::Distinct(keys) => return Ok(keys.iter().map(|key| self.add_distinct(key.clone())).sum()),
        }
        Ok(0)
    }

    /// As JSON.
    pub(crate) fn result(self, function: Function) -> String {
        let sum = self.fractions.0 + (self.fractions.1 + self.integers as f64);
        match (function, self.kept) {
            (_, Kept::Distinct(keys)) => keys.len().to_string(),
            (_, Kept::Extreme((_, json))) => json,
            (Function::Count | Function::CountDistinct, _) => self.count.to_string(),
            _ if self.count == 0 => "null".to_owned(),
            (Function::Average, _) => serde_json::Value::from(sum / self.count as f64).to_string(),
            _ if self.fractions == (0.0, 0.0) => self.integers.to_string(),
            _ => serde_json::Value::from(sum).to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_is_encoded_as_in_earlier_releases() {
        let extreme = (vec![1u8], "2".to_owned());
        assert_eq!(
            postcard::to_stdvec(&[Kept::Nothing, Kept::Extreme(extreme.clone())]),
            postcard::to_stdvec(&[None, Some(extreme)])
        );
    }
}
