//! Reads the methods with `#[index]`, and writes their terms, queries and routes.

use crate::parse::{self, Entity, named, require};
use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, GenericArgument, Ident, ImplItemFn, PathArguments, ReceiverKind, Result, ReturnType,
    Type,
};

const NAME_BYTES_MAX: usize = 64;
/// A method that returns one of these has any number of terms.
const CONTAINERS: [&str; 4] = ["Option", "Vec", "BTreeSet", "HashSet"];

pub(crate) struct Index {
    ident: Ident,
    version: u32,
    conditions: Vec<Attribute>,
    summary: String,
    term: Type,
    has_one_term: bool,
    pub(crate) permission: Option<String>,
}

fn element_of(kind: &Type) -> Option<&Type> {
    match kind {
        Type::Array(array) => Some(&array.elem),
        Type::Group(group) => element_of(&group.elem),
        Type::Path(path) => {
            let last =
                path.path.segments.last().filter(|last| CONTAINERS.iter().any(|name| last.ident == name))?;
            let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
            let GenericArgument::Type(element) = arguments.args.first()? else { return None };
            let is_bytes = last.ident == "Vec" && element.to_token_stream().to_string() == "u8";
            (!is_bytes).then_some(element)
        }
        _ => None,
    }
}

pub(crate) fn parse(attribute: &Attribute, function: &ImplItemFn) -> Result<Index> {
    let (signature, attributes) = (&function.sig, &function.attrs);
    let ident = signature.ident.clone();
    let version = parse::version_in(attribute, "index")?;

    let form = "an index is `fn name(&self) -> Term`, and may return an `Option` or a `Vec` of owned terms";
    let ReturnType::Type(_, returned) = &signature.output else { return Err(Error::new(ident.span(), form)) };
    let reads = signature.receiver().is_some_and(|it| matches!(it.kind, ReceiverKind::Reference(_, _, None)));
    let is_plain =
        signature.inputs.len() == 1 && signature.asyncness.is_none() && signature.generics.params.is_empty();
    require(reads && is_plain && parse::owned(returned.to_token_stream(), returned).is_ok(), &ident, form)?;
    require(ident.to_string().len() <= NAME_BYTES_MAX, &ident, "the name of an index has up to 64 bytes")?;
    let advice = "a renamed index is built again: remove `#[formerly]`";
    require(named(attributes, "formerly").next().is_none(), &ident, advice)?;

    let route = named(attributes, "route").next().map(|route| parse::route_options(route, false));
    let (permission, guard) = route.transpose()?.unzip();
    require(
        guard.flatten().is_none(),
        &ident,
        "an index shows all keys, so it has no guard: query it in a `visitor_route`",
    )?;

    Ok(Index {
        version,
        conditions: named(attributes, "cfg").cloned().collect(),
        summary: parse::summary(attributes).unwrap_or_else(|| ident.to_string()),
        term: element_of(returned).unwrap_or(returned).clone(),
        has_one_term: element_of(returned).is_none(),
        permission,
        ident,
    })
}

