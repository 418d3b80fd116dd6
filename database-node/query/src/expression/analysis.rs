//! What an expression yields, and what its result depends on.

use cel::common::ast::{Expr, operators};
use cel::{IdedExpr, Value};

use super::check::Known;
use super::{Expression, Input, functions, syntax, tree, values};
use crate::schema::definition::{Field, FieldType};
use crate::values::path::FieldPath;

impl Expression {
    /// The field, if the expression is nothing else.
    pub(crate) fn as_field(&self) -> Option<&FieldPath> {
        self.fields()
            .next()
            .filter(|_| matches!(self.tree.expr, Expr::Ident(_)))
    }

    pub(crate) fn reads_relations(&self) -> bool {
        self.fields().any(|path| path.derived.is_some())
    }

    pub(super) fn input(&self, variable: &str) -> Option<&Input> {
        let found = self.inputs.iter().find(|(name, _)| name == variable);
        found.map(|(_, input)| input)
    }

    /// Whether a tree yields a part of a document or of a loop's variable as it is.
    pub(super) fn is_part(&self, tree: &IdedExpr) -> bool {
        match (&tree.expr, tree::operation(tree)) {
            (Expr::Ident(name), _) => matches!(self.input(name), None | Some(Input::Field(_))),
            (Expr::Select(select), _) => !select.test && self.is_part(&select.operand),
            (_, Some((operators::INDEX, [whole, _]))) => self.is_part(whole),
            (_, Some((operators::CONDITIONAL, [_, values @ ..]))) => {
                values.iter().any(|value| self.is_part(value))
            }
            _ => false,
        }
    }

    /// The parameter, if the expression is nothing else.
    pub(crate) fn as_parameter(&self) -> Option<&FieldPath> {
        self.parameters()
            .next()
            .filter(|_| matches!(self.tree.expr, Expr::Ident(_)))
    }

    /// Whether a condition can hold because this field is null, or, if it `is_test`, because it is false.
    pub(crate) fn relies_on_absence(&self, field: &FieldPath, is_test: bool) -> bool {
        let is_field = |tree: &IdedExpr| {
            self.inputs.iter().any(|(name, input)| {
                matches!((&tree.expr, input), (Expr::Ident(other), Input::Field(path)) if other == name && path == field)
            })
        };
        // Each tree comes with whether an operator above it can turn false or null into true.
        let mut pending = vec![(&self.tree, false)];
        while let Some((tree, is_inverted)) = pending.pop() {
            if is_inverted && is_field(tree) {
                return true;
            }
            let inverts = match tree::operation(tree) {
                Some((operators::LOGICAL_AND | operators::LOGICAL_OR, _)) => false,
                _ if is_test => true,
                // The negation of null fails.
                Some((operators::LOGICAL_NOT, [operand])) => !is_field(operand),
                Some((operators::EQUALS, operands)) => operands.iter().any(syntax::is_null),
                Some((operators::NOT_EQUALS, operands)) => !operands.iter().any(syntax::is_null),
                Some((operators::CONDITIONAL, _)) => true,
                _ => false,
            };
            let children = syntax::children(tree).into_iter();
            pending.extend(children.map(|child| (child, is_inverted || inverts)));
        }
        false
    }

    /// The field names of each path that it reads of `user`.
    pub(crate) fn user_paths(&self) -> Vec<Vec<String>> {
        let is_user = |root: &str| {
            let mut inputs = self.inputs.iter();
            inputs.any(|(name, input)| name == root && matches!(input, Input::User { .. }))
        };
        let (mut paths, mut pending) = (Vec::new(), vec![&self.tree]);
        while let Some(tree) = pending.pop() {
            let (operand, tested) = match &tree.expr {
                Expr::Select(select) if select.test => (&*select.operand, Some(select.field.clone())),
                _ => (tree, None),
            };
            match syntax::path(operand).filter(|(root, _)| is_user(root)) {
                Some((_, segments)) => paths.push(segments.into_iter().chain(tested).collect()),
                None => pending.extend(syntax::children(tree)),
            }
        }
        paths
    }

    /// Whether it reads `params`, `user` or `now`.
    pub(crate) fn reads_arguments(&self) -> bool {
        self.inputs
            .iter()
            .any(|(_, input)| !matches!(input, Input::Field(_)))
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.reads_relations() || functions::uses_extended(&self.tree)
    }

    /// The declaration of the result, if its type is known. A failed evaluation yields null, so it is never required.
    pub(crate) fn declaration(&self) -> Option<Field> {
        // The check knows no type for a map, or for a choice between two lists.
        let composite = || {
            self.example()
                .filter(|value| matches!(value, Value::List(_) | Value::Map(_)))
        };
        let mut field = values::declaration(&self.result.clone().or_else(composite)?)?;
        if field.kind == FieldType::Array && field.items.is_none() {
            field.items = self.example().and_then(|list| values::declaration(&list)?.items);
        }
        Some(field)
    }

    /// Refuses what can differ between two nodes, or between two releases.
    pub(crate) fn check_deterministic(&self) -> Result<(), String> {
        let (checker, mut pending) = (self.checker(&Known::Json), vec![&self.tree]);
        while let Some(tree) = pending.pop() {
            let has_class = |pattern: &str| pattern.contains(r"\p") || pattern.contains(r"\P");
            let problem = match &tree.expr {
                Expr::Comprehension(inner)
                    if !matches!(checker.check(&inner.iter_range)?.example(), Some(Value::List(_))) =>
                {
                    "the members of an object have no fixed order; loop over a declared array"
                }
                Expr::Call(call) if call.func_name.starts_with("get") && !call.args.is_empty() => {
                    "the rules of time zones change; omit the zone to use UTC"
                }
                Expr::Call(call)
                    if syntax::function_name(call) == "matches"
                        && call.args.last().and_then(syntax::string).is_some_and(has_class) =>
                {
                    r"the classes of \p change with Unicode; list the characters"
                }
                _ => {
                    pending.extend(syntax::children(tree));
                    continue;
                }
            };
            return Err(format!("every node must compute the same index, but {problem}"));
        }
        Ok(())
    }
}
