//! PliantDB's derive macros. The traits that they implement are documented in `pliantdb-core`.

#![warn(missing_docs)]

mod api;
mod attributes;
mod collection;
mod schema;
mod view;

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input};

/// Implements `Collection`, and `Schema` for a database with only this collection.
///
/// `#[collection(name = "users", id = u64, natural_id = number, named_by = email, views = [ByCountry])]`. Only `name`
/// is required.
/// - `id`: the ID type; defaults to `DocumentId`
/// - `natural_id`: the field that holds the ID
/// - `named_by`: a unique `String` field by which documents can be looked up
/// - `views`: the collection's views
#[proc_macro_derive(Collection, attributes(collection))]
pub fn derive_collection(input: TokenStream) -> TokenStream {
    into_tokens(collection::derive(&parse_macro_input!(input as DeriveInput)))
}

/// Implements `View`.
///
/// `#[view(collection = User, name = "by-country", key = String, value = u64, version = 1, policy = eager, reduce)]`.
/// These are optional:
/// - `value`: defaults to `()`
/// - `version`: defaults to 0
/// - `policy`: `lazy` (the default), `eager` or `unique`
/// - `reduce`: the view implements `Reduce`
#[proc_macro_derive(View, attributes(view))]
pub fn derive_view(input: TokenStream) -> TokenStream {
    into_tokens(view::derive(&parse_macro_input!(input as DeriveInput)))
}

/// Implements `Schema`.
///
/// `#[schema(name = "shop", collections = [User, Order])]`
#[proc_macro_derive(Schema, attributes(schema))]
pub fn derive_schema(input: TokenStream) -> TokenStream {
    into_tokens(schema::derive(&parse_macro_input!(input as DeriveInput)))
}

/// Implements `Api`.
///
/// `#[api(name = "greet", response = String, error = Unwelcome)]`. `response` and `error` default to `()`.
#[proc_macro_derive(Api, attributes(api))]
pub fn derive_api(input: TokenStream) -> TokenStream {
    into_tokens(api::derive(&parse_macro_input!(input as DeriveInput)))
}

fn into_tokens(derived: syn::Result<proc_macro2::TokenStream>) -> TokenStream {
    derived.unwrap_or_else(|error| error.to_compile_error()).into()
}
