//! The snippets of docs/visitors.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Profile {
    name: String,
}

#[ringwork::entity("profiles")]
impl Profile {
    #[route(allow = is_owner)]
    fn rename(&mut self, name: String) {
        self.name = name;
    }

    #[route(allow = visitors)]
    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Profile {
    fn is_owner(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| visitor.id() == context.key())
    }
}

impl Profile {
    fn is_staff(&self, context: &Context) -> bool {
        context.visitor().is_some_and(|visitor| visitor.claim::<bool>("staff") == Some(true))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    user: String,
    placed_ms: u64,
}

#[ringwork::entity("orders")]
impl Order {
    #[index]
    fn history(&self) -> (String, u64) {
        (self.user.clone(), self.placed_ms)
    }
}

type OrderPage = IndexPage<(String, u64)>;

async fn my_orders(orders: Entities<Order>, visitor: Visitor) -> Result<web::Json<OrderPage>, Problem> {
    let page = orders.index().history().equal(visitor.id()).rev().await?;
    Ok(web::Json(page))
}

async fn greeting(visitor: Option<Visitor>) -> String {
    match visitor {
        Some(visitor) => format!("Hello, {}!", visitor.id()),
        None => "Please log in.".to_owned(),
    }
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default()
        .entity::<Profile>()
        .entity::<Order>()
        .visitor_route("GET /my/orders", my_orders)
        .public_route("GET /greeting", greeting);

    ringwork::program::run(modules)
}

#[derive(Default, Serialize, Deserialize)]
struct Team {
    /// Each member, with the id of the last event before they joined.
    members: Map<String, u64>,
}

#[ringwork::entity("teams", events(allow = is_member))]
impl Team {
    fn admit(&mut self, context: &Context, member: String) {
        self.members.insert(member, context.last_event_id());
    }
}

impl Team {
    fn is_member(&self, context: &Context) -> bool {
        let joined_after = context.visitor().and_then(|visitor| self.members.get(visitor.id()));
        joined_after.is_some_and(|id| id <= context.last_event_id())
    }
}

#[test]
fn staff_do_not_own_other_profiles() {
    let bob = Visitor::for_test("bob").with_claim("staff", true);
    let context = Context::for_test("ann", 0).with_visitor(bob);
    let profile = Profile::default();

    assert!(profile.is_staff(&context));
    assert!(!profile.is_owner(&context));
}
