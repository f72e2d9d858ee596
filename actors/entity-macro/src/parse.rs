//! Reads the `impl` of an entity. Each error is at the author's line, and says what to write.

use proc_macro2::{Group, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote_spanned};
use syn::parse::{ParseStream, Parser};
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, Lit, LitStr, Meta, Pat, PatType,
    ReceiverKind, Result, ReturnType, Token, Type,
};

/// The routes of a node and of its built-in modules begin with these.
const TAKEN: &str = "admin buckets chat entities health kv mapred metrics ping riak search solr stats types";
const NAME_BYTES_MAX: usize = 32;

pub(crate) struct Entity {
    pub(crate) name: String,
    pub(crate) state: Type,
    pub(crate) has_events_route: bool,
    pub(crate) methods: Vec<Method>,
    /// Of single methods. The others are still generated, so that their callers get no further errors.
    pub(crate) errors: TokenStream,
}

pub(crate) struct Method {
    pub(crate) ident: Ident,
    /// Its `#[cfg]`.
    pub(crate) conditions: Vec<Attribute>,
    pub(crate) summary: String,
    pub(crate) writes: bool,
    pub(crate) is_async: bool,
    pub(crate) takes_context: bool,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) reply: TokenStream,
    /// Such as `write`, if it has a route.
    pub(crate) permission: Option<String>,
}

pub(crate) struct Argument {
    pub(crate) ident: Ident,
    pub(crate) kind: TokenStream,
    /// Its `#[serde(default)]`.
    pub(crate) defaults: Vec<Attribute>,
    pub(crate) is_required: bool,
}

fn require(holds: bool, at: &impl Spanned, message: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::new(at.span(), message)) }
}

fn named<'a>(attributes: &'a [Attribute], name: &'a str) -> impl Iterator<Item = &'a Attribute> {
    attributes.iter().filter(move |attribute| attribute.path().is_ident(name))
}

fn is_named(kind: &Type, name: &str) -> bool {
    matches!(kind, Type::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == name))
}

fn word(literal: &LitStr) -> Result<String> {
    let word = literal.value();
    let is_plain = word.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    require(
        is_plain && (1..=NAME_BYTES_MAX).contains(&word.len()),
        literal,
        "write 1 to 32 lower-case letters and digits",
    )?;
    Ok(word)
}

fn options(input: ParseStream) -> Result<(String, bool)> {
    let unnamed = |_| Error::new(Span::call_site(), "give the entity a name: `#[entity(\"accounts\")]`");
    let literal: LitStr = input.parse().map_err(unnamed)?;
    let name = word(&literal)?;
    require(
        !TAKEN.split(' ').any(|taken| taken == name),
        &literal,
        "the node uses this name; choose another one",
    )?;

    input.parse::<Option<Token![,]>>()?;
    let rest: TokenStream = input.parse()?;
    require(rest.is_empty() || rest.to_string() == "events", &rest, "only `events` may follow the name")?;
    Ok((name, !rest.is_empty()))
}

pub(crate) fn entity(arguments: TokenStream, block: &ItemImpl) -> Result<Entity> {
    let (name, has_events_route) = options.parse2(arguments)?;
    require(block.trait_.is_none(), &block.self_ty, "put `#[entity]` on an `impl` without a trait")?;
    require(
        block.generics.params.is_empty(),
        &block.generics,
        "an entity is one type: remove the parameters",
    )?;

    let mut entity = Entity {
        name,
        state: (*block.self_ty).clone(),
        has_events_route,
        methods: Vec::new(),
        errors: TokenStream::new(),
    };
    for item in &block.items {
        let ImplItem::Fn(function) = item else { continue };
        match method(function, &entity) {
            Ok(method) => entity.methods.extend(method),
            Err(error) => entity.errors.extend(error.into_compile_error()),
        }
    }
    Ok(entity)
}

