//! Routes and files that an author opens to visitors, or to anybody.

use super::files::Folder;
use super::{Module, Modules};
use actix_web::http::Method;
use actix_web::{FromRequest, Handler, Responder, web};
use ringwork_http::visitors::routes::{Audience, OpenRoute};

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
        self.folder(Folder::new(path, files, false))
    }

    /// As [`Self::public_files`], for a page with routes of its own. A browser that navigates to any other address
    /// below `path` gets the folder's `index.html`.
    pub fn single_page_app(self, path: &str, files: &[(&str, &'static [u8])]) -> Self {
        self.folder(Folder::new(path, files, true))
    }

    fn folder(self, folder: Folder) -> Self {
        let mut module =
            Module::without_vnodes().open(vec![(Method::GET, folder.pattern(), Audience::Unchecked)]);
        module.rest.folders.push(folder);
        self.add(module)
    }
}
