//! Questions that a module asks a whole node, and not the vnode of a partition: for what a module has once on each
//! node, such as a search index. This module finds who answers. It does not know the questions.

use crate::context::node_core::NodeCore;
use bytes::Bytes;
use ringwork_core::ids::NodeId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, codec};
use ringwork_net::{Channel, families};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a node is probed while a question waits for it, and how much longer than usual it may take to reply.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Receives the answer. If it is dropped, there is none.
pub type Answer = Box<dyn FnOnce(Vec<u8>) + Send>;

type CallHandler = Arc<dyn Fn(Bytes, Answer) + Send + Sync>;

/// The handlers of node calls on this node, by service.
#[derive(Default)]
pub struct NodeCalls(RwLock<BTreeMap<String, CallHandler>>);

/// Why a node has not answered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("node {node} has not answered: {why}")]
pub struct NodeCallError {
    /// Its name.
    pub node: Arc<str>,
    /// The reason.
    pub why: String,
}

impl NodeCalls {
    /// Answers the questions to `service` from now on. The function must be quick, and can give the answer later.
    pub fn answer(&self, service: &str, answering: impl Fn(Bytes, Answer) + Send + Sync + 'static) {
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        all.insert(service.to_owned(), Arc::new(answering));
    }

    /// Removes all handlers.
    pub fn end(&self) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Passes a question to the service's handler. If there is none, `answer` is dropped.
    pub fn ask(&self, service: &str, question: Bytes, answer: Answer) {
        let answering = self.0.read().unwrap_or_else(PoisonError::into_inner).get(service).cloned();
        if let Some(answering) = answering {
            answering(question, answer);
        }
    }
}

/// What is sent: the service, and its question.
pub type Sent = (String, Blob);

impl NodeCore {
    /// Completes when another node does not even tell the time. A question that another node could answer should then
    /// wait no longer. A node that only needs long for the question is not silent.
    #[doc(hidden)]
    pub async fn until_silent(&self, node: NodeId) {
        let Some(network) = self.network().filter(|_| node != self.id) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;

            let within = PROBE_INTERVAL + self.peers.latencies.patience_with([node].into_iter());
            let probe =
                network.call(node, Channel::Control, families::CLOCK, families::VERSION, within, |_| Ok(()));
            if !matches!(tokio::time::timeout(within, probe).await, Ok(Ok(_))) {
                return;
            }
        }
    }

    /// Asks a node, which can be this one. The other node may go on with the question although there is no answer in
    /// time.
    pub async fn ask_node<Q: Wire, A: Wire>(
        &self,
        node: NodeId,
        service: &str,
        question: &Q,
        within: Duration,
    ) -> Result<A, NodeCallError> {
        let failed = |why: String| NodeCallError { node: self.name_of(node), why };
        let body = codec::encode(question).map_err(|error| failed(error.to_string()))?;
        let answer = tokio::time::timeout(within, async {
            if node == self.id {
                let (sender, receiver) = oneshot::channel();
                let answer = Box::new(move |answer| drop(sender.send(answer)));
                self.calls.ask(service, body.into(), answer);
                return receiver.await.map(Bytes::from).map_err(|_| "it has no answer".to_owned());
            }
            let network = self.network().ok_or("this node has no network")?;
            let sent: Sent = (service.to_owned(), body.into());
            let encode = |out: &mut Vec<u8>| codec::encode_into(&sent, out);
            let (family, version) = (families::MODULE, families::VERSION);
            // The request connection may be broken, or on a thread that hangs. Operators must not wait for it.
            let is_stuck = || {
                [self.id, node].iter().any(|it| self.is_blocked(*it))
                    || !network.is_connected(node, Channel::Request)
            };
            let channel =
                if service.starts_with('\0') && is_stuck() { Channel::Control } else { Channel::Request };
            let call = network.call(node, channel, family, version, within, encode).await;
            call.map(|incoming| incoming.body).map_err(|error| error.to_string())
        });
        let answer = answer.await.map_err(|_| failed("the time is over".to_owned()))?.map_err(failed)?;
        codec::decode(&answer).map_err(|error| failed(error.to_string()))
    }
}
