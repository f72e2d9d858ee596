//! A node with the probe, the entities of `sized`, and accounts like those of examples/bank.rs whose withdrawals await.
//!
//! `LEDGER_BUG` plants a bug. `LEDGER_VERSION` chooses another version of the accounts, or adds the modules of
//! `faulty`, `echo`, `club`, `board`, `trip`, `parcel`, `tickets`, `billing` or `retyped`, or is `earlier-shop` or
//! `present-shop`.
//! `LEDGER_RELEASE` is the version that the program states.

mod billing;
mod board;
mod club;
mod echo;
mod faulty;
mod parcel;
mod probe;
mod retyped;
mod sized;
mod tickets;
mod trip;

mod earlier_shop {
    include!(concat!(env!("OUT_DIR"), "/earlier_shop.rs"));
}

mod present_shop {
    include!(concat!(env!("OUT_DIR"), "/present_shop.rs"));
}

use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: u64,
}

#[ringwork::entity("accounts")]
impl Account {
    #[route]
    fn deposit(&mut self, cents: u64) -> u64 {
        self.cents += cents;
        self.cents
    }

    #[route]
    async fn withdraw(&mut self, cents: u64) -> Result<u64, String> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
        Ok(self.cents)
    }

    #[route]
    fn transfer(&mut self, context: &mut Context, to: String, cents: u64) -> Result<u64, String> {
        self.cents = self.cents.checked_sub(cents).ok_or("too little money")?;
        context.send(Self::to(to).deposit(cents));
        Ok(self.cents)
    }

    #[route]
    fn balance(&self) -> u64 {
        self.cents
    }
}

/// It has gained a field and an argument.
#[derive(Default, Serialize, Deserialize)]
struct Newer {
    cents: u64,
    note: Option<String>,
}

#[ringwork::entity("accounts")]
impl Newer {
    #[route]
    fn deposit(&mut self, cents: u64, note: Option<String>) -> u64 {
        self.cents += cents;
        self.note = note.or(self.note.take());
        self.cents
    }
}

/// It cannot read what the others have stored.
#[derive(Default, Serialize, Deserialize)]
struct Renamed {
    balance: u64,
}

#[ringwork::entity("accounts")]
impl Renamed {
    #[route]
    fn deposit(&mut self, cents: u64) {
        self.balance += cents;
    }
}

/// It has other names, counts in another unit, and has dropped the note.
#[derive(Default, Serialize, Deserialize)]
struct Wallet {
    millicents: u64,
    /// Another field than that of `Newer`.
    note: Option<u64>,
}

#[ringwork::entity("wallets", formerly = "accounts", version = 2)]
impl Wallet {
    #[convert(from = 1)]
    fn from_account(old: Account) -> Self {
        Self { millicents: old.cents * 1000, note: None }
    }

    #[route]
    #[formerly("deposit")]
    fn add(&mut self, cents: u64) -> u64 {
        self.millicents += cents * 1000;
        self.millicents / 1000
    }
}

/// It has the new name, but not the former one.
#[derive(Default, Serialize, Deserialize)]
struct Unrelated {
    cents: u64,
}

#[ringwork::entity("wallets")]
impl Unrelated {
    #[route]
    fn deposit(&mut self, cents: u64) {
        self.cents += cents;
    }
}

/// It has only dropped the note.
#[derive(Default, Serialize, Deserialize)]
struct Smaller {
    cents: u64,
}

#[ringwork::entity("accounts", version = 2)]
impl Smaller {
    #[route]
    fn deposit(&mut self, cents: u64) {
        self.cents += cents;
    }
}

fn main() -> std::process::ExitCode {
    let bug = std::env::var("LEDGER_BUG").ok().map(|name| match name.as_str() {
        "UnlockEarly" => Mutant::UnlockEarly,
        "ReadWithoutMajority" => Mutant::ReadWithoutMajority,
        "KeepIndexesInRestore" => Mutant::KeepIndexesInRestore,
        _ => panic!("LEDGER_BUG is UnlockEarly, ReadWithoutMajority or KeepIndexesInRestore"),
    });
    let modules = Modules::default().entity::<probe::Probe>().shared(move || plant(bug));
    let modules = modules
        .effect(async |probe::Ring(token), _| if token == 13 { Err("unlucky".to_owned()) } else { Ok(()) });
    let modules = match std::env::var("LEDGER_RELEASE") {
        Ok(release) => modules.program("ledger", &release),
        Err(_) => modules,
    };

    ringwork::program::run(match std::env::var("LEDGER_VERSION").as_deref() {
        Ok("newer") => modules.entity::<Newer>(),
        Ok("renamed") => modules.entity::<Renamed>(),
        Ok("wallets") => modules.entity::<Wallet>(),
        Ok("unrelated") => modules.entity::<Unrelated>(),
        Ok("smaller") => modules.entity::<Smaller>(),
        Ok("faulty") => faulty::add(modules.entity::<Account>()),
        Ok("echo") => modules.entity::<echo::Echo>(),
        Ok(version @ ("first-board" | "second-board")) => board::add(modules, version),
        Ok("club") => club::add(modules),
        Ok(version @ ("first-tickets" | "second-tickets")) => tickets::add(modules, version),
        Ok(version @ ("retyped-before" | "retyped-after")) => retyped::add(modules, version),
        Ok(billing::OLD) => billing::old::add(modules),
        Ok(billing::NEW) => billing::new::add(modules),
        Ok("parcel") => parcel::add(modules),
        Ok("trip") => trip::add(modules),
        Ok("corrected-trip") => modules.entity::<trip::Corrected>(),
        Ok("earlier-shop") => return earlier_shop::main(),
        Ok("present-shop") => return present_shop::main(),
        Ok("journal") => modules.entity::<sized::Journal>(),
        _ => sized::add(modules.entity::<Account>()),
    })
}
