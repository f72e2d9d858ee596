//! The credit of customers, which `src/bin/transfers.rs` moves from another process.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Wallet {
    cents: u64,
    /// The references of the transfers that have arrived.
    received: Log<u64>,
}

#[ringwork::entity("wallets", events)]
impl Wallet {
    #[route]
    fn deposit(&mut self, cents: u64) {
        self.cents += cents;
    }

    #[route]
    fn transfer(
        &mut self,
        context: &mut Context,
        to: String,
        cents: u64,
        reference: u64,
    ) -> Result<u64, String> {
        self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
        context.send(Wallet::to(to).receive(cents, reference));
        Ok(self.cents)
    }

    fn receive(&mut self, context: &mut Context, cents: u64, reference: u64) {
        self.cents += cents;
        self.received.push(reference);
        context.publish(reference);
    }

    #[route]
    fn statement(&self) -> (u64, Vec<u64>) {
        (self.cents, self.received.values().collect())
    }
}
