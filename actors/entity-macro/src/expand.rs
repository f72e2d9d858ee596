//! Writes a message for each method, a client with the same methods, and the tables from which a node hosts them. All
//! of it is in an unnamed constant, so it adds no names to the author's module.

use crate::parse::{Argument, Entity, Method};
use crate::{index, visitors, workflow};
use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use std::collections::BTreeSet;
use syn::Ident;
use syn::ext::IdentExt;
use syn::spanned::Spanned;

/// The name under which the author's crate knows `ringwork-entity`, or `ringwork` with the feature `entities`.
pub(crate) fn our_crate() -> Ident {
    let named = |package| match crate_name(package).ok()? {
        FoundCrate::Name(name) => Some(name),
        FoundCrate::Itself => None,
    };
    let name = named("ringwork-entity").or_else(|| named("ringwork"));
    Ident::new(name.as_deref().unwrap_or("ringwork"), Span::call_site())
}

fn message_of(method: &Method) -> Ident {
    format_ident!("__{}_message", method.ident.unraw())
}

pub(crate) fn entity(entity: &Entity, block: &syn::ItemImpl) -> TokenStream {
    let Entity { name, present_name, state, has_events_route, version, methods, indexes, errors, .. } =
        entity;
    let kept_calls = entity.kept_calls;
    let ringwork = our_crate();
    let check = quote_spanned!(state.span()=> __ringwork::is_state::<#state>(););
    let messages = methods.iter().map(|method| message(entity, method));
    let listed = |table: TokenStream, method: &Method| {
        let (conditions, message) = (&method.conditions, message_of(method));
        quote!(#(#conditions)* __ringwork::#table::of::<#message>())
    };
    let calls = methods.iter().map(|method| listed(quote!(Method), method));
    let routes =
        methods.iter().filter(|it| it.permission.is_some()).map(|method| listed(quote!(MethodRoute), method));

    let conversions = crate::convert::items(entity);
    let index_definitions = index::definitions(entity);

    // A permission that any write needs is not one of readers.
    let verbs = |writes| {
        methods.iter().filter(move |it| it.writes == writes).filter_map(|it| it.permission.as_deref())
    };
    let writing = BTreeSet::from_iter(verbs(true).filter(|verb| *verb != "read").chain(["write"]));
    let reading = verbs(false).chain(indexes.iter().filter_map(|it| it.permission.as_deref()));
    let reading = BTreeSet::from_iter(reading.filter(|verb| !writing.contains(verb)).chain(["read"]));

    let (terms, queries, index_routes) =
        (index::terms(entity), index::queries(entity), index::routes(entity));
    let (workflows, listed_workflows) = workflow::expand(entity);
    let sources = crate::source::digests(block, entity);
    let (of_visitors, declarations) = (visitors::constants(entity), visitors::declarations(entity));
    quote! {
        #errors

        #[allow(non_camel_case_types, private_interfaces, unreachable_pub, unused, missing_docs, clippy::all)]
        const _: () = {
            use ::#ringwork::generated::{self as __ringwork, AnyType as _};

            #check

            pub struct __Client<__T>(__T);

            impl __ringwork::Entity for #state {
                const NAME: &'static str = #name;
                const PRESENT_NAME: &'static str = #present_name;
                const VERSION: u32 = #version;
                const KEPT_CALLS: u32 = #kept_calls;
                type State = #state;
                type Client<__T: __ringwork::Target> = __Client<__T>;

                fn client<__T: __ringwork::Target>(target: __T) -> __Client<__T> {
                    __Client(target)
                }

                #conversions

                #terms
            }

            #(#messages)*
            #index_definitions
            #queries
            #workflows

            impl __ringwork::internal::Registered for #state {
                const METHODS: &'static [__ringwork::Method] = &[#(#calls),*];
                const ROUTES: &'static [__ringwork::MethodRoute] = &[#(#routes),*];
                const HAS_EVENTS_ROUTE: bool = #has_events_route;
                #index_routes
                #of_visitors
                #listed_workflows
                #sources
            }

            __ringwork::declare!(__ringwork::Permissions::of(#name).read(&[#(#reading),*]).write(&[#(#writing),*]));
            __ringwork::declare!(__ringwork::Described(__ringwork::describe::<#state>));
            __ringwork::declare!(__ringwork::VIEW);
            __ringwork::declare!(__ringwork::internal::DeclaringCrate::new(
                ::core::option_env!("CARGO_BIN_NAME"),
                ::core::option_env!("CARGO_PKG_NAME"),
                ::core::option_env!("CARGO_PKG_VERSION"),
            ));
            #declarations
        };
    }
}

fn message(entity: &Entity, method: &Method) -> TokenStream {
    let Method { ident, name, conditions, summary, writes, is_async, arguments, reply, .. } = method;
    let state = &entity.state;
    let message = message_of(method);

    let idents = Vec::from_iter(arguments.iter().map(|argument| &argument.ident));
    let parameters = arguments.iter().map(|Argument { ident, kind, .. }| quote!(#ident: #kind));
    let fields =
        arguments.iter().map(|Argument { ident, kind, defaults, .. }| quote!(#(#defaults)* #ident: #kind));
    let checks = arguments
        .iter()
        .map(|argument| &argument.kind)
        .chain([reply])
        .map(|kind| quote_spanned!(kind.span()=> __ringwork::is_value::<#kind>();));
    let context = method.takes_context.then(|| quote!(context,));
    let (takes_context, allow) = (method.takes_context, visitors::allow(method.guard.as_ref(), state));
    let wait = is_async.then(|| quote!(.await));
    let argument_names = idents.iter().map(|ident| ident.unraw().to_string());
    let required_names = arguments.iter().filter(|it| it.is_required).map(|it| it.ident.unraw().to_string());
    let route = method.permission.as_ref().map(|verb| route(&format!("{}.{verb}", entity.name), method));

    quote! {
        #(#conditions)*
        const _: () = { #(#checks)* };

        #(#conditions)*
        #[derive(__ringwork::serde::Serialize, __ringwork::serde::Deserialize)]
        #[serde(crate = "__ringwork::serde")]
        struct #message { #(#fields),* }

        #(#conditions)*
        const _: () = {
            impl __ringwork::Message for #message {
                type Entity = #state;
                type Reply = #reply;
                const NAME: &'static str = #name;
                const WRITES: bool = #writes;
                const TAKES_CONTEXT: bool = #takes_context;
                const ARGUMENT_NAMES: ::core::option::Option<&'static [&'static str]> =
                    ::core::option::Option::Some(&[#(#argument_names),*]);
                const REQUIRED_NAMES: &'static [&'static str] = &[#(#required_names),*];

                #[inline]
                fn apply(
                    self,
                    state: &mut dyn ::core::any::Any,
                    context: &mut dyn ::core::any::Any,
                ) -> ::core::option::Option<#reply> {
                    __ringwork::internal::apply(self, state, context)
                }

                fn is_declined(reply: &#reply) -> bool {
                    __ringwork::Type::<#reply>::OF.is_error(reply)
                }

                #[inline]
                fn returns_result() -> bool {
                    __ringwork::Type::<#reply>::OF.is_result()
                }
            }

            impl __ringwork::Handle for #message {
                const IS_ASYNC: bool = #is_async;
                const ALLOW: __ringwork::internal::Allow = #allow;

                async fn handle(self, state: &mut #state, context: &mut __ringwork::Context) -> #reply {
                    <#state>::#ident(state, #context #(self.#idents),*) #wait
                }

                fn is_error(reply: &#reply) -> bool {
                    <Self as __ringwork::Message>::is_declined(reply)
                }
            }

            impl<__T: __ringwork::Target> __Client<__T> {
                #[doc = #summary]
                pub fn #ident(self, #(#parameters),*) -> __T::Output<#reply> {
                    __ringwork::Target::take(self.0, #message { #(#idents),* })
                }
            }

            #route
        };
    }
}

fn route(permission: &str, method: &Method) -> TokenStream {
    let Method { summary, arguments, reply, .. } = method;
    let (message, present_name) = (message_of(method), method.ident.unraw().to_string());
    let name = |argument: &Argument| argument.ident.unraw().to_string();
    let names = arguments.iter().map(name);
    let required = arguments.iter().filter(|argument| argument.is_required).map(name);
    let kinds = arguments.iter().map(|argument| &argument.kind);

    quote! {
        impl __ringwork::Routed for #message {
            const PERMISSION: &'static str = #permission;
            const PRESENT_NAME: &'static str = #present_name;
            const SUMMARY: &'static str = #summary;
            const ARGUMENTS: &'static [&'static str] = &[#(#names),*];
            const REQUIRED: &'static [&'static str] = &[#(#required),*];

            fn json(reply: &#reply) -> __ringwork::serde_json::Result<::std::vec::Vec<u8>> {
                __ringwork::Type::<#reply>::OF.json(reply)
            }

            fn schemas(
                generator: &mut __ringwork::SchemaGenerator,
            ) -> (::std::vec::Vec<__ringwork::serde_json::Value>, [__ringwork::serde_json::Value; 2]) {
                let arguments = ::std::vec![#(__ringwork::Type::<#kinds>::OF.schema(generator)),*];
                let reply = __ringwork::Type::<#reply>::OF;
                (arguments, [reply.success().schema(generator), reply.failure().schema(generator)])
            }
        }
    }
}
