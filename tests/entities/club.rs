//! An entity and routes for visitors, for the simulator, tests/visitors and the benchmarks.

use ringwork::entities::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Club {
    members: Map<String, ()>,
    count: u64,
    /// A new value of the same size changes neither its count nor its bytes.
    cells: Map<u8, u8>,
    /// What `seen` was told.
    visits: Log<(String, bool)>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
pub(crate) enum Shape {
    Dot,
    /// It has a comment with */ in it.
    Tree {
        children: Vec<Shape>,
        #[serde(default, rename = "odd name")]
        flag: bool,
    },
}

type Sample = (u64, i64, f64, Option<Shape>, BTreeMap<String, u8>);

#[ringwork::entity("clubs", events(type = (u64, String), allow = is_member))]
impl Club {
    #[route(allow = visitors)]
    fn join(&mut self, context: &Context) {
        self.members.extend(context.visitor().map(|visitor| (visitor.id().to_owned(), ())));
    }

    #[route]
    async fn remove(&mut self, member: String, #[serde(default)] after_ms: u64) {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        self.members.remove(&member);
    }

    #[route(allow = is_member)]
    fn say(&mut self, context: &mut Context, text: String) -> u64 {
        self.count += 1;
        context.publish((self.count, text));
        self.count
    }

    #[route(allow = is_member)]
    fn count(&self) -> u64 {
        self.count
    }

    #[route(allow = is_member)]
    fn even(&self) -> Result<u64, Shape> {
        if self.count.is_multiple_of(2) { Ok(self.count) } else { Err(Shape::Dot) }
    }

    #[route(allow = is_member)]
    fn large(&self, bytes: usize) -> (u64, String) {
        (self.count, "x".repeat(bytes))
    }

    #[route(allow = anybody)]
    fn who(&self, context: &Context) -> (Option<String>, u64) {
        (context.visitor().map(|visitor| visitor.id().to_owned()), self.count)
    }

    #[route(allow = anybody)]
    async fn echo(&self, sample: Sample) -> Sample {
        sample
    }

    #[route(allow = anybody)]
    async fn ponder(&self, seconds: u32) -> u32 {
        tokio::time::sleep(Duration::from_secs(seconds.into())).await;
        seconds
    }

    #[route(allow = is_staff)]
    fn cell(&self) -> Option<u8> {
        self.cells.get(&0)
    }

    fn set_cell(&mut self, value: u8) {
        self.cells.insert(0, value);
    }

    #[presence]
    fn seen(&mut self, visitor: String, is_here: bool) {
        self.visits.push((visitor, is_here));
    }

    #[route]
    fn visits(&self) -> Vec<(String, bool)> {
        self.visits.iter().map(|(_, visit)| visit).collect()
    }

    fn close(&mut self, context: &mut Context) {
        context.delete();
    }

    #[index]
    #[route]
    fn by_size(&self) -> usize {
        self.members.len()
    }
}

impl Club {
    fn is_member(&self, context: &Context) -> bool {
        assert_ne!(context.key(), "broken", "a secret");
        context.visitor().is_some_and(|visitor| self.members.contains_key(visitor.id()))
    }

    fn is_staff(&self, context: &Context) -> bool {
        context.visitor().and_then(|visitor| visitor.claim("staff")) == Some(true)
    }
}

async fn own_count(
    clubs: Entities<Club>,
    visitor: Visitor,
    key: web::Path<String>,
) -> Result<String, Problem> {
    Ok(clubs.at(&*key).count().by_visitor(&visitor).await?.to_string())
}

#[cfg_attr(test, allow(dead_code))]
pub(crate) fn add(modules: Modules) -> Modules {
    modules
        .public_files("/", &[("index.html", b"<p>"), ("a b/index.html", b"<b>"), ("admin/status", b"hidden")])
        .entity::<Club>()
        .routes(|app| {
            _ = app
                .route("/prices/{item}", web::put().to(async || ""))
                .route("/prices/secret", web::route().to(async || "secret"))
        })
        .visitor_route("GET /my/{key}", own_count)
        .public_route("GET /prices/{item}", async |user: LoggedIn| web::Json(user.name().map(str::to_owned)))
}
