//! `#[derive(Item)]` and `#[derive(Ordered)]`: see `ringwork_core::module::item`. This crate reads the struct and its
//! `#[item(…)]` attributes. What the fields mean is decided by their types, in core.

mod ordered;

use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Data, DeriveInput, Error, Fields, Ident, LitStr, Type, parse_macro_input};

/// Makes a struct an item that replicas can join. One field, a `String` or `Vec<u8>`, is the key that places it:
/// `#[item(key)]`. Fields with `#[item(id)]` tell items with the same key apart. All other fields have types that say
/// how two values are joined, such as `Max<u64>`, `Latest<String>` or `Counter`.
///
/// - `#[item(expires)]` on a `Max<u64>`: the item ends at that time, in milliseconds since 1970. 0 is never.
/// - `#[item(name = "old")]`: the field is stored under this name, for a field that was renamed.
/// - `#[item(frozen)]` on the struct: its types never change, so they are not stored with each item.
///
/// A field can be added at any time, and is then the default in older items. A field can be removed, too. A changed
/// type needs a new name.
#[proc_macro_derive(Item, attributes(item))]
pub fn derive_item(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    item(&input).unwrap_or_else(Error::into_compile_error).into()
}

/// Lets a struct or an enum be the key of a map, the term of an index, or the id of an item. Its stored order is that
/// of a derived `Ord`.
///
/// Variants can be added at the end. Stored keys are refused after variants or fields have moved, and after one of
/// them, or a type within a tuple, is renamed without `#[ordered(formerly = "FirstName")]`.
#[proc_macro_derive(Ordered, attributes(ordered))]
pub fn derive_ordered(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    ordered::expand(&input, &core_path()).unwrap_or_else(Error::into_compile_error).into()
}

#[derive(PartialEq, Eq, Clone, Copy)]
enum Role {
    Key,
    Id,
    Joined,
}

struct Field<'a> {
    ident: &'a Ident,
    kind: &'a Type,
    name: LitStr,
    role: Role,
    expires: bool,
}

impl<'a> Field<'a> {
    fn of(field: &'a syn::Field) -> Result<Self, Error> {
        let ident =
            field.ident.as_ref().ok_or_else(|| Error::new(field.span(), "an item's fields have names"))?;
        let name = ident.to_string();
        let name = LitStr::new(name.trim_start_matches("r#"), ident.span());
        let mut read = Self { ident, kind: &field.ty, name, role: Role::Joined, expires: false };
        for attribute in field.attrs.iter().filter(|attribute| attribute.path().is_ident("item")) {
            attribute.parse_nested_meta(|meta| {
                if meta.path.is_ident("key") {
                    read.role = Role::Key;
                } else if meta.path.is_ident("id") {
                    read.role = Role::Id;
                } else if meta.path.is_ident("expires") {
                    read.expires = true;
                } else if meta.path.is_ident("name") {
                    read.name = meta.value()?.parse()?;
                } else {
                    return Err(meta.error("`key`, `id`, `expires` and `name = \"…\"` are known here"));
                }
                Ok(())
            })?;
        }
        if read.expires && read.role != Role::Joined {
            return Err(Error::new(field.span(), "a part of the key cannot say when the item expires"));
        }
        Ok(read)
    }
}

