//! It must not compile. mistakes.py checks that each `error` comment matches an error in its line.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Good;
struct Plain;

#[ringwork::entity("a")] // error: on the `impl` block
struct Misplaced;

#[ringwork::entity] // error: give the entity a name
impl Good {}

#[ringwork::entity("My-Name")] // error: lower-case letters
impl Good {}

#[ringwork::entity("admin")] // error: choose another one
impl Good {}

#[ringwork::entity("a", routes)] // error: only `events`
impl Good {}

#[ringwork::entity("a")]
impl Good {
    fn consumes(self) {} // error: write `&mut self`
    fn borrows(&self, _text: &str) {} // error: use an owned type
    fn generic<T>(&self, _value: T) {} // error: name the types
    fn pattern(&self, (_a, _b): (u8, u8)) {} // error: write `name: Type`
    fn reads(&self, _context: &mut Context) {} // error: write `&Context`
    fn late(&mut self, _a: u8, _context: &mut Context) {} // error: right after `self`
    fn to(&self) {} // error: choose another one
    #[route(post)] // error: write `#[route]`
    fn routed(&self) {}
    #[route]
    fn lonely() {} // error: add `&self`
    #[convert(from = 1)] // error: raise the version
    fn unraised(_old: Other) {}
    #[convert] // error: write `#[convert(from = 1)]`
    fn from_what(_old: Other) {}
    #[index]
    fn without_terms(&self) {} // error: an index is
    #[index(unique)] // error: write `#[index]`
    fn unique(&self) {}
    #[route(allow = "kept")] // error: `allow = guard`
    fn quoted(&self) {}
    #[route(allow = is_missing)] // error: named `is_missing`
    fn unguarded(&self) {}
    #[presence]
    fn seen(&mut self, _visitor: String) {} // error: is_here: bool
    fn kept(&self) {}
    #[formerly("kept")]
    fn twin(&self) {} // error: has or had this name
}

#[ringwork::entity("a")]
impl Plain {} // error: add `#[derive(Default, Serialize, Deserialize)]`

#[derive(Default, Serialize, Deserialize)]
struct Other;

#[ringwork::entity("a")]
impl Other {
    fn takes(&self, _plain: Plain) {} // error: add `#[derive(Serialize, Deserialize)]`
    #[rustfmt::skip]
    fn gives(&self) -> Result<(), Plain> { Ok(()) } // error: add `#[derive(Serialize, Deserialize)]`
}

#[derive(Default, Serialize, Deserialize)]
struct Process;

#[ringwork::entity("a")]
#[rustfmt::skip]
impl Process {
    #[workflow]
    async fn with_state(&mut self) {} // error: flow: &Flow<Self>
    #[workflow]
    async fn with_result(_flow: &Flow<Self>) -> u8 { 1 } // error: a workflow returns nothing
    #[workflow]
    async fn repeats(flow: &Flow<Self>) { for _ in 0..3 { flow.read("a", |_| ()).await } } // error: ("a", number)
    #[workflow]
    async fn twice(flow: &Flow<Self>) { flow.read("a", |_| ()).await; flow.read("a", |_| ()).await } // error: this name
    #[workflow]
    async fn races(flow: &Flow<Self>) { tokio::select!(() = flow.read("a", |_| ()) => ()) } // error: a race drops
    #[workflow]
    async fn late(f: &Flow<Self>) { tokio::time::timeout(Default::default(), f.read("a", |_| ())); } // error: timer
    #[workflow]
    async fn timed(_flow: &Flow<Self>) { let _ = std::time::SystemTime::now(); } // error: read the clock in
}

#[derive(Serialize, Deserialize)]
enum Status {
    Open,
}

#[derive(Default, Serialize, Deserialize)]
struct Desk {
    counts: Map<Status, u32>, // error: add `#[derive(Ordered)]`
}

#[ringwork::entity("a")]
#[rustfmt::skip]
impl Desk {
    #[index]
    fn by_status(&self) -> Status { Status::Open } // error: add `#[derive(Ordered)]`
}

#[derive(Ordered)]
struct Pair(u8, Status); // error: add `#[derive(Ordered)]`

#[derive(Ordered)]
enum Computed {
    First = 1 + 1, // error: write a plain number
}

fn main() {
    Modules::default().entity::<Misplaced>(); // error: put `#[ringwork::entity("name")]`
}
