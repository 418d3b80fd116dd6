//! Refuses a migration that restricts access. Callers choose their version, so the old one would keep admitting them.

use std::collections::{BTreeMap, BTreeSet};

use cel::common::ast::operators;

use crate::error::{SchemaError, SchemaErrors};
use crate::expression::syntax::{self, with_large_stack};
use crate::expression::tree;
use crate::schema::Schema;
use crate::schema::definition::{Access, Endpoint, Include, MigrationStep};

/// Returns the gaps that an earlier release has stored, which must not keep their migration from ending.
pub(super) fn refuse_new_gaps(old: Option<&Schema>, new: &Schema) -> Result<Vec<SchemaError>, SchemaErrors> {
    let (stored, found) = with_large_stack(|| (old.map(gaps).unwrap_or_default(), gaps(new)));
    let (stored, errors): (Vec<_>, Vec<_>) = found.into_iter().partition(|gap| stored.contains(gap));
    if errors.is_empty() {
        Ok(stored)
    } else {
        Err(SchemaErrors { errors })
    }
}

/// The keys in which the open migration's new version may be stricter than the old one.
fn gaps(schema: &Schema) -> Vec<SchemaError> {
    let (old, new) = (schema.current(), &schema.newest().definition);
    let Some(migration) = new.migration.as_ref().filter(|_| schema.record.next.is_some()) else {
        return Vec::new();
    };
    let steps = Steps(migration.steps.values().flatten().collect());
    let collections = new.collections.iter().filter_map(|(name, after)| {
        let before = old.definition.collections.get(name)?;
        steps
            .restricts(before.rule.as_deref(), after.rule.as_deref())
            .then(|| format!("collections.{name}.rule"))
    });
    let endpoints = new.endpoints.iter().filter_map(|(name, after)| {
        let before = &old
            .endpoints
            .get(name)
            .filter(|endpoint| endpoint.fault().is_none())?
            .definition;
        let known = rules(before);
        let is_restricted = |(place, (_, rule)): &(String, (String, Option<&str>))| {
            known
                .get(place)
                .is_some_and(|(_, known)| steps.restricts(*known, *rule))
        };
        let key = if admits_fewer(&before.access, &after.access) {
            "access".to_owned()
        } else {
            rules(after).into_iter().find(is_restricted)?.1.0
        };
        Some(format!("endpoints.{name}.{key}"))
    });
    let version = old.version();
    let message = format!(
        "it changes who has access, but any caller can choose version {version} until the confirmation; apply this change to version {version} before the migration, or after the confirmation"
    );
    collections
        .chain(endpoints)
        .map(|at| SchemaError::new(at, message.clone()))
        .collect()
}

/// Ignores the rule.
fn admits_fewer(old: &Access, new: &Access) -> bool {
    let rest = |access: &Access| Access {
        roles: Vec::new(),
        rule: None,
        ..access.clone()
    };
    let keeps_roles =
        old.roles.is_empty() == new.roles.is_empty() && old.roles.iter().all(|role| new.roles.contains(role));
    !(new.anonymous || (keeps_roles && rest(old) == rest(new)))
}

/// The key and the row rule of each part of an endpoint, by what identifies the part in both versions.
pub(super) fn rules(endpoint: &Endpoint) -> BTreeMap<String, (String, Option<&str>)> {
    let shared = endpoint.access.rule.as_deref();
    let mut rules = BTreeMap::from([(String::new(), ("access.rule".to_owned(), shared))]);
    let mut includes: Vec<(String, &[Include])> = vec![("include".to_owned(), &endpoint.include)];
    if let Some(returning) = &endpoint.returning {
        rules.insert(
            "returning".to_owned(),
            ("returning.rule".to_owned(), returning.rule.as_deref().or(shared)),
        );
        includes.push(("returning.include".to_owned(), &returning.include));
    }
    while let Some((parent, level)) = includes.pop() {
        for include in level {
            let at = format!("{parent}.{}", include.relation);
            rules.insert(
                at.clone(),
                (format!("{at}.rule"), include.rule.as_deref().or(shared)),
            );
            includes.push((format!("{at}.include"), &include.include));
        }
    }
    for (position, step) in endpoint.write.iter().enumerate() {
        let mut place = format!(
            "write {:?}",
            [&step.insert, &step.upsert, &step.update, &step.delete, &step.get]
        );
        while rules.contains_key(&place) {
            place.push('+');
        }
        rules.insert(
            place,
            (format!("write[{position}].rule"), step.rule.as_deref().or(shared)),
        );
    }
    rules
}

/// Those of all collections, because a rule can read any of them through relations.
struct Steps<'a>(Vec<&'a MigrationStep>);

impl Steps<'_> {
    /// The conditions that a rule joins with `&&`, each as its words and operators, with the old names of renamed fields.
    fn conditions(&self, rule: Option<&str>) -> BTreeSet<Vec<String>> {
        let Some(Ok(rule)) = rule.map(syntax::parse) else {
            return BTreeSet::new();
        };
        let is_separator = |character: char| !character.is_alphanumeric() && character != '_';
        let old_name = |word: &str| {
            let renamed = self.0.iter().find(|step| step.to.as_deref() == Some(word));
            renamed
                .and_then(|step| step.rename.as_deref())
                .unwrap_or(word)
                .to_owned()
        };
        let conditions = syntax::operands(&rule, operators::LOGICAL_AND)
            .into_iter()
            .map(tree::print);
        conditions
            .filter(|condition| condition != "true")
            .map(|condition| {
                condition
                    .split(is_separator)
                    .chain(condition.matches(is_separator))
                    .map(old_name)
                    .collect()
            })
            .collect()
    }

    /// Whether `new` has a condition that `old` lacks. One over a converted field may replace one over a field that it converts.
    fn restricts(&self, old: Option<&str>, new: Option<&str>) -> bool {
        let (old, new) = (self.conditions(old), self.conditions(new));
        let reads = |condition: &[String], field: fn(&MigrationStep) -> &Option<String>| {
            self.0
                .iter()
                .flat_map(|step| step.change_type.iter().chain(field(step)))
                .any(|name| condition.contains(name))
        };
        let replaced = old
            .difference(&new)
            .filter(|condition| reads(condition, |step| &step.drop));
        let added: Vec<_> = new.difference(&old).collect();
        added.len() > replaced.count()
            || !added
                .iter()
                .all(|condition| reads(condition, |step| &step.compute))
    }
}
