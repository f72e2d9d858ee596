//! A node inside a program that exists already: in an actix-web application, in a plain tokio program, and beside
//! actors of its own. `ringwork::server::options` makes the options of a node by settings, with its data on disk and
//! in a cluster; here the data is in memory.
//!
//! ```console
//! $ cargo run --example embedded web     # curl -X POST http://127.0.0.1:8080/visits/ann
//! $ cargo run --example embedded tokio
//! $ cargo run --example embedded actors
//! ```

#![allow(clippy::disallowed_methods)] // threads and messages of the program's own are its own affair

use actix::prelude::{Actor, Context, Handler, Message, ResponseFuture};
use actix_web::{App, HttpServer, web};
use ringwork::modules::{CallError, Problem, Service};
use ringwork::node::{Node, Placement};
use ringwork::prelude::*;
use ringwork::server::trial_options;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, PartialEq, Debug, Item)]
struct Visits {
    #[item(key)]
    user: String,
    count: Counter,
}

#[derive(Serialize, Deserialize)]
struct Visit;

struct Counting;

impl ItemModule for Counting {
    const SERVICE: &'static str = "visits";
    type Item = Visits;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Visit>()];
}

impl Command<Counting> for Visit {
    const NAME: &'static str = "visit";
    type Reply = u64;

    fn run(self, items: &mut SavedItems<Counting>) -> Result<u64, ItemsError> {
        let mut visits = items.load(())?;
        visits.count.add(items.replica_id(), 1);
        Ok(items.save(visits)?.count.total())
    }
}

type Calls = Service<OfItems<Counting>>;
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A node on two threads of its own. It must be started in an actix system.
async fn start() -> Result<(Node, Calls), Failure> {
    let node =
        Node::builder(trial_options(Placement::Own(2))).service::<OfItems<Counting>>(()).start().await?;
    let calls = node.service::<OfItems<Counting>>().ok_or("the module is not hosted")?;
    Ok((node, calls))
}

/// In an actix-web application: its handlers call the module.
async fn in_a_web_application(address: &str) -> Result<(), Failure> {
    async fn visit(calls: web::Data<Calls>, user: web::Path<String>) -> Result<String, Problem> {
        Ok(calls.at(user.into_inner()).run(Visit).await?.to_string())
    }
    let (node, calls) = start().await?;
    let calls = web::Data::new(calls);
    let app = move || App::new().app_data(calls.clone()).route("/visits/{user}", web::post().to(visit));
    HttpServer::new(app).workers(2).bind(address)?.run().await?;
    Ok(node.stop(Duration::from_secs(10)).await?)
}

/// In a tokio program without actix: the node has a thread with an actix system. Calls work from everywhere.
async fn in_a_tokio_program() -> Result<u64, Failure> {
    let (started, calls) = tokio::sync::oneshot::channel();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let node = std::thread::spawn(move || {
        actix_rt::System::new().block_on(async {
            let (node, calls) = start().await?;
            let _ = started.send(calls);
            let _ = stopped.await;
            Ok::<_, Failure>(node.stop(Duration::from_secs(10)).await?)
        })
    });
    let calls = calls.await?;
    let visits = tokio::spawn(async move { calls.at("ann").run(Visit).await }).await??;
    drop(stop);
    node.join().map_err(|_| "the node has panicked")??;
    Ok(visits)
}

/// An actor of the program's own, which calls the module when it gets a message.
struct Doorman(Calls);

impl Actor for Doorman {
    type Context = Context<Self>;
}

struct Enters(String);

impl Message for Enters {
    type Result = Result<u64, CallError>;
}

impl Handler<Enters> for Doorman {
    type Result = ResponseFuture<Result<u64, CallError>>;

    fn handle(&mut self, Enters(user): Enters, _: &mut Self::Context) -> Self::Result {
        let calls = self.0.clone();
        Box::pin(async move { calls.at(user).run(Visit).await })
    }
}

async fn beside_own_actors() -> Result<u64, Failure> {
    let (node, calls) = start().await?;
    let doorman = Doorman(calls).start();
    let visits = doorman.send(Enters("ann".to_owned())).await??;
    node.stop(Duration::from_secs(10)).await?;
    Ok(visits)
}

#[allow(clippy::print_stdout)]
fn main() -> Result<(), Failure> {
    match std::env::args().nth(1).as_deref() {
        Some("web") => actix_rt::System::new().block_on(in_a_web_application("127.0.0.1:8080")),
        Some("tokio") => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            println!("visits: {}", runtime.block_on(in_a_tokio_program())?);
            Ok(())
        }
        Some("actors") => {
            println!("visits: {}", actix_rt::System::new().block_on(beside_own_actors())?);
            Ok(())
        }
        _ => Err("say which: web, tokio or actors".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_tokio_program_calls_the_module() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        assert_eq!(runtime.block_on(in_a_tokio_program()).unwrap(), 1);
    }

    #[test]
    fn own_actors_call_the_module() {
        assert_eq!(actix_rt::System::new().block_on(beside_own_actors()).unwrap(), 1);
    }

    #[test]
    fn a_web_application_calls_the_module() {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let served = address.clone();
        std::thread::spawn(move || actix_rt::System::new().block_on(in_a_web_application(&served)).unwrap());
        let ask = || {
            let mut connection = TcpStream::connect(&address).ok()?;
            let head =
                "POST /visits/ann HTTP/1.1\r\nhost: here\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            connection.write_all(head.as_bytes()).ok()?;
            let mut answer = String::new();
            connection.read_to_string(&mut answer).ok()?;
            Some(answer)
        };
        let answer = (0..600).find_map(|_| {
            std::thread::sleep(Duration::from_millis(50));
            ask()
        });
        assert!(answer.unwrap().ends_with("\r\n1"));
    }
}
