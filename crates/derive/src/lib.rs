//! The derive macros. `#[derive(ThreadSafe)]` proves once that a large shared type is `Send` and `Sync`.
//!
//! Otherwise the compiler proves it again, through every nested field, for each future that holds a reference to the
//! type. For the context of a node, that takes several times as long as the rest of an unoptimized build.
//!
//! # Invariants
//!
//! - The macro accepts a type only if the compiler would implement both traits for it: every field is asserted to
//!   have them, and the type has no parameters.
//!
//! Tested below.

mod variant_names;

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::{Data, DeriveInput, Error};

#[proc_macro_derive(ThreadSafe)]
pub fn thread_safe(input: TokenStream) -> TokenStream {
    match syn::parse(input).and_then(|input| expand(&input)) {
        Ok(tokens) => tokens.into_token_stream().into(),
        Err(error) => error.to_compile_error().into(),
    }
}

/// Gives an enum the constant `VARIANT_NAMES` and the method `variant_name`.
#[proc_macro_derive(VariantNames)]
pub fn variant_names(input: TokenStream) -> TokenStream {
    let expanded = syn::parse(input).and_then(|input| variant_names::expand(&input));
    expanded.map_or_else(|error| error.to_compile_error(), ToTokens::into_token_stream).into()
}

fn expand(input: &DeriveInput) -> Result<impl ToTokens + use<>, Error> {
    let name = &input.ident;
    let (Data::Struct(data), true) = (&input.data, input.generics.params.is_empty()) else {
        return Err(Error::new_spanned(name, "ThreadSafe requires a struct without parameters"));
    };
    let types = data.fields.iter().map(|field| &field.ty);
    Ok(quote! {
        const _: () = {
            const fn assert_thread_safe<T: ?Sized + ::core::marker::Send + ::core::marker::Sync>() {}
            #(assert_thread_safe::<#types>();)*
            #[allow(unsafe_code)]
            unsafe impl ::core::marker::Send for #name {}
            #[allow(unsafe_code)]
            unsafe impl ::core::marker::Sync for #name {}
        };
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(source: &str) -> Option<String> {
        let tokens = expand(&syn::parse_str(source).unwrap()).ok()?;
        Some(tokens.to_token_stream().to_string().replace(' ', ""))
    }

    #[test]
    fn every_field_is_asserted_and_other_types_are_refused() {
        for source in ["struct A { a: u8, b: Rc<u8> }", "struct A(u8, Rc<u8>);"] {
            let code = expanded(source).unwrap();
            assert!(
                code.contains("assert_thread_safe::<u8>();assert_thread_safe::<Rc<u8>>();"),
                "{code}"
            );
        }
        for source in ["struct A<T>(T);", "struct A<'a>(&'a u8);", "enum A { B(Rc<u8>) }"] {
            assert_eq!(expanded(source), None);
        }
    }
}
