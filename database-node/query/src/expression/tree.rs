//! Recognizes macros in syntax trees, replaces their variables, and prints them.

use cel::IdedExpr;
use cel::common::ast::{Expr, LiteralValue, SelectExpr, operators};

use super::syntax;
use crate::values::json;

/// A macro such as `range.exists(variable, predicate)`, which the parser has expanded.
pub(crate) struct Loop<'t> {
    pub(crate) name: &'static str,
    pub(crate) range: &'t IdedExpr,
    pub(crate) variable: &'t str,
    pub(crate) predicate: Option<&'t IdedExpr>,
    /// What `map` yields.
    pub(crate) value: Option<&'t IdedExpr>,
}

impl<'t> Loop<'t> {
    pub(crate) fn of(tree: &'t IdedExpr) -> Option<Self> {
        let Expr::Comprehension(comprehension) = &tree.expr else {
            return None;
        };
        let (step, variable) = (&comprehension.loop_step, &comprehension.iter_var);
        let appended = |step: &'t IdedExpr| syntax::children(operation(step)?.1.last()?).pop();
        let (name, predicate, value) = match operation(step)? {
            (operators::LOGICAL_OR, [_, predicate]) => (operators::EXISTS, Some(predicate), None),
            (operators::LOGICAL_AND, [_, predicate]) => (operators::ALL, Some(predicate), None),
            (operators::CONDITIONAL, [predicate, then, _]) => match appended(then) {
                None => (operators::EXISTS_ONE, Some(predicate), None),
                Some(value) if value.expr == Expr::Ident(variable.clone()) => {
                    (operators::FILTER, Some(predicate), None)
                }
                value => (operators::MAP, Some(predicate), value),
            },
            _ => (operators::MAP, None, appended(step)),
        };
        Some(Self {
            name,
            range: &comprehension.iter_range,
            variable,
            predicate,
            value,
        })
    }
}

/// The name and the operands of an operator or a global function.
pub(crate) fn operation(tree: &IdedExpr) -> Option<(&str, &[IdedExpr])> {
    match &tree.expr {
        Expr::Call(call) if call.target.is_none() => Some((&call.func_name, &call.args)),
        _ => None,
    }
}

/// The tree of `root.a.b`.
pub(crate) fn select(root: &str, segments: impl IntoIterator<Item = String>) -> IdedExpr {
    segments
        .into_iter()
        .fold(syntax::node(Expr::Ident(root.to_owned())), |operand, field| {
            syntax::node(Expr::Select(SelectExpr {
                operand: Box::new(operand),
                field,
                test: false,
            }))
        })
}

/// The field names of a path that starts at `root`.
pub(crate) fn segments(tree: &IdedExpr, root: &str) -> Option<Vec<String>> {
    syntax::path(tree)
        .filter(|(found, _)| *found == root)
        .map(|(_, segments)| segments)
}

/// Replaces each path that starts at `root`. `has(PATH)` becomes a comparison with null.
pub(crate) fn substitute(
    tree: &mut IdedExpr,
    root: &str,
    replace: &mut dyn FnMut(Vec<String>) -> Result<IdedExpr, String>,
) -> Result<(), String> {
    if let Some(segments) = segments(tree, root) {
        *tree = replace(segments)?;
        return Ok(());
    }
    let children: Vec<&mut IdedExpr> = match &mut tree.expr {
        Expr::Select(select) if segments(&select.operand, root).is_some() => {
            select.test = false;
            *tree = syntax::call(
                operators::NOT_EQUALS,
                vec![
                    std::mem::take(tree),
                    syntax::node(Expr::Literal(LiteralValue::Null)),
                ],
            );
            return substitute(tree, root, replace);
        }
        Expr::Comprehension(inner) if inner.iter_var == root => {
            return substitute(&mut inner.iter_range, root, replace);
        }
        _ => syntax::children_mut(tree),
    };
    children
        .into_iter()
        .try_for_each(|child| substitute(child, root, replace))
}

/// The first field name of each path that starts at `root`. It is empty for `root` itself.
pub(crate) fn names(tree: &IdedExpr, root: &str) -> Vec<String> {
    let mut names = Vec::new();
    let visited = substitute(&mut tree.clone(), root, &mut |segments| {
        names.push(segments.into_iter().next().unwrap_or_default());
        Ok(IdedExpr::default())
    });
    visited.map(|()| names).unwrap_or_default()
}

/// Prints different expressions differently. Nodes name the queries of relations by it, so the format must not change.
pub(crate) fn print(tree: &IdedExpr) -> String {
    let list = |trees: &[IdedExpr]| trees.iter().map(print).collect::<Vec<_>>().join(", ");
    let operand = |tree: &IdedExpr| match operation(tree) {
        Some((name, _)) if name != operators::INDEX && !name.starts_with(char::is_alphabetic) => {
            format!("({})", print(tree))
        }
        _ => print(tree),
    };
    let member = |object: &IdedExpr, name: &str| {
        if name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            format!("{}.{name}", operand(object))
        } else {
            format!("{}[{}]", operand(object), json::quote(name))
        }
    };
    if let Some(Loop {
        name,
        range,
        variable,
        predicate,
        value,
    }) = Loop::of(tree)
    {
        let arguments: Vec<_> = predicate.into_iter().chain(value).map(print).collect();
        return format!("{}.{name}({variable}, {})", operand(range), arguments.join(", "));
    }
    match &tree.expr {
        Expr::Ident(name) => name.clone(),
        Expr::Select(select) if select.test => format!("has({})", member(&select.operand, &select.field)),
        Expr::Select(select) => member(&select.operand, &select.field),
        Expr::List(members) => format!("[{}]", list(&members.elements)),
        Expr::Literal(LiteralValue::Null) => "null".to_owned(),
        Expr::Literal(LiteralValue::Boolean(value)) => value.inner().to_string(),
        Expr::Literal(LiteralValue::Int(value)) => value.inner().to_string(),
        Expr::Literal(LiteralValue::UInt(value)) => format!("{}u", value.inner()),
        Expr::Literal(LiteralValue::Double(value)) => format!("{:?}", value.inner()),
        Expr::Literal(LiteralValue::String(value)) => json::quote(value.inner()),
        Expr::Literal(LiteralValue::Bytes(value)) => format!("b\"{}\"", value.inner().escape_ascii()),
        Expr::Call(call) => match (
            call.target.as_deref(),
            syntax::function_name(call),
            call.args.as_slice(),
        ) {
            (Some(target), name, args) => format!("{}.{name}({})", operand(target), list(args)),
            (_, _, [object, index]) if call.func_name == operators::INDEX => match syntax::string(index) {
                Some(name) => member(object, name),
                None => format!("{}[{}]", operand(object), print(index)),
            },
            (_, name, args) if name == call.func_name => format!("{name}({})", list(args)),
            (_, _, [test, then, otherwise]) => {
                format!("{} ? {} : {}", operand(test), operand(then), operand(otherwise))
            }
            (_, name, [only]) => format!("{name}{}", operand(only)),
            (_, name, args) => args
                .iter()
                .map(operand)
                .collect::<Vec<_>>()
                .join(&format!(" {name} ")),
        },
        Expr::Map(_) | Expr::Comprehension(_) | Expr::Struct(_) | Expr::Unspecified => {
            let children = syntax::children(tree);
            let entries = children
                .as_chunks()
                .0
                .iter()
                .map(|[key, value]| format!("{}: {}", operand(key), operand(value)));
            format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
        }
    }
}
