//! A method on its own, and calls while simulated nodes fail.

use super::*;
use ringwork::simulation::{Client, simulate};

#[test]
fn a_transfer_needs_the_money() {
    let mut account = Account { cents: 500 };
    let mut context = Context::for_test("ann", 0);

    assert_eq!(account.transfer(&mut context, "bob".into(), 300), Ok(200));
    assert!(account.transfer(&mut context, "bob".into(), 300).is_err());
    assert_eq!(context.recorded(), [r#"send accounts/bob deposit {"cents":300}"#]);
}

const USERS: [&str; 3] = ["ann", "bob", "eve"];

/// Any call may fail here.
async fn pay(bank: Client<Account>) {
    let _ = bank.at("ann").deposit(1000).once("opening").await;
    let _ = bank.at(bank.pick(&USERS)).transfer(bank.pick(&USERS).into(), bank.below(300)).await;
}

async fn count(bank: Client<Account>) {
    let mut sum = 0;
    for user in USERS {
        sum += bank.at(user).balance().await.unwrap();
    }
    assert_eq!(sum, 1000);
}

#[test]
fn the_sum_stays_while_nodes_fail() {
    simulate(0..2, pay, count);
}