/// Where core is for the crate that uses this: it may depend on core, or on any crate that is a whole node.
fn core_path() -> TokenStream {
    let found = |package: &str| {
        let name = match crate_name(package).ok()? {
            FoundCrate::Name(name) => name,
            FoundCrate::Itself => package.replace('-', "_"),
        };
        Some(Ident::new(&name, Span::call_site()))
    };
    match (
        found("ringwork-core"),
        ["ringwork", "ringwork-node", "ringwork-entity"].into_iter().find_map(found),
    ) {
        (Some(core), _) => quote!(::#core),
        (None, Some(node)) => quote!(::#node::core),
        (None, None) => quote!(::ringwork_core),
    }
}

/// Whether the struct has `#[item(frozen)]`.
fn is_frozen(input: &DeriveInput) -> Result<bool, Error> {
    let Some(attribute) = input.attrs.iter().find(|attribute| attribute.path().is_ident("item")) else {
        return Ok(false);
    };
    if attribute.parse_args::<Ident>()? != "frozen" {
        return Err(Error::new(attribute.span(), "only `#[item(frozen)]` is known on the struct"));
    }
    Ok(true)
}

fn item(input: &DeriveInput) -> Result<TokenStream, Error> {
    let Data::Struct(data) = &input.data else {
        return Err(Error::new(
            input.span(),
            "an item is a struct; a choice can be a field of the type `Once<…>`",
        ));
    };
    let Fields::Named(named) = &data.fields else {
        return Err(Error::new(input.span(), "an item's fields have names"));
    };
    if !input.generics.params.is_empty() {
        return Err(Error::new(input.generics.span(), "an item has no generic parameters"));
    }
    let fields = named.named.iter().map(Field::of).collect::<Result<Vec<_>, Error>>()?;
    let with = |role: Role| fields.iter().filter(move |field| field.role == role).collect::<Vec<_>>();
    let (keys, ids, joined) = (with(Role::Key), with(Role::Id), with(Role::Joined));
    let [key] = keys.as_slice() else {
        let span = keys.get(1).map_or(input.ident.span(), |second| second.ident.span());
        let why = "one field, the key that places the item, has the attribute `#[item(key)]`";
        return Err(Error::new(span, why));
    };
    let expiring: Vec<_> = joined.iter().filter(|field| field.expires).collect();
    if let Some(second) = expiring.get(1) {
        return Err(Error::new(second.ident.span(), "only one field can say when the item expires"));
    }
    let mut names: Vec<String> = fields.iter().map(|field| field.name.value()).collect();
    names.sort();
    if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(Error::new(
            input.ident.span(),
            format!("two fields are stored under the name {:?}", twice[0]),
        ));
    }

    let core = core_path();
    let derived = quote!(#core::module::item::derived);
    let ident = &input.ident;
    let (key_ident, key_kind, key_name) = (key.ident, key.kind, &key.name);
    let id_idents: Vec<_> = ids.iter().map(|field| field.ident).collect();
    let id_kinds: Vec<_> = ids.iter().map(|field| field.kind).collect();
    let id_names: Vec<_> = ids.iter().map(|field| &field.name).collect();
    // One field stands for itself; several are a tuple.
    let (id_kind, id_pattern) = match (id_kinds.as_slice(), id_idents.as_slice()) {
        ([kind], [ident]) => (quote!(#kind), quote!(#ident)),
        (kinds, idents) => (quote!((#(#kinds,)*)), quote!((#(#idents,)*))),
    };
    let id_value = match id_idents.as_slice() {
        [ident] => quote!(self.#ident.clone()),
        idents => quote!((#(self.#idents.clone(),)*)),
    };
    // What is done with each field has the place of the author's type, so that the compiler points there when the type
    // is none that can be joined.
    let of_each = |what: &dyn Fn(&Ident, &LitStr, &Type) -> TokenStream| {
        joined.iter().map(|field| what(field.ident, &field.name, field.kind)).collect::<Vec<_>>()
    };
    let field_of = |kind: &Type| quote_spanned!(kind.span()=> <#kind as #derived::Field>);
    let defaults = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#name: #field::unwritten())
    });
    let joins = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#field::join(&mut self.#name, other.#name))
    });
    let conflicts = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#field::conflicts(&self.#name, &other.#name))
    });
    let is_taken = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#field::is_taken(&self.#name, now_ms))
    });
    let written_at = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#field::written_at(&self.#name))
    });
    let moves = of_each(&|name, _, kind| {
        let field = field_of(kind);
        quote!(#field::move_counts(&mut self.#name, unused_id))
    });
    let puts = of_each(&|name, stored, kind| {
        let put = quote_spanned!(kind.span()=> put::<#kind>);
        quote!(fields.#put(#stored, &self.#name)?)
    });
    let formats = of_each(&|_, stored, kind| quote!((#stored, #derived::type_name::<#kind>())));
    let layouts = of_each(&|_, stored, kind| {
        let field = field_of(kind);
        quote!((#stored, #field::layout()))
    });
    let has_layouts = !is_frozen(input)?;
    let takes = of_each(&|name, stored, kind| {
        let take = quote_spanned!(kind.span()=> take::<#kind>);
        quote!(#name: fields.#take(#stored)?)
    });
    let expires = !expiring.is_empty();
    let expires_ms = match expiring.as_slice() {
        [field] => {
            let name = field.ident;
            quote_spanned!(field.kind.span()=> { let expires: &#derived::Max<u64> = &self.#name; expires.0 })
        }
        _ => quote!(0),
    };

    Ok(quote! {
        #[automatically_derived]
        impl #derived::Wire for #ident {}

        #[automatically_derived]
        impl #derived::Item for #ident {
            fn routing_key(&self) -> &[u8] {
                ::core::convert::AsRef::<[u8]>::as_ref(&self.#key_ident)
            }
            fn key(&self) -> ::std::vec::Vec<u8> {
                #derived::stored_key::<Self>(#derived::Item::routing_key(self), &#id_value)
            }
            fn join(mut self, other: Self) -> Self {
                #(#joins;)*
                self
            }
        }

        #[automatically_derived]
        impl #derived::ItemFields for #ident {
            type Key = #key_kind;
            type Id = #id_kind;
            const EXPIRES: bool = #expires;

            fn format() -> ::std::vec::Vec<(&'static str, ::std::string::String)> {
                ::std::vec![
                    (#key_name, ::std::format!("key {}", #derived::type_name::<#key_kind>())),
                    #((#id_names, ::std::format!("id {}", #derived::type_name::<#id_kinds>())),)*
                    #(#formats,)*
                ]
            }
            fn layouts() -> ::core::option::Option<&'static [u8]> {
                static LAYOUTS: ::std::sync::LazyLock<::std::vec::Vec<u8>> = ::std::sync::LazyLock::new(|| {
                    #derived::Fields::encode_layouts(&[
                        #((#id_names, #derived::Fields::key_layout::<#id_kinds>()),)*
                        #(#layouts,)*
                    ])
                });
                if #has_layouts { ::core::option::Option::Some(&LAYOUTS) } else { ::core::option::Option::None }
            }

            fn with_key(#key_ident: #key_kind, #id_pattern: #id_kind) -> Self {
                Self { #key_ident, #(#id_idents,)* #(#defaults,)* }
            }
            fn name(&self) -> (#key_kind, #id_kind) {
                (self.#key_ident.clone(), #id_value)
            }
            fn expires_ms(&self) -> u64 {
                #expires_ms
            }
            fn conflicts(&self, other: &Self) -> bool {
                false #(|| #conflicts)*
            }
            fn is_taken(&self, now_ms: u64) -> bool {
                false #(|| #is_taken)*
            }
            fn written_at(&self) -> #derived::HybridTime {
                #derived::HybridTime(0)#(.max(#written_at))*
            }
            fn move_counts(&mut self, unused_id: u64) {
                #(#moves;)*
            }
            fn put_fields(&self, fields: &mut #derived::Fields) -> ::core::result::Result<(), #derived::WireError> {
                fields.put_key(#key_name, &self.#key_ident);
                #(fields.put_key(#id_names, &self.#id_idents);)*
                #(#puts;)*
                ::core::result::Result::Ok(())
            }
            fn take_fields(fields: &mut #derived::Fields) -> ::core::result::Result<Self, #derived::WireError> {
                ::core::result::Result::Ok(Self {
                    #key_ident: fields.take_key(#key_name)?,
                    #(#id_idents: fields.take_key(#id_names)?,)*
                    #(#takes,)*
                })
            }
        }

        #[automatically_derived]
        impl #derived::Serialize for #ident {
            fn serialize<S: #derived::Serializer>(&self, serializer: S) -> ::core::result::Result<S::Ok, S::Error> {
                #derived::serialize(self, serializer)
            }
        }

        #[automatically_derived]
        impl<'de> #derived::Deserialize<'de> for #ident {
            fn deserialize<D: #derived::Deserializer<'de>>(from: D) -> ::core::result::Result<Self, D::Error> {
                #derived::deserialize(from)
            }
        }
    })
}
