//! The snippets of docs/quarantine.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    payments: Vec<u64>,
}

#[ringwork::entity("accounts")]
impl Account {
    #[route]
    fn page(&self, size: usize) -> Vec<u64> {
        // The bug: the caller decides how much memory is allocated.
        let mut page = Vec::with_capacity(size);
        page.extend(self.payments.iter().take(size));
        page
    }
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().entity::<Account>())
}
