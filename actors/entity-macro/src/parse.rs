//! Reads the `impl` of an entity. Each error is at the author's line, and says what to write.

use crate::convert::{self, ElementConversion};
use crate::index::{self, Index};
use crate::visitors;
use crate::workflow::{self, Workflow};
use proc_macro2::{Group, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote_spanned};
use std::collections::BTreeMap;
use syn::ext::IdentExt;
use syn::parse::{ParseStream, Parser};
use syn::spanned::Spanned;
use syn::{
    Attribute, Error, Expr, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, Lit, LitInt, LitStr, Meta, Pat,
    PatType, ReceiverKind, Result, ReturnType, Token, Type,
};

/// The routes of a node and of its built-in modules begin with these.
const TAKEN: &str = "admin buckets chat entities health kv mapred metrics ping riak search solr stats types";
const NAME_BYTES_MAX: usize = 32;
/// A deletion removes all calls of its key at once.
const KEPT_CALLS_MAX: u32 = 1000;

pub(crate) struct Entity {
    /// The name under which it is stored, and that which it has now.
    pub(crate) name: String,
    pub(crate) present_name: String,
    pub(crate) state: Type,
    pub(crate) has_events_route: bool,
    /// From `events(type = …, allow = …)`.
    pub(crate) event: Option<Type>,
    pub(crate) events_guard: Option<Ident>,
    pub(crate) version: u32,
    /// From `history = …`.
    pub(crate) kept_calls: u32,
    /// The functions that convert a state, by the last version that they take.
    pub(crate) conversions: BTreeMap<u32, Ident>,
    pub(crate) element_conversions: Vec<ElementConversion>,
    pub(crate) methods: Vec<Method>,
    pub(crate) indexes: Vec<Index>,
    pub(crate) workflows: Vec<Workflow>,
    /// Of single methods. The others are still generated, so that their callers get no further errors.
    pub(crate) errors: TokenStream,
}

pub(crate) struct Method {
    pub(crate) ident: Ident,
    /// The name under which it is sent and stored.
    pub(crate) name: String,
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
    /// From `allow = …`.
    pub(crate) guard: Option<Ident>,
    pub(crate) is_presence: bool,
}

pub(crate) struct Argument {
    pub(crate) ident: Ident,
    pub(crate) kind: TokenStream,
    /// Its `#[serde(default)]`.
    pub(crate) defaults: Vec<Attribute>,
    pub(crate) is_required: bool,
}

pub(crate) fn require(holds: bool, at: &impl Spanned, message: &str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::new(at.span(), message)) }
}

pub(crate) fn named<'a>(attributes: &'a [Attribute], name: &'a str) -> impl Iterator<Item = &'a Attribute> {
    attributes.iter().filter(move |attribute| attribute.path().is_ident(name))
}

