//! The history check for pipelines. The bytes of several requests go through the node's HTTP server at once.

use super::{Messages, ended};
use crate::services::chat::{state_of, written};
use actix_web::middleware::from_fn;
use actix_web::{App, web};
use futures_util::future::join;
use ringwork::chat::Chat;
use ringwork::front::{AppState, admit};
use ringwork_core::ids::NodeId;
use ringwork_node::front::serve_stream;
use ringwork_runtime::node::Node;
use ringwork_runtime::request::Service as Calls;
use ringwork_sim::{Ended, Observed, Operations};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

type Routes = (web::Data<AppState>, watch::Sender<bool>);

/// Messages that are sent and read within pipelines.
#[derive(Default)]
pub struct Pipelines {
    messages: Messages,
    routes: RefCell<BTreeMap<NodeId, Routes>>,
    /// What the pipeline of a key's last write has read after that write. It is the result of the next read.
    read_back: RefCell<BTreeMap<String, Observed>>,
}

fn send(user: &str, number: u64) -> String {
    let body = format!("{{\"text\":\"{number}\"}}");
    let headers = format!("host: n\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    format!("POST /chat/users/{user}/messages?w=2 HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

fn page(user: &str, limit: usize, connection: &str) -> String {
    format!(
        "GET /chat/users/{user}/messages?r=2&limit={limit} HTTP/1.1\r\nhost: n\r\nconnection: {connection}\r\n\r\n"
    )
}

/// Returns the status and the body of each answer.
async fn exchange(state: web::Data<AppState>, requests: String) -> Vec<(u16, Value)> {
    let (mut client, stream) = tokio::io::duplex(64 * 1024);
    client.write_all(requests.as_bytes()).await.unwrap();

    let app =
        App::new().app_data(state.clone()).wrap(from_fn(admit)).configure(ringwork::services::chat::routes);
    let receive = async move {
        let mut answers = String::new();
        client.read_to_string(&mut answers).await.unwrap();
        answers
    };
    let ((), answers) = join(serve_stream(stream, state, app), receive).await;

    let read = |answer: &str| {
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[..3].parse().unwrap(), serde_json::from_str(body).expect(answer))
    };
    answers.split("HTTP/1.1 ").skip(1).map(read).collect()
}

impl Operations for Pipelines {
    type Module = Chat;

    fn started(&self, node: &Node) {
        self.messages.started(node);
        self.routes.borrow_mut().insert(node.core().id, state_of(node));
    }

    async fn write(&self, calls: Calls<Chat>, key: &str, number: u64) -> Ended {
        let state = self.routes.borrow()[&calls.core().node.id].0.clone();
        let requests =
            [send(key, number), send("other", 0), page(key, 500, "keep-alive"), page("other", 1, "close")];
        self.read_back.borrow_mut().remove(key);
        let answers = exchange(state, requests.concat()).await;

        // A node that stops closes the connection early.
        if let Some((200, page)) = answers.get(2) {
            assert!(page["next"].is_null(), "{page}");
            let messages = page["messages"].as_array().unwrap();
            let numbers = messages.iter().map(|message| message["text"].as_str().unwrap().parse().unwrap());
            let observed = Observed::default().count(messages.len() as u64).all(numbers);
            self.read_back.borrow_mut().insert(key.to_owned(), observed);
        }
        let Some((status, body)) = answers.first() else { return Ended::Unknown };
        let outcome = written(*status, body);
        self.messages.note_id(key, &outcome);
        ended(&outcome)
    }

    async fn remove(&self, calls: Calls<Chat>, key: &str) -> Ended {
        self.read_back.borrow_mut().remove(key);
        self.messages.remove(calls, key).await
    }

    async fn read(&self, calls: Calls<Chat>, key: &str) -> Option<Observed> {
        let read_back = self.read_back.borrow_mut().remove(key);
        if read_back.is_some() { read_back } else { self.messages.read(calls, key).await }
    }
}
