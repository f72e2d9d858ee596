//! Routes and files that an author opens to visitors, or to anybody.

use super::{Module, Modules, Routes};
use actix_web::http::Method;
use actix_web::http::header::{
    CACHE_CONTROL, ETAG, IF_NONE_MATCH, LOCATION, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use actix_web::{FromRequest, Handler, HttpRequest, HttpResponse, Responder, web};
use ringwork_http::front::not_found;
use ringwork_http::percent;
use ringwork_http::visitors::routes::{Audience, OpenRoute};
use std::collections::BTreeMap;
use std::sync::Arc;

const INDEX_FILE: &str = "index.html";

impl Module {
    /// Lets guests reach some of the module's routes. Their handlers must look for a guest.
    #[doc(hidden)]
    pub fn open(mut self, routes: Vec<OpenRoute>) -> Self {
        self.rest.open_routes.extend(routes);
        self
    }
}

impl Modules {
    /// Adds a route such as `"GET /my/orders"` that every visitor may use. Its handler can take a `Visitor`.
    pub fn visitor_route<A: FromRequest + 'static>(
        self,
        route: &'static str,
        handler: impl Handler<A, Output: Responder + 'static> + Send + Sync,
    ) -> Self {
        self.open_route(route, Audience::Visitors, Box::new(move |route| route.to(handler.clone())))
    }

    /// Adds a route such as `"GET /prices/{item}"` that needs no login, also in a secured cluster.
    pub fn public_route<A: FromRequest + 'static>(
        self,
        route: &'static str,
        handler: impl Handler<A, Output: Responder + 'static> + Send + Sync,
    ) -> Self {
        self.open_route(route, Audience::Anybody, Box::new(move |route| route.to(handler.clone())))
    }

    fn open_route(
        mut self,
        route: &'static str,
        audience: Audience,
        with_handler: Box<dyn Fn(actix_web::Route) -> actix_web::Route + Send + Sync>,
    ) -> Self {
        self.open.push(Box::new(move |_| {
            let (name, pattern) = route.split_once(' ').unwrap_or_default();
            let methods = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
            let wrong = || format!("{route:?} is no route: write a method and a path, as in \"GET /prices\"");
            let method = methods.into_iter().find(|method| method == name).ok_or_else(wrong)?;

            let mut module = Module::without_vnodes();
            module.rest.opened_by_author = Some((method.clone(), pattern.to_owned(), audience));
            Ok(module.routes(move |app| _ = app.route(pattern, with_handler(web::method(method.clone())))))
        }));
        self
    }

    /// Serves files below a path such as `"/"`, without a login. Each has a name such as `img/logo.png`, and its
    /// content. A path that ends with a slash gets its `index.html`. All other routes take precedence.
    pub fn public_files(self, path: &str, files: &[(&str, &'static [u8])]) -> Self {
        let path = path.trim_end_matches('/');
        let files = files.iter().map(|(name, content)| (format!("{path}/{name}"), File::of(name, content)));
        let pattern =
            if path.is_empty() { "/{file:.*}".to_owned() } else { format!("{path}{{file:(?:/.*)?}}") };

        let mut module =
            Module::without_vnodes().open(vec![(Method::GET, pattern.clone(), Audience::Unchecked)]);
        module.rest.folders.push(Folder { pattern, files: files.collect() });
        self.add(module)
    }
}

pub(super) struct Folder {
    pattern: String,
    files: Files,
}

/// By their paths.
type Files = BTreeMap<String, File>;

struct File {
    content: &'static [u8],
    media_type: String,
    etag: String,
}

impl File {
    fn of(name: &str, content: &'static [u8]) -> Self {
        let guessed = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
        let is_utf8 = guessed.starts_with("text/") && std::str::from_utf8(content).is_ok();
        let media_type = format!("{guessed}{}", if is_utf8 { "; charset=utf-8" } else { "" });
        Self { content, media_type, etag: format!("\"{:x}\"", xxhash_rust::xxh3::xxh3_128(content)) }
    }

    fn answer(&self, request: &HttpRequest) -> HttpResponse {
        let mut known = request.headers().get_all(IF_NONE_MATCH).filter_map(|tags| tags.to_str().ok());
        let is_known = known.any(|tags| tags.contains(&self.etag));

        let mut answer = if is_known { HttpResponse::NotModified() } else { HttpResponse::Ok() };
        answer.insert_header((ETAG, &*self.etag)).insert_header((CACHE_CONTROL, "no-cache"));
        answer
            .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
            .insert_header((X_FRAME_OPTIONS, "SAMEORIGIN"));
        if is_known { answer.finish() } else { answer.content_type(&*self.media_type).body(self.content) }
    }
}

async fn answer(files: Arc<Files>, request: HttpRequest) -> HttpResponse {
    let path = String::from_utf8_lossy(&percent::decode(request.path(), false)).into_owned();
    let name = if path.ends_with('/') { INDEX_FILE } else { "" };
    if let Some(file) = files.get(&format!("{path}{name}")) {
        return file.answer(&request);
    }
    if !files.contains_key(&format!("{path}/{INDEX_FILE}")) {
        return not_found(request).await;
    }

    // The address is relative, so it also works below a path of a proxy.
    let (last, query) = (request.path().rsplit('/').next().unwrap_or_default(), request.query_string());
    let location = format!("./{last}/{}{query}", if query.is_empty() { "" } else { "?" });
    HttpResponse::TemporaryRedirect().insert_header((LOCATION, location)).finish()
}

/// Their patterns match much, so these routes have to be the last ones.
pub(super) fn routes_of(folders: Vec<Folder>) -> impl Iterator<Item = Routes> {
    let (patterns, files): (Vec<_>, Vec<_>) = folders.into_iter().map(|it| (it.pattern, it.files)).unzip();
    let files = Arc::new(Files::from_iter(files.into_iter().flatten()));

    patterns.into_iter().map(move |pattern| -> Routes {
        let files = files.clone();
        let handler = move |request| answer(files.clone(), request);
        Arc::new(move |app| _ = app.route(&pattern, web::get().to(handler.clone())))
    })
}
