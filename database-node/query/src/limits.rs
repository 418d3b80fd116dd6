//! The limits of declared schemas. `docs/reference/limits.md` lists them.
//!
//! A stored schema is compiled again at every start, so a limit on definitions can only ever be raised.

/// The size of a definition, in bytes.
pub const MAX_DEFINITION_BYTES: usize = 256 << 10;
/// The indexes of one collection.
pub const MAX_INDEXES: usize = 32;
/// The fields of one index, sort order or grouping.
pub const MAX_KEY_FIELDS: usize = 8;
/// The length of an expression, in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 2048;
/// The depth of an expression's syntax tree.
pub const MAX_EXPRESSION_DEPTH: usize = 24;
/// The macros that loop in one condition, such as `exists`. They cannot be nested.
pub const MAX_LOOPS: usize = 2;
/// The conditions of one query that a parameter can switch off. Every combination is planned.
pub const MAX_OPTIONAL_CONDITIONS: usize = 8;
/// The factor by which the calls of `replace` and `join` in one expression can lengthen a string.
pub const MAX_GROWTH: usize = 256;
/// The memory of one expression on one document, apart from the text of its largest input.
pub const MAX_EVALUATION_BYTES: usize = 32 << 20;
/// The [steps](crate::meter) of one expression on one document.
pub const MAX_EVALUATION_STEPS: u64 = 100_000_000;
/// The steps of all expressions and patterns of a request, on one shard.
pub const MAX_REQUEST_STEPS: u64 = 2_000_000_000;
/// The size of a compiled regular expression, in bytes.
pub const MAX_PATTERN_BYTES: usize = 1 << 20;
/// The Unicode classes that a regular expression names, such as `\w`.
pub const MAX_PATTERN_CLASSES: usize = 2000;
/// The documents that one write step computes, in bytes. No transaction can be larger.
pub const MAX_WRITTEN_BYTES: usize = 64 << 20;
/// The nesting of includes, and of the relations in an expression.
pub const MAX_INCLUDE_DEPTH: usize = 4;
/// The items of a page, unless the endpoint declares a limit.
pub const DEFAULT_LIMIT: usize = 100;
/// The items of a page, of an include per document, and of an array parameter, and the documents of a write step.
pub const MAX_ITEMS: usize = 1000;
/// The groups of an aggregate, the lookups of an include, and the documents that a delete cascades to.
pub const MAX_RELATED: usize = 10_000;
/// The documents that a query examines, unless it declares a scan budget.
pub const DEFAULT_BUDGET: u64 = 100_000;
/// The related documents that a query can start from. With more, it starts from its own collection.
pub const MAX_SEMI_JOIN: u64 = 150_000;
/// The keys and fields that one step of a query passes to the next, in bytes.
pub const MAX_INTERMEDIATE_BYTES: usize = 32 << 20;
/// The items that a call can skip.
pub const MAX_OFFSET: usize = 100_000;
/// The size of a response, in bytes.
pub const MAX_RESULT_BYTES: usize = 8 << 20;
/// The size of a call's parameters, in bytes.
pub const MAX_PARAMETER_BYTES: usize = 1 << 20;
/// The steps of a write endpoint.
pub const MAX_STEPS: usize = 16;
/// The violations that are reported for one document.
pub const MAX_VIOLATIONS: usize = 100;
/// The documents per collection that an apply checks before it takes effect. The others are checked in the background.
pub const MAX_CHECKED: u64 = 100_000;
/// The unfinished tasks of a database.
pub const MAX_QUEUE_LENGTH: u32 = 100_000;
/// The attempts at one task.
pub const MAX_ATTEMPTS: u32 = 100;
/// How long a function may run, in seconds.
pub const MAX_FUNCTION_SECONDS: u64 = 900;
