//! Makes transfers between wallets from another process, and checks that each has arrived exactly once.
//!
//! `TOKEN=… transfers COUNT CERTIFICATES URL...`

use box_office::wallets::Wallet;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_client::{Remote, RemoteEntities};
use std::error::Error;
use std::time::Duration;

const WALLETS: u64 = 50;
const FIRST_CENTS: u64 = 1_000_000;
const AT_A_TIME: usize = 16;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn wallet(number: u64) -> String {
    format!("wallet {}", number % WALLETS)
}

async fn transfer(wallets: &RemoteEntities<Wallet>, reference: u64) -> Outcome {
    let call = wallets.at(wallet(reference / WALLETS)).transfer(wallet(reference), 5, reference);
    match call.within(Duration::from_secs(120)).await? {
        Ok(_cents_left) => Ok(()),
        Err(reason) => Err(reason.into()),
    }
}

#[tokio::main]
async fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [count, certificates, urls @ ..] = &arguments[..] else {
        return Err("give the number of transfers, the directory with authority.pem, and the nodes".into());
    };
    let count: u64 = count.parse()?;

    let cluster = Remote::builder(urls).token(std::env::var("TOKEN")?).certificates(certificates).build()?;
    let wallets = cluster.entities::<Wallet>();
    try_join_all((0..WALLETS).map(|number| wallets.at(wallet(number)).deposit(FIRST_CENTS))).await?;

    let mut events = wallets.follow(&wallet(0), None).await?;
    let follow = async {
        let mut references = Vec::new();
        while (references.len() as u64) < count.div_ceil(WALLETS) {
            references.push(events.next().await?.parse::<u64>()?);
        }
        Outcome::Ok(references)
    };
    let transfers = stream::iter(0..count).map(|reference| transfer(&wallets, reference));
    let (followed, ()) = tokio::try_join!(follow, transfers.buffer_unordered(AT_A_TIME).try_collect())?;

    // A transfer is acknowledged when its message is committed, which is before that arrives.
    for _ in 0..120 {
        let statements =
            try_join_all((0..WALLETS).map(|number| wallets.at(wallet(number)).statement())).await?;
        if statements.iter().map(|(cents, _)| cents).sum::<u64>() != WALLETS * FIRST_CENTS {
            tokio::time::sleep(Duration::from_millis(500)).await;
            continue;
        }

        assert_eq!(followed, statements[0].1, "the events differ from the statement");
        let mut references = Vec::from_iter(statements.into_iter().flat_map(|(_, references)| references));
        references.sort();
        assert!(references.into_iter().eq(0..count), "a transfer is missing, or has arrived twice");

        println!("{count} transfers have each arrived once, and so have {} events", followed.len());
        return Ok(());
    }
    Err("the sum of all wallets has changed".into())
}
