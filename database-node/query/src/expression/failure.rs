//! Why an evaluation failed.

use cel::{ExecutionError, Value};

/// The function that an error names if the [meter](crate::meter) has stopped the evaluation.
pub(super) const LIMIT: &str = "@limit";
const NULL_TYPE: &str = "null_type";

/// Whether an operand was null or missing. As in SQL, the result then counts as null.
pub(crate) fn is_caused_by_null(error: &ExecutionError) -> bool {
    match error {
        ExecutionError::NoSuchKey(_) | ExecutionError::IndexOutOfBounds(_) => true,
        ExecutionError::NoSuchOverload(overload) => {
            overload.argument_types().iter().any(|name| name == NULL_TYPE)
        }
        ExecutionError::UnexpectedType { got, .. } => got == NULL_TYPE,
        ExecutionError::UnsupportedBinaryOperator(_, left, right)
        | ExecutionError::UnsupportedIndex(left, right)
        | ExecutionError::ValuesNotComparable(left, right) => [left, right].contains(&&Value::Null),
        ExecutionError::UnsupportedKeyType(value)
        | ExecutionError::UnsupportedTargetType { target: value } => *value == Value::Null,
        _ => false,
    }
}

/// The library's messages can contain values, which the caller may not be allowed to read.
pub(crate) fn describe(error: &ExecutionError) -> String {
    match error {
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => {
            "it divides by zero".to_owned()
        }
        ExecutionError::Overflow(..) => "a number overflows".to_owned(),
        ExecutionError::FunctionError { function, .. } if function == LIMIT => {
            "it needs more memory or steps than an expression may use".to_owned()
        }
        ExecutionError::FunctionError { function, .. } if function == "timezone" => {
            "the time zone is neither a name such as Asia/Tokyo nor an offset such as +09:00".to_owned()
        }
        ExecutionError::FunctionError { function, .. } => format!("an argument of {function} is invalid"),
        _ => "an operand is missing or has the wrong type".to_owned(),
    }
}
