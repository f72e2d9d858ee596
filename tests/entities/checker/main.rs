//! Reads the history of one account, and prints whether it is linearizable: `Ok`, `Illegal`, or `Unknown` after a
//! timeout. An operation is `[begun, ended, added cents, reply]`. A declined withdrawal has the reply null.

use porcupine_rs::{Model, Operation, check_operations_timeout};
use std::time::Duration;

#[derive(Clone)]
struct Account;

impl Model for Account {
    type State = i64;
    type Op = (i64, Option<i64>);
    type Metadata = ();

    fn init() -> i64 {
        0
    }

    fn step(before: &i64, operation: &Self::Op) -> (bool, i64) {
        let (added, reply) = *operation;
        let after = Some(before + added).filter(|after| *after >= 0);
        (reply == after, after.unwrap_or(*before))
    }
}

fn main() -> serde_json::Result<()> {
    let history: Vec<(i64, i64, i64, Option<i64>)> = serde_json::from_reader(std::io::stdin().lock())?;
    let operations = history.into_iter().map(|(call_time, return_time, added, reply)| Operation::<Account> {
        client_id: None,
        call_time,
        return_time,
        op: (added, reply),
        metadata: None,
    });
    println!("{:?}", check_operations_timeout(&Vec::from_iter(operations), Duration::from_secs(60)));
    Ok(())
}