/// A function without `self` is no call.
fn method(function: &ImplItemFn, entity: &Entity) -> Result<Option<Method>> {
    let signature = &function.sig;
    let ident = signature.ident.clone();
    let route = named(&function.attrs, "route").next();
    let Some(receiver) = signature.receiver() else {
        return require(route.is_none(), &ident, "a route needs a call: add `&self` or `&mut self`")
            .map(|()| None);
    };
    let ReceiverKind::Reference(_, _, mutability) = &receiver.kind else {
        return Err(Error::new(
            receiver.span(),
            "write `&mut self` to change the state, or `&self` to read it",
        ));
    };
    let writes = mutability.is_some();

    let is_taken =
        ident == "to" || ident == "later" || ident == "events" && route.is_some() && entity.has_events_route;
    require(!is_taken, &ident, "every entity uses this name; choose another one")?;
    let advice = "a call is not generic: name the types, or move a helper to another `impl`";
    require(signature.generics.params.is_empty(), &signature.generics, advice)?;

    let mut typed = signature
        .inputs
        .iter()
        .filter_map(|input| if let FnArg::Typed(typed) = input { Some(typed) } else { None })
        .peekable();
    let context =
        typed.next_if(|first| matches!(&*first.ty, Type::Reference(to) if is_named(&to.elem, "Context")));
    if let Some(Type::Reference(reference)) = context.map(|context| &*context.ty) {
        let advice = "a read changes nothing: write `&Context`, or `&mut self`";
        require(writes || reference.mutability.is_none(), reference, advice)?;
    }

    Ok(Some(Method {
        conditions: named(&function.attrs, "cfg").cloned().collect(),
        summary: summary(&function.attrs).unwrap_or_else(|| ident.to_string()),
        writes,
        is_async: signature.asyncness.is_some(),
        takes_context: context.is_some(),
        arguments: typed.map(|typed| argument(typed, &entity.state)).collect::<Result<_>>()?,
        reply: match &signature.output {
            ReturnType::Default => quote_spanned!(ident.span()=> ()),
            ReturnType::Type(_, kind) => owned(kind.to_token_stream(), &entity.state)?,
        },
        permission: route.map(|route| permission(route, writes)).transpose()?,
        ident,
    }))
}

fn summary(attributes: &[Attribute]) -> Option<String> {
    let line = |attribute: &Attribute| {
        let Expr::Lit(literal) = &attribute.meta.require_name_value().ok()?.value else { return None };
        if let Lit::Str(text) = &literal.lit { Some(text.value()) } else { None }
    };
    Some(String::from_iter(named(attributes, "doc").filter_map(line)).trim().to_owned())
        .filter(|text| !text.is_empty())
}

fn permission(route: &Attribute, writes: bool) -> Result<String> {
    let mut permission = if writes { "write" } else { "read" }.to_owned();
    if !matches!(route.meta, Meta::Path(_)) {
        let mut given = None;
        let parsed = route.parse_nested_meta(|option| {
            require(option.path.is_ident("permission"), route, "")?;
            option.value()?.parse().map(|literal| given = Some(literal))
        });
        let wrong = || Error::new(route.span(), "write `#[route]`, or `#[route(permission = \"name\")]`");
        permission = word(&parsed.ok().and(given).ok_or_else(wrong)?)?;
    }
    Ok(permission)
}

fn argument(typed: &PatType, state: &Type) -> Result<Argument> {
    let inner = if let Type::Reference(reference) = &*typed.ty { &reference.elem } else { &typed.ty };
    require(!is_named(inner, "Context"), &typed.ty, "write `context: &mut Context` right after `self`")?;
    let Pat::Ident(pattern) = &*typed.pat else {
        return Err(Error::new(typed.pat.span(), "arguments are sent under their names: write `name: Type`"));
    };

    let defaults = Vec::from_iter(named(&typed.attrs, "serde").cloned());
    for attribute in &defaults {
        let content = attribute.meta.require_list()?.tokens.to_string();
        require(
            content.starts_with("default") && !content.contains(','),
            attribute,
            "only `#[serde(default)]` works here",
        )?;
    }
    Ok(Argument {
        ident: pattern.ident.clone(),
        kind: owned(typed.ty.to_token_stream(), state)?,
        is_required: defaults.is_empty() && !is_named(&typed.ty, "Option"),
        defaults,
    })
}

/// Checks that a type can be sent, and writes it so that it means the same outside of the `impl`.
fn owned(kind: TokenStream, state: &Type) -> Result<TokenStream> {
    let advice = "arguments and replies are sent between nodes: use an owned type such as `String`, or move a helper \
        to another `impl`";
    let checked = |token| match token {
        TokenTree::Punct(sign) if sign.as_char() == '&' => Err(Error::new(sign.span(), advice)),
        TokenTree::Ident(word) if word == "impl" || word == "dyn" => Err(Error::new(word.span(), advice)),
        TokenTree::Ident(word) if word == "Self" => Ok(state.to_token_stream()),
        TokenTree::Group(group) => {
            let mut inner = Group::new(group.delimiter(), owned(group.stream(), state)?);
            inner.set_span(group.span());
            Ok(inner.into_token_stream())
        }
        other => Ok(other.into()),
    };
    kind.into_iter().map(checked).collect()
}

pub(crate) fn remove_our_attributes(block: &mut ItemImpl) {
    for item in &mut block.items {
        let ImplItem::Fn(function) = item else { continue };
        function.attrs.retain(|attribute| !attribute.path().is_ident("route"));
        for input in &mut function.sig.inputs {
            if let FnArg::Typed(typed) = input {
                typed.attrs.retain(|attribute| !attribute.path().is_ident("serde"));
            }
        }
    }
}
