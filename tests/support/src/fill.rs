//! Loads many messages quickly over a few persistent connections and records which were acknowledged.

use crate::client::{Answer, Client, JSON};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const CONNECTIONS: usize = 16;
const MESSAGES_PER_USER: usize = 50;
/// The number of failed sends that a fill tolerates before the test fails.
const FAILURES_MAX: usize = 100;

/// Acknowledged texts, by user.
pub type Filled = BTreeMap<String, Vec<String>>;

/// Selects the size of a test: `few` by default, or `many` with `RINGWORK_TEST_SCALE=full`, the scale that the quality
/// targets refer to.
pub fn scaled(few: usize, many: usize) -> usize {
    if is_full_scale() { many } else { few }
}

/// Whether `RINGWORK_TEST_SCALE=full` is set.
pub fn is_full_scale() -> bool {
    std::env::var("RINGWORK_TEST_SCALE").is_ok_and(|scale| scale == "full")
}

/// Sends `count` messages, spread over the nodes.
pub fn fill(nodes: &[SocketAddr], prefix: &str, count: usize) -> Filled {
    let (next, failures) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let filled: Mutex<Filled> = Mutex::default();
    std::thread::scope(|scope| {
        for thread in 0..CONNECTIONS {
            let (next, failures, filled) = (&next, &failures, &filled);
            let node = nodes[thread % nodes.len()];
            scope.spawn(move || {
                let mut connection = Client::of(node);
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    let user = format!("{prefix}-{}", number / MESSAGES_PER_USER);
                    let text =
                        format!("message {number} of {prefix}, which is some seventy bytes long as a rule");
                    let path = format!("/chat/users/{user}/messages");
                    let answer = connection.ask("POST", &path, &[JSON], &format!(r#"{{"text": "{text}"}}"#));
                    match answer {
                        Some(Answer { status: 201, .. }) => {
                            filled.lock().unwrap().entry(user).or_default().push(text)
                        }
                        other => {
                            let failed = failures.fetch_add(1, Ordering::Relaxed);
                            assert!(failed < FAILURES_MAX, "sends fail: {other:?}");
                            connection = Client::of(node);
                        }
                    }
                }
            });
        }
    });
    filled.into_inner().unwrap()
}

/// Sends one message to each of `users` users with `w=3`, so that every replica has it.
pub fn send_to_all(nodes: &[SocketAddr], users: usize, name: fn(usize) -> String) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for thread in 0..CONNECTIONS {
            let (next, node) = (&next, nodes[thread % nodes.len()]);
            scope.spawn(move || {
                let mut connection = Client::of(node);
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= users {
                        return;
                    }
                    let path = format!("/chat/users/{}/messages?w=3", name(number));
                    let confirmed = (0..20).any(|_| {
                        let answer = connection.ask("POST", &path, &[JSON], r#"{"text": "hello"}"#);
                        matches!(answer, Some(Answer { status: 201, .. })) || {
                            std::thread::sleep(Duration::from_millis(100));
                            connection = Client::of(node);
                            false
                        }
                    });
                    assert!(confirmed, "user {number}");
                }
            });
        }
    });
}

/// Reads every log through one node with r = 3 and checks that each acknowledged message occurs once. This triggers
/// read repair.
pub fn check_filled(node: SocketAddr, filled: &Filled) {
    let users: Vec<(&String, &Vec<String>)> = filled.iter().collect();
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut connection = Client::of(node);
                while let Some((user, texts)) = users.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let path = format!("/chat/users/{user}/messages?limit=1000&r=3");
                    let Answer { status, body, .. } =
                        connection.ask("GET", &path, &[], "").expect("an answer");
                    assert_eq!(status, 200, "{user} at {node}: {body}");
                    let page: serde_json::Value = serde_json::from_str(&body).unwrap();
                    let mut shown: Vec<&str> = page["messages"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|m| m["text"].as_str().unwrap())
                        .collect();
                    shown.sort_unstable();
                    let all = shown.len();
                    shown.dedup();
                    assert_eq!(shown.len(), all, "{user} at {node}: something is there twice");
                    let missing: Vec<_> =
                        texts.iter().filter(|text| shown.binary_search(&text.as_str()).is_err()).collect();
                    assert!(
                        missing.is_empty(),
                        "{user} at {node}: {} are missing: {missing:?}",
                        missing.len()
                    );
                }
            });
        }
    });
}
