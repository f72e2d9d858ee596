//! Finds the public file for a path. actix-files cannot do this, because it serves only what is on a disk.
//!
//! Reading order: `names`, `file` (the answer for one), `other_releases` (files during a rolling deploy).

mod file;
mod names;
mod other_releases;

use super::Routes;
use actix_web::http::header::{ACCEPT, CACHE_CONTROL, HeaderValue, LOCATION, VARY};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use file::{File, Files};
use other_releases::OtherReleases;
use ringwork_http::front::{AppState, not_found};
use ringwork_http::percent;
use ringwork_http::visitors::routes::DeepLinks;
use std::sync::Arc;

const INDEX_FILE: &str = "index.html";

pub(super) struct Folder {
    /// Without a slash at its end.
    path: String,
    files: Files,
    is_single_page_app: bool,
}

impl Folder {
    pub(super) fn new(path: &str, files: &[(&str, &'static [u8])], is_single_page_app: bool) -> Self {
        let path = path.trim_end_matches('/').to_owned();
        let files = files.iter().map(|(name, content)| {
            let name = format!("{path}/{name}");
            let file = File::new(&name, Bytes::from_static(content));
            (name, file)
        });
        Self { files: files.collect(), path, is_single_page_app }
    }

    pub(super) fn pattern(&self) -> String {
        if self.path.is_empty() { "/{file:.*}".to_owned() } else { format!("{}{{file:(?:/.*)?}}", self.path) }
    }
}

/// All folders of a node.
struct Site {
    files: Arc<Files>,
    /// The paths of single-page applications, each with a slash at its end.
    applications: Vec<String>,
    other_releases: Arc<OtherReleases>,
}

impl Site {
    /// Only a navigation gets the page. A script or a `fetch` of a missing address has to fail.
    fn page_of_deep_link(&self, path: &str, request: &HttpRequest) -> Option<&Arc<File>> {
        let accepted = request.headers().get(ACCEPT)?.to_str().ok()?;
        let is_navigation = accepted.to_ascii_lowercase().contains("text/html") && !names::is_code(path);

        let fitting = self.applications.iter().filter(|application| path.starts_with(*application));
        let application = fitting.max_by_key(|application| application.len()).filter(|_| is_navigation)?;
        self.files.get(&format!("{application}{INDEX_FILE}"))
    }

    async fn only_deep_link(self: Arc<Self>, request: HttpRequest) -> Option<HttpResponse> {
        let page = self.page_of_deep_link(&path_of(&request), &request)?;
        Some(answer_deep_link(page, &request).await)
    }

    async fn answer(self: Arc<Self>, request: HttpRequest) -> HttpResponse {
        let mut path = path_of(&request);
        if path.ends_with('/') {
            path += INDEX_FILE;
        }

        if let Some(file) = self.files.get(&path) {
            return file.answer(&request, self.files.get(&format!("{path}.br"))).await;
        }
        if self.files.contains_key(&format!("{path}/{INDEX_FILE}")) {
            return redirect_to_folder(&request);
        }

        // Most deep links have no extension, and need no question to other members.
        let page = self.page_of_deep_link(&path, &request);
        let may_be_file = page.is_none() || mime_guess::from_path(request.path()).first_raw().is_some();
        let copy = if may_be_file { self.other_releases.find(&path).await } else { Ok(None) };

        match (copy, page) {
            (Ok(Some(file)), _) => file.answer(&request, None).await,
            (_, Some(page)) => answer_deep_link(page, &request).await,
            (Ok(None), None) => {
                // The next release may have it, so no CDN may remember this.
                let mut answer = not_found(request).await;
                answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
                answer
            }
            (Err(problem), None) => problem.response(),
        }
    }
}

fn path_of(request: &HttpRequest) -> String {
    String::from_utf8_lossy(&percent::decode(request.path(), false)).into_owned()
}

async fn answer_deep_link(page: &File, request: &HttpRequest) -> HttpResponse {
    let mut answer = page.answer(request, None).await;
    answer.headers_mut().append(VARY, HeaderValue::from_static("accept"));
    answer
}

/// The address is relative, so it also works below a path of a proxy.
fn redirect_to_folder(request: &HttpRequest) -> HttpResponse {
    let last = request.path().rsplit('/').next().unwrap_or_default();
    let query = request.query_string();
    let location = format!("./{last}/{}{query}", if query.is_empty() { "" } else { "?" });
    HttpResponse::TemporaryRedirect().insert_header((LOCATION, location)).finish()
}

/// Their patterns match much, so these routes have to be the last ones.
pub(super) fn routes_of(folders: Vec<Folder>, state: &AppState) -> Option<Routes> {
    if folders.is_empty() {
        return None;
    }

    let patterns = Vec::from_iter(folders.iter().map(Folder::pattern));
    let applications = folders
        .iter()
        .filter(|folder| folder.is_single_page_app)
        .map(|folder| format!("{}/", folder.path))
        .collect();
    let files = Arc::new(Files::from_iter(folders.into_iter().flat_map(|folder| folder.files)));
    let site = Arc::new(Site {
        other_releases: OtherReleases::start(files.clone(), &state.core),
        files,
        applications,
    });

    Some(Arc::new(move |app| {
        for pattern in &patterns {
            let site = site.clone();
            app.route(pattern, web::get().to(move |request| site.clone().answer(request)));
        }

        let site = site.clone();
        app.app_data::<DeepLinks>(Box::new(move |request| Box::pin(site.clone().only_deep_link(request))));
    }))
}
