//! Types for clients: TypeScript, JSDoc, JSON Schema and OpenAPI.

mod json_schema;
mod openapi;
mod types;
mod typescript;

pub use json_schema::json_schema;
pub use openapi::openapi_paths;
pub use typescript::{javascript, typescript};
