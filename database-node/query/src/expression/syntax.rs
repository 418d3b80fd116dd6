//! Parses CEL, and takes syntax trees apart.

use std::thread;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::parser::Parser;
use pliantdb_core::shorten;

use crate::limits::{MAX_EXPRESSION_BYTES, MAX_EXPRESSION_DEPTH};

/// Runs work that parses expressions. The generated parser recurses deeply, so it needs a large stack.
pub(crate) fn with_large_stack<T: Send>(work: impl Fn() -> T + Sync) -> T {
    thread::scope(|scope| {
        match thread::Builder::new()
            .stack_size(64 << 20)
            .spawn_scoped(scope, &work)
        {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => work(),
        }
    })
}

pub(crate) fn check_length(source: &str) -> Result<(), String> {
    if source.len() > MAX_EXPRESSION_BYTES {
        return Err(format!(
            "the expression has {} bytes, but the limit is {MAX_EXPRESSION_BYTES}; shorten it",
            source.len()
        ));
    }
    Ok(())
}

pub(crate) fn parse(source: &str) -> Result<IdedExpr, String> {
    check_length(source)?;
    if source.trim().is_empty() {
        return Err(
            "the expression is empty; kubectl drops one that starts with !, so quote it, as in \"!doc.private\"".to_owned(),
        );
    }
    Parser::new()
        .max_recursion_depth(MAX_EXPRESSION_DEPTH as u16)
        .parse(source)
        .map_err(|errors| {
            let first = errors.errors.first();
            let problem = first
                .map(|error| format!("column {}: {}", error.pos.1, error.msg))
                .unwrap_or_default();
            format!("{:?} is not valid CEL: {problem}", shorten(source))
        })
}

pub(crate) fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

pub(crate) fn call(function: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr {
        func_name: function.to_owned(),
        target: None,
        args,
    }))
}

/// The name of a call's function or operator, as it is written.
pub(crate) fn function_name(call: &CallExpr) -> &str {
    call.func_name.trim_matches(['_', '@'])
}

/// The operands of a node. Those of a map are its keys and values in turn.
pub(crate) fn children(tree: &IdedExpr) -> Vec<&IdedExpr> {
    match &tree.expr {
        Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).collect(),
        Expr::Select(select) => vec![&select.operand],
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Map(map) => map
            .entries
            .iter()
            .flat_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
                EntryExpr::StructField(field) => vec![&field.value],
            })
            .collect(),
        Expr::Comprehension(comprehension) => vec![&comprehension.iter_range, &comprehension.loop_step],
        Expr::Ident(_) | Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => Vec::new(),
    }
}

/// The same nodes as [`children`].
pub(super) fn children_mut(tree: &mut IdedExpr) -> Vec<&mut IdedExpr> {
    match &mut tree.expr {
        Expr::Call(call) => call
            .target
            .as_deref_mut()
            .into_iter()
            .chain(&mut call.args)
            .collect(),
        Expr::Select(select) => vec![&mut select.operand],
        Expr::List(list) => list.elements.iter_mut().collect(),
        Expr::Map(map) => map
            .entries
            .iter_mut()
            .flat_map(|entry| match &mut entry.expr {
                EntryExpr::MapEntry(entry) => vec![&mut entry.key, &mut entry.value],
                EntryExpr::StructField(field) => vec![&mut field.value],
            })
            .collect(),
        Expr::Comprehension(comprehension) => {
            vec![&mut comprehension.iter_range, &mut comprehension.loop_step]
        }
        Expr::Ident(_) | Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => Vec::new(),
    }
}

/// The calls at any depth.
pub(crate) fn calls(tree: &IdedExpr) -> Vec<&CallExpr> {
    let mut found: Vec<_> = children(tree).into_iter().flat_map(calls).collect();
    if let Expr::Call(call) = &tree.expr {
        found.push(call);
    }
    found
}

