//! `#[derive(Ordered)]`: writes the fields one after the other, behind the position of their variant.

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Attribute, Data, DataEnum, DeriveInput, Error, Expr, Fields, Ident, Lit, LitStr, UnOp, Variant};

/// The name under which a type, a field or a variant is known to stored keys.
fn stored_name(ident: &Ident, attributes: &[Attribute]) -> Result<String, Error> {
    let mut name = ident.unraw().to_string();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("ordered")) {
        attribute.parse_nested_meta(|meta| {
            if !meta.path.is_ident("formerly") {
                return Err(meta.error("write `#[ordered(formerly = \"FirstName\")]`"));
            }
            name = meta.value()?.parse::<LitStr>()?.value();
            Ok(())
        })?;
    }
    Ok(name)
}

/// Refuses the attribute on a field without a name, where it would have no effect.
fn refuse_attribute(attributes: &[Attribute]) -> Result<(), Error> {
    match attributes.iter().find(|attribute| attribute.path().is_ident("ordered")) {
        Some(found) => Err(Error::new(found.span(), "this field has no name; put the attribute on its type")),
        None => Ok(()),
    }
}

fn number_of(discriminant: &Expr) -> Result<i128, Error> {
    match discriminant {
        Expr::Lit(syn::ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse(),
        Expr::Unary(negated) if matches!(negated.op, UnOp::Neg(_)) => Ok(-number_of(&negated.expr)?),
        Expr::Group(group) => number_of(&group.expr),
        _ => Err(Error::new(
            discriminant.span(),
            "write a plain number, so that the order of the variants is known",
        )),
    }
}

/// The variants in the order of a derived `Ord`, which is that of their discriminants.
fn sorted_variants(data: &DataEnum) -> Result<Vec<&Variant>, Error> {
    let mut numbered = Vec::new();
    let mut next = 0;
    for variant in &data.variants {
        let number = variant.discriminant.as_ref().map_or(Ok(next), |(_, given)| number_of(given))?;
        numbered.push((number, variant));
        next = number.saturating_add(1);
    }

    numbered.sort_by_key(|(number, _)| *number);
    Ok(numbered.into_iter().map(|(_, variant)| variant).collect())
}

/// The code for the fields of a struct or of one variant.
struct Parts {
    pattern: TokenStream,
    put: TokenStream,
    take: TokenStream,
    shape: TokenStream,
}

fn parts(path: TokenStream, fields: &Fields, derived: &TokenStream) -> Result<Parts, Error> {
    let members = Vec::from_iter(fields.members());
    let values = Vec::from_iter((0..members.len()).map(|number| format_ident!("__field_{number}")));

    // The compiler then points at the author's type if that has no order.
    let kinds = Vec::from_iter(fields.iter().map(|field| {
        let (kind, span) = (&field.ty, field.ty.span());
        quote_spanned!(span=> <#kind as #derived::Ordered>)
    }));

    let shape = if let Fields::Named(_) = fields {
        let named = fields.iter().filter_map(|field| Some(stored_name(field.ident.as_ref()?, &field.attrs)));
        let names = named.collect::<Result<Vec<_>, Error>>()?;
        quote!(#derived::Shape::Struct(&[#((#names, #kinds::SHAPE)),*]))
    } else {
        fields.iter().try_for_each(|field| refuse_attribute(&field.attrs))?;
        quote!(#derived::Shape::Tuple(&[#(#kinds::SHAPE),*]))
    };

    Ok(Parts {
        pattern: quote!(#path { #(#members: #values),* }),
        put: quote!(#(#kinds::put(#values, out);)*),
        take: quote!(::core::option::Option::Some(#path { #(#members: #kinds::take(from)?),* })),
        shape,
    })
}

/// Returns the shape, and the bodies of `put` and `take`.
fn of_enum(data: &DataEnum, derived: &TokenStream) -> Result<[TokenStream; 3], Error> {
    let (mut shapes, mut puts, mut takes) = (Vec::new(), Vec::new(), Vec::new());
    for (position, Variant { ident, attrs, fields, .. }) in sorted_variants(data)?.into_iter().enumerate() {
        let name = stored_name(ident, attrs)?;
        let Parts { pattern, put, take, shape } = parts(quote!(Self::#ident), fields, derived)?;

        shapes.push(quote!((#name, #shape)));
        puts.push(quote!(#pattern => { #derived::Ordered::put(&#position, out); #put }));
        takes.push(quote!(#position => #take,));
    }

    Ok([
        quote!(#derived::Shape::Enum(&[#(#shapes),*])),
        quote!(match self { #(#puts)* }),
        quote!(match <usize as #derived::Ordered>::take(from)? { #(#takes)* _ => ::core::option::Option::None }),
    ])
}

pub(crate) fn expand(input: &DeriveInput, core: &TokenStream) -> Result<TokenStream, Error> {
    let name = stored_name(&input.ident, &input.attrs)?;
    let derived = quote!(#core::internal::layout);

    let [shape, put, take] = match &input.data {
        Data::Struct(data) => {
            let Parts { pattern, put, take, shape } = parts(quote!(Self), &data.fields, &derived)?;
            [shape, quote!(let #pattern = self; #put), take]
        }
        Data::Enum(data) if !data.variants.is_empty() => of_enum(data, &derived)?,
        _ => {
            return Err(Error::new(
                input.ident.span(),
                "only a struct or an enum with variants has an order",
            ));
        }
    };

    let mut generics = input.generics.clone();
    for parameter in generics.type_params_mut() {
        parameter.bounds.push(syn::parse2(quote!(#derived::Ordered))?);
    }
    let (parameters, arguments, conditions) = generics.split_for_impl();
    let ident = input.ident.to_token_stream();

    Ok(quote! {
        #[automatically_derived]
        #[allow(unused_variables)]
        impl #parameters #derived::Ordered for #ident #arguments #conditions {
            const SHAPE: #derived::Shape = #derived::Shape::Derived(#name, &#shape);

            fn put(&self, out: &mut ::std::vec::Vec<u8>) {
                #put
            }

            fn take(from: &mut &[u8]) -> ::core::option::Option<Self> {
                #take
            }
        }
    })
}
