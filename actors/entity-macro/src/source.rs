//! Digests of the source of indexes and workflows. With them, `entities check` sees a change that lacks a new version.

use crate::parse::{self, named};
use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use std::collections::BTreeSet;
use syn::ext::IdentExt;
use syn::{ImplItem, ItemImpl};

/// FNV-1a. Programs that different compilers have built must agree.
fn hash(text: &str) -> u64 {
    text.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Adds the tokens without their spacing, and without the commas that a formatter adds at the end of a list.
fn add_words(tokens: TokenStream, words: &mut Vec<String>) {
    for token in tokens {
        let TokenTree::Group(group) = token else {
            words.push(token.to_string());
            continue;
        };

        words.push("(".to_owned());
        add_words(group.stream(), words);
        words.pop_if(|last| last == ",");
        words.push(")".to_owned());
    }
}

/// Of some code, and of the functions and constants in the same `impl` that it uses.
fn digest(code: TokenStream, block: &ItemImpl) -> u64 {
    let mut words = Vec::new();
    add_words(code, &mut words);

    let mut followed = BTreeSet::new();
    let mut place = 0;
    while place < words.len() {
        let is_own = match &words[..place] {
            [.., owner, dot] if dot == "." => {
                owner == "self" && words.get(place + 1).is_some_and(|it| it == "(")
            }
            [.., owner, _, colon] => owner == "Self" && colon == ":",
            _ => false,
        };
        let name = words[place].clone();
        place += 1;

        for item in block.items.iter().filter(|_| is_own && !followed.contains(&name)) {
            match item {
                ImplItem::Fn(it) if it.sig.ident == name => add_words(it.block.to_token_stream(), &mut words),
                ImplItem::Const(it) if it.ident == name => add_words(it.expr.to_token_stream(), &mut words),
                _ => {}
            }
        }
        followed.extend(is_own.then_some(name));
    }
    hash(&words.join(" "))
}

/// The item of `impl Registered`.
pub(crate) fn digests(block: &ItemImpl, entity: &parse::Entity) -> TokenStream {
    let listed = block.items.iter().filter_map(|item| {
        let ImplItem::Fn(function) = item else { return None };
        let name = match ["index", "workflow"].map(|kind| named(&function.attrs, kind).next()) {
            [_, Some(_)] => parse::stored_name(function, entity).ok()?,
            [Some(_), _] => function.sig.ident.unraw().to_string(),
            _ => return None,
        };

        let conditions = named(&function.attrs, "cfg");
        let digest = digest(function.block.to_token_stream(), block);
        Some(quote!(#(#conditions)* (#name, #digest)))
    });
    quote!(const SOURCES: &'static [(&'static str, u64)] = &[#(#listed),*];)
}
