//! The expansion of `#[derive(VariantNames)]`.

use quote::{ToTokens, quote};
use syn::{Data, DeriveInput, Error};

pub fn expand(input: &DeriveInput) -> Result<impl ToTokens + use<>, Error> {
    let name = &input.ident;
    let Data::Enum(data) = &input.data else {
        return Err(Error::new_spanned(name, "VariantNames requires an enum"));
    };
    let variants = Vec::from_iter(data.variants.iter().map(|variant| &variant.ident));
    Ok(quote! {
        impl #name {
            pub const VARIANT_NAMES: &[&str] = &[#(stringify!(#variants)),*];

            pub fn variant_name(&self) -> &'static str {
                match self { #(Self::#variants { .. } => stringify!(#variants),)* }
            }
        }
    })
}
