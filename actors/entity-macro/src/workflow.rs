//! Reads the functions with `#[workflow]`, finds the mistakes that show in their text, and writes how they start.

use crate::parse::{self, Argument, Entity, is_named, named, require};
use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote, quote_spanned};
use std::collections::BTreeSet;
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Attribute, Error, FnArg, Ident, ImplItemFn, Result, Type};

const AWAITS: [&str; 6] = ["call", "step", "sleep", "sleep_until", "until", "read"];
const RACES: [&str; 3] = ["select", "select_biased", "try_join"];
const CLOCKS: [&str; 4] = ["SystemTime", "Instant", "Utc", "Local"];

pub(crate) struct Workflow {
    ident: Ident,
    name: String,
    version: u32,
    conditions: Vec<Attribute>,
    arguments: Vec<Argument>,
    /// Of its body. It is still generated, so that its callers get no further errors.
    mistake: Option<TokenStream>,
}

pub(crate) fn parse(attribute: &Attribute, function: &ImplItemFn, entity: &Entity) -> Result<Workflow> {
    let (signature, ident) = (&function.sig, function.sig.ident.clone());
    let mut typed = signature
        .inputs
        .iter()
        .filter_map(|it| if let FnArg::Typed(typed) = it { Some(typed) } else { None });
    let has_form = signature.receiver().is_none()
        && signature.asyncness.is_some()
        && signature.generics.params.is_empty();
    let flow = typed
        .next()
        .filter(|first| has_form && matches!(&*first.ty, Type::Reference(to) if is_named(&to.elem, "Flow")));
    let form = "a workflow is `async fn name(flow: &Flow<Self>, …)`; `flow.read` gives its state";
    let flow = flow.ok_or_else(|| Error::new(ident.span(), form))?.pat.to_token_stream().to_string();

    let is_alone = ["route", "index", "presence", "convert"]
        .iter()
        .all(|other| named(&function.attrs, other).next().is_none());
    require(is_alone, &ident, "a workflow is no call: start it from a method, with `context.run`")?;
    let name = parse::stored_name(function, entity)?;
    let is_taken = entity.workflows.iter().any(|other| other.name == name && other.ident != ident);
    require(!is_taken, &ident, "another workflow has or had this name; choose another one")?;

    let checked = Block { flow: &flow, names: None, repeats: false }.check(function.block.to_token_stream());
    Ok(Workflow {
        version: parse::version_in(attribute, "workflow")?,
        conditions: named(&function.attrs, "cfg").cloned().collect(),
        arguments: typed.map(|typed| parse::argument(typed, &entity.state)).collect::<Result<_>>()?,
        mistake: checked.err().map(Error::into_compile_error),
        name,
        ident,
    })
}

/// Code that runs as a whole. Only certain mistakes are reported: a run finds the others.
struct Block<'a> {
    flow: &'a str,
    /// `None` if it has alternatives, as a `match` has.
    names: Option<BTreeSet<String>>,
    repeats: bool,
}

fn words(tokens: TokenStream) -> Vec<String> {
    tokens
        .into_iter()
        .map(|token| if let TokenTree::Group(_) = token { "()".to_owned() } else { token.to_string() })
        .collect()
}