pub(crate) fn is_named(kind: &Type, name: &str) -> bool {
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

fn entity_name(literal: &LitStr) -> Result<String> {
    let name = word(literal)?;
    let is_free = !TAKEN.split(' ').any(|taken| taken == name);
    require(is_free, literal, "the node uses this name; choose another one").map(|()| name)
}

pub(crate) fn version(input: ParseStream) -> Result<u32> {
    input.parse::<Token![=]>()?;
    let literal: LitInt = input.parse()?;
    let version = literal.base10_parse()?;
    require(version > 0, &literal, "versions begin with 1").map(|()| version)
}

fn kept_calls(input: ParseStream) -> Result<u32> {
    let advice = format!("write how many calls a key keeps, up to {KEPT_CALLS_MAX}: `history = 100`");
    let literal = input.parse::<Token![=]>().and_then(|_| input.parse::<LitInt>());
    let literal = literal.map_err(|error| Error::new(error.span(), &advice))?;
    let count = literal.base10_parse().ok().filter(|count| *count <= KEPT_CALLS_MAX);
    count.ok_or_else(|| Error::new(literal.span(), advice))
}

/// That of `#[name]`, or of `#[name(version = 2)]`.
pub(crate) fn version_in(attribute: &Attribute, name: &str) -> Result<u32> {
    let version = match attribute.meta {
        Meta::Path(_) => Ok(1),
        _ => attribute.parse_args_with(|input: ParseStream| {
            require(input.parse::<Ident>()? == "version", attribute, "")?;
            version(input)
        }),
    };
    version
        .map_err(|_| Error::new(attribute.span(), format!("write `#[{name}]`, or `#[{name}(version = 2)]`")))
}

/// The entity without its methods.
fn options(input: ParseStream, state: &Type) -> Result<Entity> {
    let unnamed = |_| Error::new(Span::call_site(), "give the entity a name: `#[entity(\"accounts\")]`");
    let name = entity_name(&input.parse().map_err(unnamed)?)?;
    let (conversions, methods, indexes, errors) = Default::default();
    let (present_name, state) = (name.clone(), state.clone());
    let mut entity = Entity {
        name,
        present_name,
        state,
        has_events_route: false,
        event: None,
        events_guard: None,
        version: 1,
        kept_calls: 0,
        conversions,
        methods,
        indexes,
        workflows: Vec::new(),
        element_conversions: Vec::new(),
        errors,
    };

    let advice =
        "only `events`, `history = 100`, `version = 2` and `formerly = \"name\"` may follow the name";
    while input.parse::<Option<Token![,]>>().is_ok() && !input.is_empty() {
        let option: Ident = input.parse().map_err(|error| Error::new(error.span(), advice))?;
        match option.to_string().as_str() {
            "events" => visitors::parse_events(input, &mut entity)?,
            "history" => entity.kept_calls = kept_calls(input)?,
            "version" => entity.version = version(input)?,
            "formerly" => {
                entity.name = entity_name(&input.parse::<Token![=]>().and_then(|_| input.parse())?)?
            }
            _ => return Err(Error::new(option.span(), advice)),
        }
    }
    Ok(entity)
}

pub(crate) fn entity(arguments: TokenStream, block: &ItemImpl) -> Result<Entity> {
    let mut entity = (|input: ParseStream| options(input, &block.self_ty)).parse2(arguments)?;
    require(block.trait_.is_none(), &block.self_ty, "put `#[entity]` on an `impl` without a trait")?;
    require(
        block.generics.params.is_empty(),
        &block.generics,
        "an entity is one type: remove the parameters",
    )?;

    for item in &block.items {
        let ImplItem::Fn(function) = item else { continue };
        let added = match ["convert", "index", "workflow"].map(|name| named(&function.attrs, name).next()) {
            [.., Some(attribute)] => {
                workflow::parse(attribute, function, &entity).map(|it| entity.workflows.push(it))
            }
            [Some(_), ..] => convert::add(function, &mut entity),
            [_, Some(attribute), _] => {
                index::parse(attribute, function).map(|index| entity.indexes.push(index))
            }
            _ => method(function, &entity).map(|method| entity.methods.extend(method)),
        };
        entity.errors.extend(added.err().map(Error::into_compile_error));
    }
    Ok(entity)
}

/// The name under which a method is sent and stored.
pub(crate) fn stored_name(function: &ImplItemFn, entity: &Entity) -> Result<String> {
    let ident = function.sig.ident.unraw();
    let name = match named(&function.attrs, "formerly").next() {
        Some(attribute) => {
            let former = attribute.parse_args::<LitStr>().and_then(|name| name.parse_with(Ident::parse_any));
            former.map_err(|_| Error::new(attribute.span(), "write `#[formerly(\"name\")]`"))?.to_string()
        }
        None => ident.to_string(),
    };

    // Methods with one name can exclude each other by `#[cfg]`.
    let is_taken = |other: &Method| {
        other.ident.unraw() != ident
            && (other.name == name || other.ident.unraw() == name || ident == other.name)
    };
    let advice = "another method has or had this name; choose another one";
    require(!entity.methods.iter().any(is_taken), &ident, advice).map(|()| name)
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

    let (permission, guard) = route.map(|route| route_options(route, writes)).transpose()?.unzip();
    let method = Method {
        name: stored_name(function, entity)?,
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
        permission,
        guard: guard.flatten(),
        is_presence: named(&function.attrs, "presence").next().is_some(),
        ident,
    };
    visitors::check(&method, entity).map(|()| Some(method))
}

pub(crate) fn summary(attributes: &[Attribute]) -> Option<String> {
    let line = |attribute: &Attribute| {
        let Expr::Lit(literal) = &attribute.meta.require_name_value().ok()?.value else { return None };
        if let Lit::Str(text) = &literal.lit { Some(text.value()) } else { None }
    };
    Some(String::from_iter(named(attributes, "doc").filter_map(line)).trim().to_owned())
        .filter(|text| !text.is_empty())
}

/// The permission and the guard.
pub(crate) fn route_options(route: &Attribute, writes: bool) -> Result<(String, Option<Ident>)> {
    let (mut permission, mut guard) = (None, None);
    if !matches!(route.meta, Meta::Path(_)) {
        let parsed = route.parse_nested_meta(|option| {
            let is_new = match option.path.require_ident()?.to_string().as_str() {
                "permission" => permission.replace(option.value()?.parse()?).is_none(),
                "allow" => guard.replace(option.value()?.parse()?).is_none(),
                _ => false,
            };
            require(is_new, route, "")
        });
        let advice =
            "write `#[route]`, or `#[route(permission = \"name\")]`; `allow = guard` opens it to visitors";
        require(parsed.is_ok() && (permission.is_some() || guard.is_some()), route, advice)?;
    }

    let usual = if writes { "write" } else { "read" };
    Ok((permission.as_ref().map_or(Ok(usual.to_owned()), word)?, guard))
}

pub(crate) fn argument(typed: &PatType, state: &Type) -> Result<Argument> {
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
pub(crate) fn owned(kind: TokenStream, state: &Type) -> Result<TokenStream> {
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
        function.attrs.retain(|it| {
            !["route", "convert", "formerly", "index", "presence", "workflow"]
                .iter()
                .any(|ours| it.path().is_ident(ours))
        });
        for input in &mut function.sig.inputs {
            if let FnArg::Typed(typed) = input {
                typed.attrs.retain(|attribute| !attribute.path().is_ident("serde"));
            }
        }
    }
}
