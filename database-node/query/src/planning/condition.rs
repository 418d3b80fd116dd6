//! The conditions of `where` and of row rules.

use std::sync::Arc;

use cel::common::ast::operators;
use cel::{IdedExpr, Value as Cel};

use crate::expression::{Expression, Variables, syntax, tree};
use crate::planning::comparison::{Comparison, constant};
use crate::planning::semi_join::SemiJoin;

/// One of the conditions that must all hold.
#[derive(Debug, Clone)]
pub(crate) struct Condition {
    pub(crate) source: String,
    pub(crate) expression: Expression,
    /// The alternatives that do not read the document, as in `params.city == null || …`.
    pub(crate) guards: Vec<Expression>,
    /// That of the other alternatives.
    pub(crate) form: Form,
}

#[derive(Debug, Clone)]
pub(crate) enum Form {
    Comparison(Box<Comparison>),
    SemiJoin(Arc<SemiJoin>),
    /// All conditions of any one branch hold.
    Union(Vec<Vec<Condition>>),
    /// Only CEL can evaluate it.
    Opaque,
}

impl Condition {
    /// Compiles each condition of an expression.
    pub(crate) fn parse_all(source: &str, variables: Variables<'_>) -> Result<Vec<Self>, String> {
        // Reports a syntax error at its position in the whole.
        syntax::parse(source)?;
        syntax::conjuncts(source)
            .into_iter()
            .map(|source| Self::parse(source, variables))
            .collect()
    }

    pub(crate) fn parse(source: &str, variables: Variables<'_>) -> Result<Self, String> {
        Self::compile(&syntax::parse(source)?, source.to_owned(), variables)
            .map_err(|problem| format!("in {:?}: {problem}", pliantdb_core::shorten(source)))
    }

    /// Compiles an expression that must be true or false.
    pub(crate) fn predicate(tree: &IdedExpr, variables: Variables<'_>) -> Result<Expression, String> {
        let expression = Expression::compile(tree, variables)?;
        match expression.example() {
            None | Some(Cel::Bool(_)) => Ok(expression),
            Some(value) => Err(format!(
                "the result has the type {}; compare it with a value",
                value.type_of()
            )),
        }
    }

    pub(crate) fn compile(tree: &IdedExpr, source: String, variables: Variables<'_>) -> Result<Self, String> {
        let expression = Self::predicate(tree, variables)?;
        let (mut guards, mut branches) = (Vec::new(), Vec::new());
        for alternative in syntax::operands(tree, operators::LOGICAL_OR) {
            match constant(alternative, variables) {
                Some(guard) => guards.push(guard),
                None => branches.push(syntax::operands(alternative, operators::LOGICAL_AND)),
            }
        }
        let form = match branches.concat().as_slice() {
            [] => None,
            [only] if expression.reads_relations() => SemiJoin::recognize(only, variables)
                .map(Arc::new)
                .map(Form::SemiJoin),
            [only] => Comparison::recognize(only, variables)
                .map(Box::new)
                .map(Form::Comparison),
            _ => {
                let compile = |part: &&IdedExpr| Self::compile(part, tree::print(part), variables).ok();
                branches
                    .iter()
                    .map(|branch| branch.iter().map(compile).collect())
                    .collect::<Option<_>>()
                    .map(Form::Union)
            }
        };
        if let Some(Form::Comparison(comparison)) = &form {
            comparison.check_members()?;
        }
        Ok(Self {
            source,
            expression,
            guards,
            form: form.unwrap_or(Form::Opaque),
        })
    }

    /// Whether it is the other, or one of its alternatives.
    pub(crate) fn implies(&self, other: &Self) -> bool {
        let (Ok(own), Ok(whole)) = (syntax::parse(&self.source), syntax::parse(&other.source)) else {
            return false;
        };
        let mut alternatives = syntax::operands(&whole, operators::LOGICAL_OR)
            .into_iter()
            .chain([&whole]);
        alternatives.any(|alternative| tree::print(alternative) == tree::print(&own))
    }

    /// The fields of `user` that it reads, also within the loops over relations.
    pub(crate) fn user_fields(&self) -> Vec<String> {
        syntax::parse(&self.source).map_or(Vec::new(), |source| tree::names(&source, "user"))
    }

    pub(crate) fn reads_document(&self) -> bool {
        self.expression.fields().next().is_some()
    }
}