/// The variable and the field names of `a.b['c']`.
pub(crate) fn path(tree: &IdedExpr) -> Option<(&str, Vec<String>)> {
    let (operand, name) = match &tree.expr {
        Expr::Ident(root) => return Some((root, Vec::new())),
        Expr::Select(select) if !select.test => (&*select.operand, select.field.as_str()),
        Expr::Call(call) if call.func_name == operators::INDEX => match call.args.as_slice() {
            [
                operand,
                IdedExpr {
                    expr: Expr::Literal(LiteralValue::String(name)),
                    ..
                },
            ] => (operand, name.inner()),
            _ => return None,
        },
        _ => return None,
    };
    let (root, mut segments) = path(operand)?;
    segments.push(name.to_owned());
    Some((root, segments))
}

/// The operands of a chain such as `a || b || c`, or the tree itself.
pub(crate) fn operands<'t>(tree: &'t IdedExpr, operator: &str) -> Vec<&'t IdedExpr> {
    match &tree.expr {
        Expr::Call(call) if call.func_name == operator => call
            .args
            .iter()
            .flat_map(|operand| operands(operand, operator))
            .collect(),
        _ => vec![tree],
    }
}

pub(crate) fn is_null(tree: &IdedExpr) -> bool {
    matches!(tree.expr, Expr::Literal(LiteralValue::Null))
}

/// The value of a string literal.
pub(crate) fn string(tree: &IdedExpr) -> Option<&str> {
    match &tree.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

pub(crate) fn check_loop_variable(name: &str) -> Result<(), String> {
    if matches!(name, "doc" | "params" | "user" | "now" | "ids") {
        return Err(format!(
            "the loop variable {name} hides a built-in variable; rename it"
        ));
    }
    Ok(())
}

/// Splits `a && (b && c)` into its conditions. It works on the source, which explanations quote.
pub(crate) fn conjuncts(source: &str) -> Vec<&str> {
    let source = source.trim();
    let (mut depth, mut quote, mut is_escaped) = (0, None, false);
    let (mut separators, mut first_close) = (Vec::new(), None);
    for (position, character) in source.char_indices() {
        let rest = source.get(position..).unwrap_or_default();
        match (quote, character) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some(_), '\\') => is_escaped = true,
            (Some(open), _) => quote = quote.filter(|_| open != character),
            // Comments, raw strings and triple quotes follow other rules.
            (None, _)
                if ["//", "r'", "r\"", "R'", "R\"", "\'\'\'", "\"\"\""]
                    .iter()
                    .any(|start| rest.starts_with(start)) =>
            {
                return vec![source];
            }
            (None, '\'' | '"') => quote = Some(character),
            (None, '(' | '[' | '{') => depth += 1,
            (None, ')' | ']' | '}') => {
                depth -= 1;
                first_close = first_close.or((depth == 0).then_some(position));
            }
            // These bind less tightly than `&&`.
            (None, '?' | '|') if depth == 0 => return vec![source],
            (None, '&') if depth == 0 && rest.starts_with("&&") => separators.push(position),
            _ => {}
        }
    }
    if separators.is_empty() {
        let inner = source.strip_prefix('(').and_then(|inner| inner.strip_suffix(')'));
        return inner
            .filter(|_| first_close == Some(source.len() - 1))
            .map_or(vec![source], conjuncts);
    }
    let starts = [0]
        .into_iter()
        .chain(separators.iter().map(|position| position + 2));
    let ends = separators.iter().copied().chain([source.len()]);
    starts
        .zip(ends)
        .filter_map(|(start, end)| source.get(start..end))
        .flat_map(conjuncts)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::conjuncts;

    #[test]
    fn splits_only_at_the_outermost_and() {
        assert_eq!(
            conjuncts(" a && ((b || c) && d(e && f)) "),
            ["a", "b || c", "d(e && f)"]
        );
        assert_eq!(
            conjuncts(r"a == '\' && (' && (b) == (c)"),
            [r"a == '\' && ('", "(b) == (c)"]
        );
        for whole in [
            "a && b || c",
            "a && b ? c : d",
            "a // && b",
            r"a == r'\' && b == ''",
        ] {
            assert_eq!(conjuncts(whole), [whole]);
        }
    }
}
