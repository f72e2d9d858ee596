//! Reads the functions with `#[convert]`, and writes how states and elements reach them.

use crate::parse::{self, Entity, named, require};
use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::{Attribute, Error, Ident, ImplItem, ImplItemFn, ItemImpl, Member, Result, Token};

/// Such as `history`, or `archive.lines`.
type FieldPath = Punctuated<Member, Token![.]>;

/// A function with `#[convert(from = 1, elements = history)]`.
pub(crate) struct ElementConversion {
    pub(crate) from: u32,
    field: FieldPath,
    function: Ident,
}

fn text_of(field: &FieldPath) -> String {
    field.to_token_stream().to_string().replace(char::is_whitespace, "")
}

fn options(attribute: &Attribute) -> Result<(u32, Option<FieldPath>)> {
    let mut from = None;
    let mut field = None;
    let parsed = attribute.parse_nested_meta(|option| {
        let is_new = match option.path.require_ident()?.to_string().as_str() {
            "from" => from.replace(parse::version(option.input)?).is_none(),
            "elements" => field.replace(FieldPath::parse_separated_nonempty(option.value()?)?).is_none(),
            _ => false,
        };
        require(is_new, attribute, "")
    });

    let advice = "write `#[convert(from = 1)]`, or `#[convert(from = 1, elements = field)]`";
    let from = from.filter(|_| parsed.is_ok()).ok_or_else(|| Error::new(attribute.span(), advice))?;
    Ok((from, field))
}

/// Adds a function to the entity, once for each of its `#[convert]`.
pub(crate) fn add(function: &ImplItemFn, entity: &mut Entity) -> Result<()> {
    let signature = &function.sig;
    for attribute in named(&function.attrs, "convert") {
        let (from, field) = options(attribute)?;

        let has_form =
            signature.receiver().is_none() && signature.inputs.len() == 1 && signature.asyncness.is_none();
        let form = match field {
            None => "a conversion is `fn name(old: OldState) -> Self`",
            Some(_) => "a conversion of elements is `fn name(old: OldElement) -> Element`",
        };
        require(has_form, &signature.ident, form)?;

        let advice = format!(
            "raise the version of the entity: `#[entity(\"{}\", version = {})]`",
            entity.present_name,
            from.saturating_add(1)
        );
        require(from < entity.version, attribute, &advice)?;

        let function = signature.ident.clone();
        let is_first = match field {
            None => entity.conversions.insert(from, function).is_none(),
            Some(field) => {
                let all = &mut entity.element_conversions;
                let is_first = all.iter().all(|it| it.from != from || text_of(&it.field) != text_of(&field));
                all.push(ElementConversion { from, field, function });
                all.sort_by_key(|conversion| conversion.from);
                is_first
            }
        };
        require(is_first, attribute, "another function converts this version")?;
    }
    Ok(())
}

/// The items of `impl Entity`.
pub(crate) fn items(entity: &Entity) -> TokenStream {
    let state = &entity.state;
    let of_states = entity.conversions.iter().map(|(from, function)| {
        let encoded = quote!(encoded);
        let converted =
            quote_spanned!(function.span()=> __ringwork::internal::decode(#encoded).map(<#state>::#function));
        quote!(if version <= #from { return ::core::option::Option::Some(#converted); })
    });

    let mut listed = Vec::new();
    let mut assigned = Vec::new();
    for ElementConversion { from, field, function } in &entity.element_conversions {
        let name = text_of(field);
        let conversion = quote!(__ringwork::internal::ElementConversion);
        let function = quote_spanned!(function.span()=> <#state>::#function);
        listed.push(quote!(#conversion::new(#name, #from, |encoded| #conversion::apply(encoded, #function))));
        assigned
            .push(quote!(__ringwork::internal::Collection::assign(&state.#field, #name, #from, #function);));
    }

    quote! {
        const ELEMENT_CONVERSIONS: &'static [__ringwork::internal::ElementConversion] = &[#(#listed),*];

        fn assign_conversions(state: &Self) {
            #(#assigned)*
        }

        fn convert(
            version: u32,
            encoded: &[u8],
        ) -> ::core::option::Option<::core::result::Result<#state, __ringwork::internal::WireError>> {
            #(#of_states)*
            ::core::option::Option::None
        }
    }
}

/// The conversion of a state has higher limits than a call. So it announces itself, also if a unit test calls it.
pub(crate) fn mark_functions(block: &mut ItemImpl, ringwork: &Ident) {
    for item in &mut block.items {
        let ImplItem::Fn(function) = item else { continue };
        let converts_state = named(&function.attrs, "convert").any(|it| matches!(options(it), Ok((_, None))));
        if converts_state && function.sig.constness.is_none() {
            let mark =
                syn::parse_quote!(let _converting = ::#ringwork::generated::internal::Converting::begin(););
            function.block.stmts.insert(0, mark);
        }
    }
}
