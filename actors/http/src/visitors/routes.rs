//! The routes that guests may ask for. All others are closed to them.

use actix_web::dev::ResourceDef;
use actix_web::http::Method;
use actix_web::{HttpRequest, HttpResponse};
use futures_util::future::LocalBoxFuture;
use std::collections::BTreeMap;

/// To whom a route is open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Audience {
    /// Those with a token. The handler decides the rest.
    Visitors,
    /// Also those without a login.
    Anybody,
    /// The same, for what is equal for all and costs little, such as a file. No login is read, and no quota counts.
    Unchecked,
}

/// A method, a pattern exactly as the router has it, and who may use them.
pub type OpenRoute = (Method, String, Audience);

/// Application data that answers a navigation with the page of a single-page application, if one has that path.
pub type DeepLinks = Box<dyn Fn(HttpRequest) -> LocalBoxFuture<'static, Option<HttpResponse>>>;

/// Those of a node.
pub struct OpenRoutes {
    by_pattern: BTreeMap<String, Vec<(Method, Audience)>>,
    of_author: Vec<(Method, ResourceDef, Audience)>,
}

impl OpenRoutes {
    /// The router must have those `of_author` in this order, and nothing between them. The error names a route that
    /// cannot be opened.
    pub fn of(built_in: Vec<OpenRoute>, of_author: Vec<OpenRoute>) -> Result<Self, String> {
        let mut by_pattern = BTreeMap::<_, Vec<_>>::new();
        for (method, pattern, audience) in built_in.into_iter().chain(of_author.clone()) {
            let first = pattern.strip_prefix('/').and_then(|rest| rest.split('/').next());
            if first.is_none_or(|first| ["admin", "metrics"].contains(&first)) {
                return Err(format!(
                    "{pattern} cannot be open: begin with a slash, and not with /admin or /metrics"
                ));
            }
            by_pattern.entry(pattern).or_default().push((method, audience));
        }

        let compiled = of_author
            .into_iter()
            .map(|(method, pattern, audience)| (method, ResourceDef::new(pattern), audience));
        Ok(Self { by_pattern, of_author: compiled.collect() })
    }

    /// Whether the program has none.
    pub fn is_empty(&self) -> bool {
        self.by_pattern.is_empty()
    }

    pub(super) fn need_tokens(&self) -> bool {
        self.by_pattern.values().flatten().any(|(_, audience)| *audience == Audience::Visitors)
    }

    /// Whether the request goes to a `public_route` or a `visitor_route`.
    pub(crate) fn is_of_author(&self, request: &HttpRequest) -> bool {
        self.has_path_of_author(request) && self.audience(request).is_some()
    }

    /// The same for the path alone. The route may have another method.
    pub(crate) fn has_path_of_author(&self, request: &HttpRequest) -> bool {
        let path = request.match_info().as_str();
        let is_routed_to_author = || {
            let pattern = request.resource_map().match_pattern(path);
            self.of_author.iter().any(|(_, route, _)| route.pattern() == pattern.as_deref())
        };
        // The first test only saves most requests the search for their route.
        self.may_be_of_author(path) && is_routed_to_author()
    }

    pub(crate) fn may_be_of_author(&self, path: &str) -> bool {
        self.of_author.iter().any(|(_, route, _)| route.is_match(path))
    }

    /// The router names the pattern, so an open one cannot open another route that matches the same path.
    pub(crate) fn audience(&self, request: &HttpRequest) -> Option<Audience> {
        let path = request.match_info().as_str();
        let pattern = request.resource_map().match_pattern(path)?;
        let asked = if request.method() == Method::HEAD { &Method::GET } else { request.method() };

        // That is the first pattern that fits, but the router passes an author's route if it has another method.
        if self.of_author.iter().any(|(_, route, _)| route.pattern() == Some(&pattern)) {
            let found =
                self.of_author.iter().find(|(method, route, _)| method == asked && route.is_match(path));
            return found.map(|(.., audience)| *audience);
        }
        self.by_pattern
            .get(&pattern)?
            .iter()
            .filter(|(method, _)| method == asked)
            .map(|(_, audience)| *audience)
            .min()
    }
}
