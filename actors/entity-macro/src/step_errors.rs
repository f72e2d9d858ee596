//! Lets `?` in the work of `try_step` take the errors that are not `Send`, such as those of `http_client()`.
//!
//! `StepError` cannot convert both them and a `Box<dyn Error + Send + Sync>`, because the two `From` would overlap.
//! So each `?` chooses its conversion by the type of its error.

use crate::parse::named;
use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Expr, ExprMethodCall, Ident, ImplItem, Item, ItemImpl, Macro, Stmt, Token, parse_quote_spanned};

/// Their arguments are expressions that run in place. Another macro may put a `?` into a closure.
const PLAIN_MACROS: [&str; 8] =
    ["format", "print", "println", "eprint", "eprintln", "write", "writeln", "vec"];

struct Steps<'a>(&'a Ident);

/// The body of one step.
struct Work<'a>(&'a Ident);

pub(crate) fn convert(block: &mut ItemImpl, ringwork: &Ident) {
    for item in &mut block.items {
        if let ImplItem::Fn(function) = item
            && named(&function.attrs, "workflow").next().is_some()
        {
            Steps(ringwork).visit_block_mut(&mut function.block);
        }
    }
}

impl VisitMut for Steps<'_> {
    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        visit_mut::visit_expr_method_call_mut(self, call);

        let is_step = call.method == "try_step" && call.args.len() == 2;
        let Some(Expr::Closure(work)) = call.args.last_mut().filter(|_| is_step) else { return };
        match &mut *work.body {
            body if work.asyncness.is_some() => Work(self.0).visit_expr_mut(body),
            Expr::Async(future) => Work(self.0).visit_block_mut(&mut future.block),
            Expr::Block(body) => {
                if let Some(Stmt::Expr(Expr::Async(future), None)) = body.block.stmts.last_mut() {
                    Work(self.0).visit_block_mut(&mut future.block);
                }
            }
            _ => {}
        }
    }
}

impl VisitMut for Work<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        // A `?` in these does not leave the step.
        if matches!(expression, Expr::Closure(_) | Expr::Async(_) | Expr::TryBlock(_)) {
            return;
        }
        visit_mut::visit_expr_mut(self, expression);

        let Expr::Try(question) = expression else { return };
        let (ringwork, result) = (self.0, &question.expr);
        *question.expr = parse_quote_spanned! {proc_macro2::Span::mixed_site()=>
            ::core::result::Result::map_err(#result, |error| {
                #[allow(unused_imports)]
                use ::#ringwork::generated::internal::{ConvertsAnyError as _, ConvertsByFrom as _};
                ::#ringwork::generated::internal::ErrorType::of(&error).convert(error)
            })
        };
    }

    fn visit_macro_mut(&mut self, call: &mut Macro) {
        let is_known =
            call.path.segments.last().is_some_and(|last| PLAIN_MACROS.iter().any(|it| last.ident == it));
        if is_known
            && let Ok(mut arguments) = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated)
        {
            arguments.iter_mut().for_each(|argument| self.visit_expr_mut(argument));
            call.tokens = arguments.into_token_stream();
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
