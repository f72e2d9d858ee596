//! `#[ringwork::entity]`. `parse` reads the author's `impl` and names its mistakes; `expand` writes the code.

mod convert;
mod expand;
mod folder;
mod index;
mod parse;
mod source;
mod step_errors;
mod visitors;
mod workflow;

use proc_macro::TokenStream;
use quote::quote;

/// Makes a struct an entity: each key has one value of it, and the methods of this `impl` are its calls.
///
/// - `#[entity("accounts")]` gives the name. `#[entity("rooms", events)]` also adds a route for its events.
/// - A method with `&mut self` writes, and one with `&self` reads. An `Err` or a panic undoes the call.
/// - `&mut Context` or `&Context` may follow `self`. All other arguments and the reply are sent between nodes.
/// - `#[route]` adds an HTTP route for a method. `#[route(permission = "pay")]` gives it a permission of its own.
/// - `#[route(allow = is_member)]` opens it to the visitors for whom `fn is_member(&self, &Context) -> bool` holds.
///   `allow = visitors` means all of them, and `allow = anybody` needs no login.
/// - `events(type = Happened, allow = is_member)` opens the events, and names their type for the generated client.
/// - `#[presence]` on `fn name(&mut self, visitor: String, is_here: bool)` tells a key who subscribes to it.
/// - `#[workflow]` on `async fn name(flow: &Flow<Self>, …)` makes a process that survives crashes and deploys.
/// - `#[index]` on `fn name(&self) -> Term` lets queries find a key by that term. It can have a `#[route]`, too.
///   `#[index(version = 2)]` builds it again after its code has changed.
/// - `#[entity("accounts", history = 100)]` keeps when and by whom the last 100 writes of each key were made.
/// - `#[serde(default)]` lets callers leave an argument out.
/// - `#[entity("accounts", version = 2)]` drops the stored fields that the struct no longer has.
///   `#[convert(from = 1)]` on a function `fn(OldState) -> Self` converts the states of that version and earlier ones.
///   `#[convert(from = 1, elements = history)]` on `fn(OldLine) -> Line` does so for the elements of a collection.
/// - `#[entity("wallets", formerly = "accounts")]` renames the entity, and `#[formerly("withdraw")]` a method.
#[proc_macro_attribute]
pub fn entity(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let Ok(mut block) = syn::parse::<syn::ItemImpl>(item.clone()) else {
        let item = proc_macro2::TokenStream::from(item);
        return quote!(#item ::core::compile_error!("put `#[entity]` on the `impl` block with the methods");)
            .into();
    };

    let generated = parse::entity(arguments.into(), &block).map(|entity| expand::entity(&entity, &block));
    let generated = generated.unwrap_or_else(syn::Error::into_compile_error);
    convert::mark_functions(&mut block, &expand::our_crate());
    step_errors::convert(&mut block, &expand::our_crate());
    parse::remove_our_attributes(&mut block);
    quote!(#block #generated).into()
}

/// The files below a folder, for `Modules::public_files`. They become part of the program. The path begins at the
/// folder of the source file. Hidden files and `node_modules` are left out.
#[proc_macro]
pub fn include_folder(path: TokenStream) -> TokenStream {
    syn::parse(path).and_then(folder::expand).unwrap_or_else(syn::Error::into_compile_error).into()
}
