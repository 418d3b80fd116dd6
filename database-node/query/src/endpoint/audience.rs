//! What an endpoint's expressions say about its callers.

use std::collections::BTreeSet;

use cel::IdedExpr;
use cel::common::ast::operators;

use crate::execution::call::User;
use crate::expression::tree::Loop;
use crate::expression::{syntax, tree};
use crate::schema::definition::Access;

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
        _ => mentions_user(tree),
    }
}

/// It ignores loops, whose result can be compared with zero.
fn mentions_user(tree: &IdedExpr) -> bool {
    tree::segments(tree, "user").is_some()
        || (Loop::of(tree).is_none() && syntax::children(tree).into_iter().any(mentions_user))
}

/// What an endpoint reads of `user`, apart from the id.
#[derive(Debug, Default)]
pub(crate) struct UserInputs {
    roles: bool,
    all_claims: bool,
    claims: BTreeSet<String>,
}

impl UserInputs {
    pub(super) fn add(&mut self, path: &[String]) {
        match (path.first().map(String::as_str), path.get(1)) {
            (None, _) => (self.roles, self.all_claims) = (true, true),
            (Some("roles"), _) => self.roles = true,
            (Some("claims"), None) => self.all_claims = true,
            (Some("claims"), Some(claim)) => drop(self.claims.insert(claim.clone())),
            _ => {}
        }
    }

    pub(crate) fn attributes(&self, user: &User) -> Option<String> {
        let is_read = |name: &String| {
            (self.all_claims || self.claims.contains(name)) && !TOKEN_CLAIMS.contains(&name.as_str())
        };
        let mut claims: Vec<_> = user.claims.iter().filter(|(name, _)| is_read(name)).collect();
        claims.sort_by_key(|(name, _)| *name);
        let roles: BTreeSet<_> = user.roles.iter().filter(|_| self.roles).collect();
        (!claims.is_empty() || !roles.is_empty()).then(|| serde_json::json!([roles, claims]).to_string())
    }
}
