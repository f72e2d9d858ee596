//! The snippets of docs/observability.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    is_paid: bool,
}

#[ringwork::entity("orders", history = 100)]
impl Order {
    #[route]
    fn pay(&mut self, cents: u64) {
        self.is_paid = true;
        tracing::info!(cents, "an order is paid");
    }
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default().entity::<Order>().log_layer(tracing_subscriber::fmt::layer());
    ringwork::program::run(modules)
}
