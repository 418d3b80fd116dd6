//! Attribute parsing shared by all derives.

use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::meta::ParseNestedMeta;
use syn::punctuated::Punctuated;
use syn::{DeriveInput, Ident, LitStr, Path, Token, bracketed};

/// The path of a crate that exports the traits. The user may depend on any one of these crates.
pub(crate) fn crate_path() -> TokenStream {
    for name in [
        "pliantdb-core",
        "pliantdb-storage",
        "pliantdb-client",
        "pliantdb-server",
    ] {
        let found = match crate_name(name) {
            Ok(FoundCrate::Itself) => name.replace('-', "_"),
            Ok(FoundCrate::Name(name)) => name,
            Err(_) => continue,
        };
        let found = Ident::new(&found, Span::call_site());
        return quote!(::#found);
    }
    quote!(::pliantdb_core)
}

/// Passes each argument of the `attribute` attributes to `parse`, which returns whether it recognizes it. `expected`
/// lists the valid arguments for the error message.
pub(crate) fn parse_arguments(
    input: &DeriveInput,
    attribute: &str,
    expected: &str,
    mut parse: impl FnMut(&ParseNestedMeta) -> syn::Result<bool>,
) -> syn::Result<()> {
    for found in input
        .attrs
        .iter()
        .filter(|found| found.path().is_ident(attribute))
    {
        found.parse_nested_meta(|meta| {
            if parse(&meta)? {
                Ok(())
            } else {
                Err(meta.error(format_args!("expected one of: {expected}")))
            }
        })?;
    }
    Ok(())
}

/// The error for a missing required argument.
pub(crate) fn missing(input: &DeriveInput, example: &str) -> syn::Error {
    syn::Error::new_spanned(&input.ident, format_args!("add #[{example}]"))
}

/// Rejects generic types, since all their instantiations would share one name.
pub(crate) fn no_generics(input: &DeriveInput) -> syn::Result<()> {
    if input.generics.params.is_empty() {
        Ok(())
    } else {
        Err(syn::Error::new_spanned(
            &input.generics,
            "cannot derive this for a generic type: all its instantiations would share one name",
        ))
    }
}

/// Parses a name and validates it by the database's naming rule.
pub(crate) fn name(meta: &ParseNestedMeta) -> syn::Result<LitStr> {
    let name: LitStr = meta.value()?.parse()?;
    let text = name.value();
    let is_name = text.len() <= 63
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'));
    if is_name {
        Ok(name)
    } else {
        Err(syn::Error::new_spanned(
            &name,
            "a name is 1 to 63 characters long, starts with an ASCII letter or digit, and holds only ASCII letters, \
         digits, '.', '_' and '-'",
        ))
    }
}

/// Parses a list such as `[A, B]`.
pub(crate) fn paths(meta: &ParseNestedMeta) -> syn::Result<Vec<Path>> {
    let list;
    let value = meta.value()?;
    bracketed!(list in value);
    Ok(Punctuated::<Path, Token![,]>::parse_terminated(&list)?
        .into_iter()
        .collect())
}
