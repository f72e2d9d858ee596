//! What opens an entity to visitors: `allow = …`, the type of its events, and `#[presence]`.

use crate::parse::{Entity, Method, require};
use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::parse::ParseStream;
use syn::{Error, Ident, Result, Token, Type, parenthesized, token};

/// What follows `events`.
pub(crate) fn parse_events(input: ParseStream, entity: &mut Entity) -> Result<()> {
    entity.has_events_route = true;
    if !input.peek(token::Paren) {
        return Ok(());
    }

    let options;
    parenthesized!(options in input);
    let mut next = || {
        let (name, _) = (Ident::parse_any(&options)?, options.parse::<Token![=]>()?);
        let is_new = match name.to_string().as_str() {
            "type" => entity.event.replace(options.parse()?).is_none(),
            "allow" => entity.events_guard.replace(options.parse()?).is_none(),
            _ => false,
        };
        require(is_new, &name, "").and(options.parse::<Option<Token![,]>>())
    };
    while !options.is_empty() {
        next().map_err(|error| Error::new(error.span(), "write `events(type = Happened, allow = guard)`"))?;
    }
    Ok(())
}

pub(crate) fn check(method: &Method, entity: &Entity) -> Result<()> {
    if !method.is_presence {
        return Ok(());
    }
    let advice = "write `fn name(&mut self, visitor: String, is_here: bool)`; a context may follow `self`";
    require(method.writes && method.arguments.len() == 2, &method.ident, advice)?;
    require(method.guard.is_none(), &method.ident, "visitors could report each other: remove `allow`")?;
    require(
        !entity.methods.iter().any(|other| other.is_presence),
        &method.ident,
        "only one method has `#[presence]`",
    )
}

pub(crate) fn allow(guard: Option<&Ident>, state: &Type) -> TokenStream {
    let Some(guard) = guard else { return quote!(__ringwork::internal::Allow::Nobody) };
    let variant = match guard.to_string().as_str() {
        "anybody" => quote!(Anybody),
        "visitors" => quote!(Visitors),
        name => quote_spanned!(guard.span()=> Guard(#name, |guests| guests.ask::<#state>(<#state>::#guard))),
    };
    quote!(__ringwork::internal::Allow::#variant)
}

/// The items of `impl Registered`.
pub(crate) fn constants(entity: &Entity) -> TokenStream {
    let state = &entity.state;
    let allow = allow(entity.events_guard.as_ref(), state);
    let schema = match &entity.event {
        Some(event) => quote!(__ringwork::Type::<#event>::OF.schema(generator)),
        None => quote!(__ringwork::serde_json::json!({})),
    };

    let presence = entity.methods.iter().find(|method| method.is_presence).map(
        |Method { ident, conditions, .. }| {
            quote_spanned! {ident.span()=>
                #(#conditions)*
                const PRESENCE: ::core::option::Option<__ringwork::internal::TellPresence> =
                    ::core::option::Option::Some(|key, visitor, is_here| {
                        <#state as __ringwork::Entity>::to(key).#ident(visitor, is_here)
                    });
            }
        },
    );
    quote! {
        const EVENTS: (
            __ringwork::internal::Allow,
            fn(&mut __ringwork::SchemaGenerator) -> __ringwork::serde_json::Value,
        ) = (#allow, |generator| #schema);
        #presence
    }
}

pub(crate) fn declarations(entity: &Entity) -> Option<TokenStream> {
    let state = &entity.state;
    let is_open = entity.events_guard.is_some() || entity.methods.iter().any(|method| method.guard.is_some());
    is_open.then(|| {
        quote! {
            __ringwork::declare!(__ringwork::internal::OpenEntity::of::<#state>());
            __ringwork::declare!(__ringwork::internal::HasSockets);
        }
    })
}
