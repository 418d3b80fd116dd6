//! What an endpoint's expressions say about its callers.

use std::collections::{BTreeMap, BTreeSet};

use cel::IdedExpr;
use cel::common::ast::operators;
use serde_json::{Value, json};

use crate::execution::call::User;
use crate::expression::tree::Loop;
use crate::expression::{syntax, tree};
use crate::schema::definition::Access;

const ROLES: &str = "roles";
const CLAIMS: &str = "claims";

/// The claims that differ between two tokens of one user. A retry with a renewed token must still be a retry.
const TOKEN_CLAIMS: [&str; 15] = [
    "aio",
    "at_hash",
    "auth_time",
    "c_hash",
    "event_id",
    "exp",
    "iat",
    "jti",
    "nbf",
    "nonce",
    "origin_jti",
    "rh",
    "session_state",
    "sid",
    "uti",
];

/// Whether the rule holds only for users that it names. Any other rule is a mere restriction, and must admit no one.
pub(super) fn is_named(access: &Access) -> bool {
    let rule = access.rule.as_deref().and_then(|rule| syntax::parse(rule).ok());
    rule.is_some_and(|rule| names_user(&rule))
}

fn names_user(tree: &IdedExpr) -> bool {
    if let Some(found) = Loop::of(tree) {
        return found.name == operators::EXISTS
            && (mentions_user(found.range) || found.predicate.is_some_and(names_user));
    }
    match tree::operation(tree) {
        Some((operators::LOGICAL_AND, operands)) => operands.iter().any(names_user),
        Some((operators::LOGICAL_OR, operands)) => operands.iter().all(names_user),
        Some((operators::LOGICAL_NOT, [operand])) => {
            tree::segments(operand, "user").is_some_and(|path| path == ["anonymous"])
        }
        Some((operators::NOT_EQUALS, operands)) => {
            operands.iter().any(syntax::is_null) && mentions_user(tree)
        }
        Some((operators::CONDITIONAL, [test, then, otherwise])) => {
            (names_user(test) || names_user(then)) && names_user(otherwise)
        }
        Some((operators::EQUALS, operands)) if operands.iter().any(is_false_or_null) => {
            let is_anonymous =
                |operand| tree::segments(operand, "user").is_some_and(|path| path == ["anonymous"]);
            operands.iter().any(is_anonymous)
        }
        Some((operators::EQUALS | operators::IN, _)) | None => mentions_user(tree),
        Some((_, operands)) => operands
            .iter()
            .any(|operand| tree::segments(operand, "user").is_some()),
    }
}

fn is_false_or_null(tree: &IdedExpr) -> bool {
    matches!(tree::print(tree).as_str(), "false" | "null")
}

/// It ignores loops, whose result can be compared with zero.
fn mentions_user(tree: &IdedExpr) -> bool {
    tree::segments(tree, "user").is_some()
        || (Loop::of(tree).is_none() && syntax::children(tree).into_iter().any(mentions_user))
}

/// The name of what a path reads of `user`, apart from the id: `roles`, all `claims`, or one as `claims.NAME`.
pub(super) fn attributes(path: &[String]) -> Vec<String> {
    match path {
        [] => vec![ROLES.to_owned(), CLAIMS.to_owned()],
        [field, claim, ..] if field == CLAIMS => vec![format!("{CLAIMS}.{claim}")],
        [field, ..] if field == CLAIMS || field == ROLES => vec![field.clone()],
        _ => Vec::new(),
    }
}

impl User {
    /// The values of some [`crate::Endpoint::user_attributes`], as JSON.
    #[must_use]
    pub fn attributes(&self, names: &BTreeSet<String>) -> String {
        let value = |name: &String| match name.split_once('.') {
            Some((_, claim)) => json!(self.claims.get(claim)),
            None if name == ROLES => json!(BTreeSet::from_iter(&self.roles)),
            None => {
                let lasting = self
                    .claims
                    .iter()
                    .filter(|(name, _)| !TOKEN_CLAIMS.contains(&name.as_str()));
                json!(lasting.collect::<BTreeMap<_, _>>())
            }
        };
        names.iter().map(value).collect::<Value>().to_string()
    }
}
