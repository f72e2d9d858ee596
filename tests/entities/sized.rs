//! Entities with collections and indexes, for tests of processes, the drill and the benchmarks.

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const FILLED_AT_A_TIME: usize = 1000;

fn hash(value: impl std::hash::Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// A hundred random letters, as the load of the benchmarks has them.
fn text(seed: u64) -> String {
    let bytes = (0u8..).flat_map(|word| hash((seed, word)).to_be_bytes());
    bytes.take(100).map(|byte| char::from(b'a' + byte % 16)).collect()
}

#[derive(Default, Serialize, Deserialize)]
struct List {
    log: Log<String>,
    map: Map<u64, String>,
}

#[ringwork::entity("lists")]
impl List {
    #[route]
    fn fill(&mut self, count: u64) -> usize {
        for number in (self.map.len() as u64..).take(count as usize) {
            self.log.push(text(number));
            self.map.insert(number, text(number));
        }
        self.log.len()
    }

    #[route]
    fn numbers(&self) -> std::ops::Range<u64> {
        self.log.numbers()
    }

    #[route]
    fn append(&mut self, text: String) -> u64 {
        self.log.push(text)
    }

    /// This and the next one keep the size.
    #[route]
    fn rotate(&mut self, text: String) {
        self.log.push(text);
        self.log.pop_front();
    }

    #[route]
    fn insert(&mut self, text: String) {
        self.map.insert(hash(&text) % self.map.len().max(1) as u64, text);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Note {
    text: String,
}

#[ringwork::entity("notes")]
impl Note {
    #[route]
    fn put(&mut self, text: String) {
        self.text = text;
    }

    #[index]
    #[route(permission = "find")]
    fn by_start(&self) -> String {
        self.text.chars().take(16).collect()
    }
}

/// Creates the notes with these numbers.
async fn fill(notes: Entities<Note>, numbers: web::Path<(u64, u64)>) -> Result<String, Problem> {
    let put = |number| notes.at(format!("k{number:07}")).put(text(number)).into_future();
    stream::iter(numbers.0..numbers.1)
        .map(put)
        .buffer_unordered(FILLED_AT_A_TIME)
        .try_collect::<()>()
        .await?;
    Ok(String::new())
}

/// An account that has its balance only in collections.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    balances: Log<i64>,
    /// Their sum is the balance, too.
    parts: Map<u64, i64>,
}

#[ringwork::entity("accounts")]
impl Journal {
    #[route]
    fn deposit(&mut self, cents: i64) -> Result<i64, String> {
        let balance = self.balances.iter().next_back().map_or(0, |(_, balance)| balance) + cents;
        let number = self.balances.push(balance);
        self.parts.update_or_default(number % 7, |part| *part += cents);
        if balance < 0 { Err("too little money".to_owned()) } else { Ok(balance) }
    }

    #[route]
    async fn withdraw(&mut self, cents: i64) -> Result<i64, String> {
        tokio::task::yield_now().await;
        self.deposit(-cents)
    }

    #[route]
    fn transfer(&mut self, context: &mut Context, to: String, cents: i64) -> Result<i64, String> {
        context.send(Self::to(to).deposit(cents));
        self.deposit(-cents)
    }

    #[route]
    fn balance(&self) -> i64 {
        self.parts.iter().map(|(_, part)| part).sum()
    }
}

pub(crate) fn add(modules: Modules) -> Modules {
    let routes =
        |app: &mut web::ServiceConfig| _ = app.route("/notes/{first}/fill/{end}", web::post().to(fill));
    modules.entity::<List>().entity::<Note>().routes(routes)
}
