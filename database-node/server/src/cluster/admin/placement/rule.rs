//! Evaluates placement rules: the owner's CEL expressions, and the rule of a program that embeds the server.

use std::collections::{BTreeMap, HashMap};

use cel::parser::Parser;
use cel::{Context, ExecutionError, IdedExpr, Value};
use pliantdb_cluster::meta::{MACHINE, Policy, Rule, ZONE};
use pliantdb_cluster::{Meta, NodeId};
use pliantdb_core::DatabaseName;

use crate::cluster::admin::AdminError;
use crate::cluster::admin::changes::invalid;

/// The longest expression, in bytes.
const MAX_LENGTH: usize = 1024;
/// The deepest nesting in an expression.
const MAX_DEPTH: u16 = 32;
/// The macros that loop. Nesting them takes exponential time, so an expression may use only [`MAX_LOOPS`].
const LOOPS: [&str; 6] = ["all", "exists", "exists_one", "existsOne", "filter", "map"];
const MAX_LOOPS: usize = 2;

/// A placement rule in Rust, for programs that embed the server. See [`crate::Builder::placement_rule`].
///
/// It applies to every database in quorum mode, in addition to the database's own `filter` and `prefer`. The meta leader
/// evaluates it when a database is created and when the nodes change, so every node must have the same rule, and the
/// result must depend only on the arguments.
pub trait PlacementRule: Send + Sync + 'static {
    /// Decides whether a node may hold a replica of a database.
    fn evaluate(&self, database: &DatabaseName, node: &PlacementNode) -> Suitability;
}

/// A node, as a [`PlacementRule`] sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementNode {
    /// Its name.
    pub name: String,
    /// Its attributes, such as `zone`.
    pub labels: BTreeMap<String, String>,
}

/// The result of a [`PlacementRule`] for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Suitability {
    /// The node is chosen before nodes that are only eligible.
    Preferred,
    /// The node may hold a replica.
    Eligible,
    /// The node gets no replica, for this reason.
    Excluded(String),
}

/// A rule's result for every node.
pub(super) struct Evaluation {
    pub(super) policy: Policy,
    /// Why each ineligible node is excluded.
    pub(super) exclusions: BTreeMap<NodeId, String>,
    /// The first error in the rule. The nodes on which an expression failed count as not matching it.
    pub(super) error: Option<AdminError>,
}

struct Expression<'a> {
    field: &'static str,
    source: &'a str,
    parsed: IdedExpr,
}

impl<'a> Expression<'a> {
    fn parse(field: &'static str, source: &'a str) -> Result<Self, AdminError> {
        if source.len() > MAX_LENGTH {
            return Err(invalid_expression(
                field,
                source,
                &format!("it has {} bytes, and the limit is {MAX_LENGTH}", source.len()),
            ));
        }
        let words = source.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        if words.filter(|word| LOOPS.contains(word)).count() > MAX_LOOPS {
            return Err(invalid_expression(
                field,
                source,
                &format!("it uses {} more than {MAX_LOOPS} times", LOOPS.join(", ")),
            ));
        }
        let parsed = Parser::new()
            .max_recursion_depth(MAX_DEPTH)
            .parse(source)
            .map_err(|errors| {
                let first = errors.errors.first();
                let problem = first.map(|error| format!("column {}: {}", error.pos.1, error.msg));
                invalid_expression(field, source, &problem.unwrap_or_default())
            })?;
        Ok(Self {
            field,
            source,
            parsed,
        })
    }

    /// `Ok(None)` if the expression is true for the node; otherwise the reason why it is not.
    fn mismatch(&self, node: &PlacementNode) -> Result<Option<String>, AdminError> {
        let labels: HashMap<String, String> = node.labels.clone().into_iter().collect();
        let fields = HashMap::from([
            ("name", Value::from(node.name.as_str())),
            ("labels", Value::from(labels)),
        ]);
        let mut context = Context::default();
        context.add_variable_from_value("node", fields);
        let problem = match context.resolve(&self.parsed) {
            Ok(Value::Bool(true)) => return Ok(None),
            Ok(Value::Bool(false)) => return Ok(Some(format!("{} is false", self.field))),
            Ok(other) => format!("its result has the type {}, not bool", other.type_of()),
            Err(ExecutionError::NoSuchKey(key))
                if node.labels.contains_key(key.as_str()) || !self.source.contains("labels") =>
            {
                format!("node has only the fields name and labels, not {key}")
            }
            Err(ExecutionError::NoSuchKey(key)) => return Ok(Some(format!("the node has no label {key:?}"))),
            Err(error) => error.to_string(),
        };
        Err(invalid_expression(self.field, self.source, &problem))
    }
}

fn invalid_expression(field: &'static str, source: &str, problem: &str) -> AdminError {
    let shown = pliantdb_core::shorten(source);
    let message = format!(
        "{field} {shown:?} is invalid: {problem}. Write a CEL expression that is true or false, such as \
         node.labels.region == 'eu'"
    );
    invalid(field, &shown, message)
}

pub(super) fn can_spread_by(meta: &Meta, attribute: &str) -> bool {
    [ZONE, MACHINE].contains(&attribute)
        || meta
            .nodes()
            .keys()
            .any(|node| meta.attribute(*node, attribute).is_some())
}

/// Evaluates a rule for every node. The parser recurses deeply, so this needs a large stack.
///
/// # Errors
/// [`AdminError::Invalid`] if an expression cannot be parsed.
pub(super) fn evaluate(
    meta: &Meta,
    database: &DatabaseName,
    rule: &Rule,
    custom: Option<&dyn PlacementRule>,
) -> Result<Evaluation, AdminError> {
    let filter = rule
        .filter
        .as_deref()
        .map(|source| Expression::parse("filter", source))
        .transpose()?;
    let prefer = rule
        .prefer
        .as_deref()
        .map(|source| Expression::parse("prefer", source))
        .transpose()?;
    let mut policy = Policy {
        rule: rule.clone(),
        ..Policy::default()
    };
    let (mut exclusions, mut error) = (BTreeMap::new(), None);
    for (id, record) in meta.nodes() {
        let node = PlacementNode {
            name: record.name.clone(),
            labels: meta.attributes(*id),
        };
        let mut mismatch = |expression: &Expression<'_>| {
            expression
                .mismatch(&node)
                .unwrap_or_else(|failure| Some(error.get_or_insert(failure).to_string()))
        };
        let suitability = custom.map_or(Suitability::Eligible, |custom| custom.evaluate(database, &node));
        let is_preferred = prefer.as_ref().is_some_and(|prefer| mismatch(prefer).is_none());
        match (filter.as_ref().and_then(mismatch), suitability) {
            (Some(reason), _) | (None, Suitability::Excluded(reason)) => {
                exclusions.insert(*id, reason);
            }
            (None, suitability) => {
                policy
                    .preferred
                    .extend((is_preferred || suitability == Suitability::Preferred).then_some(*id));
            }
        }
    }
    if filter.is_some() || custom.is_some() {
        let nodes = meta.nodes().keys().copied();
        policy.eligible = Some(nodes.filter(|node| !exclusions.contains_key(node)).collect());
    }
    let spread_by = policy.spread_by();
    if !can_spread_by(meta, spread_by) {
        let shown = pliantdb_core::shorten(spread_by);
        let message = format!(
            "spreadBy is {shown:?}, but no node has that attribute; name one that they have, such as zone"
        );
        error.get_or_insert(invalid("spreadBy", &shown, message));
    }
    Ok(Evaluation {
        policy,
        exclusions,
        error,
    })
}
