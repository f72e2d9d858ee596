//! The snippets of docs/collections.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    user: String,
    placed_ms: u64,
}

#[ringwork::entity("orders")]
impl Order {
    #[index]
    fn open(&self) -> Option<(String, u64)> {
        Some((self.user.clone(), self.placed_ms))
    }
}

async fn newest_open_orders(orders: Entities<Order>) -> Result<IndexPage<(String, u64)>, EntityError> {
    orders.index().open().equal("ann").rev().take(50).await
}

async fn list_keys(orders: Entities<Order>) -> Result<usize, EntityError> {
    let page = orders.keys().starts_with("2027-").await?;
    Ok(page.entries.len())
}