impl Block<'_> {
    fn inner(&self, tokens: &TokenStream, is_loop: bool) -> Self {
        let own = words(tokens.clone());
        let has = |word: &str| own.iter().any(|it| it == word);
        let has_alternatives = has("#") || own.windows(2).any(|pair| pair == ["=", ">"]);
        let repeats = is_loop && !has("break") && !has("return") && !tokens.to_string().contains("continue");
        Self { flow: self.flow, names: (!has_alternatives).then(BTreeSet::new), repeats }
    }

    fn claim(&mut self, name: &str, at: Span) -> Result<()> {
        let Some(names) = self.names.as_mut().filter(|_| name.starts_with('"')) else { return Ok(()) };
        require(
            !self.repeats,
            &at,
            &format!("each turn of the loop needs a name of its own: write `({name}, number)`"),
        )?;
        require(
            names.insert(name.to_owned()),
            &at,
            "another await of this run has this name; choose another one",
        )
    }

    fn check(&mut self, tokens: TokenStream) -> Result<()> {
        let all = words(tokens.clone());
        let (all, mut is_loop) = (Vec::from_iter(all.iter().map(String::as_str)), false);

        for (place, token) in tokens.into_iter().enumerate() {
            let refuse = |why| Err(Error::new(token.span(), why));
            match (&all[..=place], &token) {
                ([.., word, "!", "()"], _) if RACES.contains(word) => {
                    return refuse(
                        "a race drops an await: use `flow.both` or `flow.all`, and `until` for a deadline",
                    );
                }
                ([.., "timeout" | "timeout_at", _], TokenTree::Group(arguments))
                    if AWAITS.iter().any(|kind| {
                        arguments.to_string().replace(' ', "").contains(&format!("{}.{kind}(", self.flow))
                    }) =>
                {
                    return refuse(
                        "this timer is not recorded: for a deadline, use `until`, or `within` of a step",
                    );
                }
                ([.., clock, ":", ":", "now"], _) if CLOCKS.contains(clock) => {
                    return refuse(
                        "this differs each time that the run resumes: read the clock in a `flow.step`",
                    );
                }
                ([.., flow, ".", kind, _], TokenTree::Group(arguments))
                    if *flow == self.flow && AWAITS.contains(kind) =>
                {
                    if let [name, comma, ..] = &words(arguments.stream())[..]
                        && comma == ","
                    {
                        self.claim(name, token.span())?;
                    }
                    if *kind == "call" {
                        self.check(arguments.stream())?;
                    }
                }
                // A closure may be the work of a step, and a function can be called from one.
                ([.., "async" | "move" | "=" | ",", "|"] | ["|"] | [.., "fn"] | [.., "step", _], _) => {
                    return Ok(());
                }
                ([.., "for" | "while" | "loop"], _) => is_loop = true,
                (_, TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace => {
                    self.inner(&group.stream(), std::mem::take(&mut is_loop)).check(group.stream())?;
                }
                (_, TokenTree::Group(group)) => self.check(group.stream())?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The types and functions, and the item of `impl Registered`.
pub(crate) fn expand(entity: &Entity) -> (TokenStream, TokenStream) {
    let (state, mut items, mut listed) = (&entity.state, TokenStream::new(), Vec::new());
    for Workflow { ident, name, version, conditions, arguments, mistake } in &entity.workflows {
        let start = format_ident!("__{}_workflow", ident.unraw());
        let idents = Vec::from_iter(arguments.iter().map(|argument| &argument.ident));
        let parameters = arguments.iter().map(|Argument { ident, kind, .. }| quote!(#ident: #kind));
        let fields = arguments
            .iter()
            .map(|Argument { ident, kind, defaults, .. }| quote!(#(#defaults)* #ident: #kind));
        let checks = arguments
            .iter()
            .map(|Argument { kind, .. }| quote_spanned!(kind.span()=> __ringwork::is_value::<#kind>();));
        let run = quote_spanned! {ident.span()=>
            fn run(
                self,
                flow: &__ringwork::internal::Flow<#state>,
            ) -> impl ::core::future::Future<Output: __ringwork::internal::Ending> {
                <#state>::#ident(flow, #(self.#idents),*)
            }
        };

        listed.push(quote!(#(#conditions)* __ringwork::internal::Workflow::of::<#start>(#name, #version)));
        items.extend(quote! {
            #(#conditions)*
            #[derive(__ringwork::serde::Serialize, __ringwork::serde::Deserialize)]
            #[serde(crate = "__ringwork::serde")]
            struct #start { #(#fields),* }

            #(#conditions)*
            const _: () = {
                #mistake
                #(#checks)*

                impl __ringwork::internal::Start for #start {
                    type Entity = #state;
                    #run
                }

                impl __Client<__ringwork::internal::OwnKey> {
                    pub fn #ident(self, #(#parameters),*) -> __ringwork::internal::RunCall {
                        __ringwork::internal::RunCall::of::<#state>(#name, #start { #(#idents),* })
                    }
                }
            };
        });
    }
    (items, quote!(const WORKFLOWS: &'static [__ringwork::internal::Workflow] = &[#(#listed),*];))
}
