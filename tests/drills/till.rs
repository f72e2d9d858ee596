//! The program that `production.py` deploys: accounts and chat. The drill makes further releases of it by changing
//! [`RELEASE`] in the finished program, which takes no build.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

static RELEASE: [u8; 15] = *b"till-release=01";
/// The nodes of this release crash at their start, although its other commands work.
const BROKEN: &str = "99";

fn release() -> String {
    let text = String::from_utf8_lossy(std::hint::black_box(&RELEASE));
    text.rsplit('=').next().unwrap_or_default().to_owned()
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: u64,
}

#[ringwork::entity("accounts")]
impl Account {
    #[route]
    fn deposit(&mut self, cents: u64) -> u64 {
        self.cents = self.cents.saturating_add(cents);
        self.cents
    }

    #[route]
    fn balance(&self) -> u64 {
        self.cents
    }

    #[route]
    fn release(&self) -> String {
        release()
    }
}

fn main() -> std::process::ExitCode {
    let is_node = std::env::args().nth(1).is_some_and(|command| command == "start");
    assert!(!is_node || release() != BROKEN, "this release is broken");
    ringwork::program::run(Modules::default().entity::<Account>())
}
