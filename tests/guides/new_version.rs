//! The snippets of docs/new-version.md: an entity, its migration, and the rollback of that.

use ringwork::entities::*;
use ringwork::simulation::{Client, Rehearsal, simulate_upgrade};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct AccountV1 {
    cents: u64,
    history: Log<u64>,
}

#[ringwork::entity("accounts")]
impl AccountV1 {
    fn deposit(&mut self, cents: u32) {
        self.cents += u64::from(cents);
        self.history.push(cents.into());
    }

    fn balance(&self) -> u64 {
        self.cents
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    millicents: u64,
    history: Log<Payment>,
}

#[derive(Serialize, Deserialize)]
struct Payment {
    millicents: u64,
}

/// The state of version 1. Its collection already has the new element type.
#[derive(Serialize, Deserialize)]
struct StoredV1 {
    cents: u64,
    history: Log<Payment>,
}

#[ringwork::entity("accounts", version = 2)]
impl Account {
    #[convert(from = 1)]
    fn from_cents(old: StoredV1) -> Self {
        Self { millicents: old.cents * 1000, history: old.history }
    }

    #[convert(from = 1, elements = history)]
    fn payment_from_cents(cents: u64) -> Payment {
        Payment { millicents: cents * 1000 }
    }

    fn deposit(&mut self, cents: u32) {
        let millicents = u64::from(cents) * 1000;
        self.millicents += millicents;
        self.history.push(Payment { millicents });
    }

    fn balance(&self) -> u64 {
        self.millicents / 1000
    }

    fn paid_cents(&self) -> Vec<u64> {
        self.history.iter().map(|(_, payment)| payment.millicents / 1000).collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct AccountV3 {
    cents: u64,
    history: Log<u64>,
}

#[derive(Serialize, Deserialize)]
struct StoredV2 {
    millicents: u64,
    history: Log<u64>,
}

#[ringwork::entity("accounts", version = 3)]
impl AccountV3 {
    #[convert(from = 2)]
    fn from_millicents(old: StoredV2) -> Self {
        Self { cents: old.millicents / 1000, history: old.history }
    }

    #[convert(from = 2, elements = history)]
    fn cents_from_payment(payment: Payment) -> u64 {
        payment.millicents / 1000
    }

    #[convert(from = 1)]
    fn keep_state(old: Self) -> Self {
        old
    }

    #[convert(from = 1, elements = history)]
    fn keep_cents(cents: u64) -> u64 {
        cents
    }

    fn deposit(&mut self, cents: u32) {
        self.cents += u64::from(cents);
        self.history.push(cents.into());
    }

    fn balance(&self) -> u64 {
        self.cents
    }

    fn paid_cents(&self) -> Vec<u64> {
        self.history.iter().map(|(_, cents)| cents).collect()
    }
}

#[test]
fn the_migration_keeps_the_money() {
    let mut old = KeyTest::<AccountV1>::new("ann");
    old.call().deposit(500).unwrap();

    let mut new = old.deploy::<Account>();
    new.call().deposit(20).unwrap();
    assert_eq!(new.call().balance(), Ok(520));
    assert_eq!(new.call().paid_cents(), Ok(vec![500, 20]));

    new.migrate().unwrap();
    assert_eq!(new.call().paid_cents(), Ok(vec![500, 20]));
}

/// An account with 500 cents that version 2 has not written yet.
fn deployed_account() -> KeyTest<Account> {
    let mut old = KeyTest::<AccountV1>::new("ann");
    old.call().deposit(500).unwrap();
    old.deploy()
}

#[test]
fn the_old_program_serves_only_keys_that_are_not_converted() {
    let mut read = deployed_account();
    assert_eq!(read.call().paid_cents(), Ok(vec![500]));
    assert_eq!(read.deploy::<AccountV1>().call().balance(), Ok(500));

    let mut written = deployed_account();
    written.call().deposit(20).unwrap();
    assert!(matches!(written.deploy::<AccountV1>().call().balance(), Err(EntityError::Refused(_))));
}

#[test]
fn a_higher_version_rolls_back_keys_at_every_stage() {
    let untouched = deployed_account();

    let mut half_converted = deployed_account();
    half_converted.call().deposit(20).unwrap();

    let mut converted = deployed_account();
    converted.migrate().unwrap();

    let stages = [(untouched, vec![500, 3]), (half_converted, vec![500, 20, 3]), (converted, vec![500, 3])];
    for (account, paid_cents) in stages {
        let mut account = account.deploy::<AccountV3>();
        account.call().deposit(3).unwrap();
        assert_eq!(account.call().balance(), Ok(paid_cents.iter().sum::<u64>()));
        assert_eq!(account.call().paid_cents(), Ok(paid_cents.clone()));

        account.migrate().unwrap();
        assert_eq!(account.call().paid_cents(), Ok(paid_cents));
    }
}

#[test]
fn a_rolling_deploy_keeps_the_money() {
    let step = async |client: Client<AccountV1>| {
        let _ = client.at("ann").deposit(500).once("opening").await;
    };
    let check = async |client: Client<Account>| {
        assert_eq!(client.at("ann").balance().await.unwrap(), 500);
    };

    simulate_upgrade(|node| node, |node| node, 0..5, step, check);
}

/// This is only compiled, because it needs the reader's backup.
fn rehearse() {
    let step = async |client: Client<AccountV1>| {
        let _ = client.at("ann").deposit(500).once("rehearsal").await;
    };
    let check = async |client: Client<Account>| {
        let paid_cents = client.at("ann").paid_cents().await.unwrap();
        assert_eq!(client.at("ann").balance().await.unwrap(), paid_cents.iter().sum::<u64>());
    };

    let rehearsal = Rehearsal::from_backup("/srv/backups", &["accounts/ann", "accounts/bob"]);
    rehearsal.simulate_upgrade(|node| node, |node| node, 0..5, step, check);
}