impl Index {
    /// The bodies of the functions that return the hash of the definition, and those of the earlier ones.
    fn definitions(&self, entity: &Entity) -> [TokenStream; 2] {
        let version = self.version;
        // The compiler's spacing is not part of the type.
        let term = self.term.to_token_stream().to_string().replace(char::is_whitespace, "");
        let of_elements = entity.element_conversions.iter().map(|conversion| conversion.from);
        let converted = entity.conversions.keys().copied().chain(of_elements).max().unwrap_or(0);
        let versions = format!("{version} {converted}");

        let kind = &self.term;
        let define = quote_spanned!(kind.span()=> __ringwork::internal::Index::define::<#kind>);
        let present = quote! {
            static DEFINITION: ::std::sync::OnceLock<u32> = ::std::sync::OnceLock::new();
            *DEFINITION.get_or_init(|| #define(#versions, #term))
        };

        let define = quote_spanned!(kind.span()=> __ringwork::internal::Index::define_earlier::<#kind>);
        let earlier = quote! {
            static EARLIER: ::std::sync::OnceLock<::std::vec::Vec<u32>> = ::std::sync::OnceLock::new();
            EARLIER.get_or_init(|| #define(#versions, #term))
        };
        [present, earlier]
    }

    fn definition_functions(&self) -> [Ident; 2] {
        ["definition", "earlier"].map(|what| quote::format_ident!("__{}_{what}", self.ident.unraw()))
    }

    fn described(&self) -> TokenStream {
        let name = self.ident.unraw().to_string();
        let [definition, earlier] = self.definition_functions();
        quote!(__ringwork::internal::Index::new(#name, #definition).continuing(#earlier))
    }

    fn fields(&self) -> Vec<&Type> {
        if let Type::Tuple(tuple) = &self.term { tuple.elems.iter().collect() } else { vec![&self.term] }
    }
}

/// The functions that [`Index::described`] refers to.
pub(crate) fn definitions(entity: &Entity) -> TokenStream {
    let function = |index: &Index| {
        let conditions = &index.conditions;
        let [present, earlier] = index.definition_functions();
        let [present_body, earlier_body] = index.definitions(entity);
        quote! {
            #(#conditions)* fn #present() -> u32 { #present_body }
            #(#conditions)* fn #earlier() -> &'static [u32] { #earlier_body }
        }
    };
    entity.indexes.iter().map(function).collect()
}

/// The items of `impl Entity`.
pub(crate) fn terms(entity: &Entity) -> TokenStream {
    let (mut listed, mut added) = (Vec::new(), Vec::new());
    for index in &entity.indexes {
        let (Index { ident, conditions, term, .. }, described) = (index, index.described());
        let found =
            if index.has_one_term { quote!([Self::#ident(state)]) } else { quote!(Self::#ident(state)) };
        let add = quote_spanned!(term.span()=> add_terms::<#term, _>);
        listed.push(quote!(#(#conditions)* #described));
        added.push(quote!(#(#conditions)* #described.#add(|| #found, terms)?;));
    }

    quote! {
        const INDEXES: &'static [__ringwork::internal::Index] = &[#(#listed),*];

        fn add_terms(
            state: &Self,
            terms: &mut ::std::vec::Vec<::std::vec::Vec<u8>>,
        ) -> ::core::result::Result<(), __ringwork::internal::EntityError> {
            #(#added)*
            ::core::result::Result::Ok(())
        }
    }
}

/// The type that `Entities::index` returns.
pub(crate) fn queries(entity: &Entity) -> Option<TokenStream> {
    let state = &entity.state;
    let methods = entity.indexes.iter().map(|index| {
        let Index { ident, conditions, summary, term, .. } = index;
        let (described, fields) = (index.described(), index.fields());
        quote! {
            #(#conditions)*
            #[doc = #summary]
            pub fn #ident(&self) -> __ringwork::internal::IndexQuery<#term, (#(#fields,)*)> {
                __ringwork::internal::query(&self.0, ::core::option::Option::Some(#described))
            }
        }
    });

    entity.indexes.first()?;
    Some(quote! {
        pub struct __Indexes(__ringwork::internal::Entities<#state>);

        impl __Indexes {
            #(#methods)*
        }

        impl __ringwork::internal::Indexed for #state {
            type Indexes = __Indexes;

            fn indexes(entities: __ringwork::internal::Entities<Self>) -> __Indexes {
                __Indexes(entities)
            }
        }
    })
}

/// The item of `impl Registered`.
pub(crate) fn routes(entity: &Entity) -> TokenStream {
    let routes = entity.indexes.iter().filter_map(|index| {
        let Index { conditions, summary, term, .. } = index;
        let permission = format!("{}.{}", entity.name, index.permission.as_ref()?);
        let (described, fields) = (index.described(), index.fields());
        Some(quote! {
            #(#conditions)*
            __ringwork::internal::IndexRoute::of::<#term>(
                #described,
                #permission,
                #summary,
                const { &[#(__ringwork::internal::TermField::of::<#fields>()),*] },
                |generator| __ringwork::Type::<#term>::OF.schema(generator),
            )
        })
    });
    quote!(const INDEX_ROUTES: &'static [__ringwork::internal::IndexRoute] = &[#(#routes),*];)
}
