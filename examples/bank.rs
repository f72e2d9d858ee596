//! Accounts that cannot be overdrawn. `POST /accounts/ann/deposit` with `{"cents": 500}`, `GET /accounts/ann/balance`.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: u64,
}

#[ringwork::entity("accounts")]
impl Account {
    #[route]
    fn deposit(&mut self, cents: u64) -> Result<u64, String> {
        self.cents = self.cents.checked_add(cents).ok_or("too much money")?;
        Ok(self.cents)
    }

    #[route]
    fn withdraw(&mut self, cents: u64) -> Result<u64, String> {
        self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
        Ok(self.cents)
    }

    #[route]
    fn transfer(&mut self, context: &mut Context, to: String, cents: u64) -> Result<u64, String> {
        let left = self.withdraw(cents)?;
        context.send(Account::to(to).deposit(cents));
        Ok(left)
    }

    #[route]
    fn balance(&self) -> u64 {
        self.cents
    }
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().entity::<Account>())
}

#[cfg(test)]
#[path = "../tests/examples/bank_tests.rs"]
mod tests;
