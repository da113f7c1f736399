//! `#[derive(View)]`, which `crd::view` describes. It is a crate of its own because procedural macros must be.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Attribute, Data, DataEnum, DataStruct, DeriveInput, Ident, LitStr, ext::IdentExt as _};

/// Implements `crd::view::Field`. A struct `T` also gets `T::view` and the type `TView`, which has a method for each
/// field. An enum gets `as_str` and `parse`.
///
/// JSON names follow `#[serde(rename)]`, `#[serde(flatten)]` and a struct's `#[serde(rename_all = "camelCase")]`.
#[proc_macro_derive(View, attributes(serde))]
pub fn derive_view(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    let output = match &input.data {
        Data::Struct(data) => derive_for_struct(&input, data),
        Data::Enum(data) => derive_for_enum(&input.ident, data),
        Data::Union(_) => Err(syn::Error::new_spanned(&input.ident, "a union has no JSON form")),
    };
    output.unwrap_or_else(syn::Error::into_compile_error).into()
}

fn derive_for_struct(input: &DeriveInput, data: &DataStruct) -> syn::Result<TokenStream> {
    let DeriveInput { ident, vis, .. } = input;
    let view = format_ident!("{ident}View");
    let is_camel_case = SerdeAttributes::parse(&input.attrs)?.is_camel_case;
    let methods = data
        .fields
        .iter()
        .map(|field| field_accessor(field, is_camel_case));
    let methods = methods.collect::<syn::Result<Vec<_>>>()?;
    let doc = format!("A [`{ident}`] that is read from borrowed JSON.");
    Ok(quote! {
        #[doc = #doc]
        #[derive(Debug, Clone, Copy, PartialEq)]
        #vis struct #view<'a>(&'a serde_json::Value);

        impl<'a> #view<'a> {
            #(#methods)*

            /// Returns the JSON, with the fields that this version does not know. It is `null` if it is absent.
            pub fn json(self) -> &'a serde_json::Value {
                self.0
            }

            /// Returns whether the JSON has an object at this path.
            pub fn is_present(self) -> bool {
                self.0.is_object()
            }
        }

        impl #ident {
            /// Reads JSON as this type. A missing or malformed field reads as absent.
            pub fn view(json: &serde_json::Value) -> #view<'_> {
                #view(json)
            }
        }

        impl crd::view::Field for #ident {
            type View<'a> = #view<'a>;
            type Optional<'a> = #view<'a>;

            fn read(json: &serde_json::Value) -> #view<'_> {
                #view(json)
            }

            fn read_optional(json: &serde_json::Value) -> #view<'_> {
                #view(json)
            }
        }
    })
}

fn field_accessor(field: &syn::Field, is_camel_case: bool) -> syn::Result<TokenStream> {
    let syn::Field { attrs, ty, .. } = field;
    let name = field.ident.as_ref();
    let name = name.ok_or_else(|| syn::Error::new_spanned(field, "a view needs named fields"))?;
    let serde = SerdeAttributes::parse(attrs)?;
    let key = match (serde.rename, name.unraw().to_string()) {
        (Some(rename), _) => rename,
        (None, name) if is_camel_case => camel_case(&name),
        (None, name) => name,
    };
    let json = if serde.is_flattened {
        quote!(self.0)
    } else {
        quote!(crd::view::member(self.0, #key))
    };
    let docs = attrs.iter().filter(|attribute| attribute.path().is_ident("doc"));
    Ok(quote! {
        #(#docs)*
        pub fn #name(self) -> <#ty as crd::view::Field>::View<'a> {
            <#ty as crd::view::Field>::read(#json)
        }
    })
}

fn derive_for_enum(ident: &Ident, data: &DataEnum) -> syn::Result<TokenStream> {
    let variants = Vec::from_iter(data.variants.iter().map(|variant| &variant.ident));
    let serialized_name = |variant: &syn::Variant| {
        let rename = SerdeAttributes::parse(&variant.attrs)?.rename;
        Ok(rename.unwrap_or_else(|| variant.ident.to_string()))
    };
    let serialized_names = data
        .variants
        .iter()
        .map(serialized_name)
        .collect::<syn::Result<Vec<_>>>()?;
    Ok(quote! {
        impl #ident {
            /// Returns the value as the API spells it.
            pub fn as_str(self) -> &'static str {
                match self {
                    #(Self::#variants => #serialized_names,)*
                }
            }

            /// Parses the value as the API spells it.
            pub fn parse(text: &str) -> Option<Self> {
                match text {
                    #(#serialized_names => Some(Self::#variants),)*
                    _ => None,
                }
            }
        }

        impl crd::view::Field for #ident {
            type View<'a> = crd::view::Enum<'a, Self>;
            type Optional<'a> = crd::view::Enum<'a, Self>;

            fn read(json: &serde_json::Value) -> Self::View<'_> {
                crd::view::Enum::new(json, Self::parse)
            }

            fn read_optional(json: &serde_json::Value) -> Self::View<'_> {
                crd::view::Enum::new(json, Self::parse)
            }
        }
    })
}

/// The `#[serde]` attributes that decide where a value is in the JSON.
#[derive(Default)]
struct SerdeAttributes {
    rename: Option<String>,
    is_flattened: bool,
    is_camel_case: bool,
}

impl SerdeAttributes {
    fn parse(attributes: &[Attribute]) -> syn::Result<Self> {
        let mut serde = Self::default();
        for attribute in attributes
            .iter()
            .filter(|attribute| attribute.path().is_ident("serde"))
        {
            attribute.parse_nested_meta(|meta| {
                serde.is_flattened |= meta.path.is_ident("flatten");
                if meta.input.peek(syn::Token![=]) {
                    let value: LitStr = meta.value()?.parse()?;
                    if meta.path.is_ident("rename") {
                        serde.rename = Some(value.value());
                    } else if meta.path.is_ident("rename_all") {
                        if value.value() != "camelCase" {
                            return Err(meta.error("a view supports only camelCase"));
                        }
                        serde.is_camel_case = true;
                    }
                }
                Ok(())
            })?;
        }
        Ok(serde)
    }
}

fn camel_case(snake_case: &str) -> String {
    let mut words = snake_case.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let (initial, rest) = word.split_at(word.len().min(1));
        name + &initial.to_ascii_uppercase() + rest
    })
}
