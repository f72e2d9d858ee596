//! A program of release 8d0a28a1 that implements `Groups` itself is still called by its node.

#![allow(deprecated)]

use crate::harness::{Machine, simulate};
use crate::max_register::MaxRegister;
use crate::{eventually, stop};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::cluster::metadata::features;
use ringwork_core::ids::NodeId;
use ringwork_core::module::outbox::{Delivery, Job};
use ringwork_runtime::backup::Page;
use ringwork_runtime::context::groups::{Eventually, Groups, GroupsBuilder, GroupsStart};
use ringwork_runtime::net::Responder;
use ringwork_runtime::node::Node;
use ringwork_runtime::platform::metrics::Metrics;
use std::any::Any;
use std::sync::{Arc, Mutex};

/// Records its start and its stop, and refuses all work.
#[derive(Default, Clone)]
struct Recorder(Arc<Mutex<Vec<&'static str>>>);

fn refuse<T: 'static>() -> Eventually<T> {
    Box::pin(async { Err("there are no groups".to_owned()) })
}

impl GroupsBuilder for Recorder {
    fn open(self: Box<Self>, _: GroupsStart) -> Result<Arc<dyn Groups>, String> {
        Ok(Arc::new(*self))
    }
}

impl Groups for Recorder {
    fn start(self: Arc<Self>) {
        self.0.lock().unwrap().push("start");
    }

    fn stop(self: Arc<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move { self.0.lock().unwrap().push("stop") })
    }

    fn serve(self: Arc<Self>, _: NodeId, _: Bytes, _: Option<Responder>) {}

    fn connected(&self, _: NodeId) {}

    fn exist(&self) -> bool {
        false
    }

    fn has_replicas(&self) -> bool {
        false
    }

    fn are_placed(&self, _: &ClusterState) -> bool {
        true
    }

    fn warning_of_loss(&self, _: &ClusterState, _: &[NodeId]) -> Option<String> {
        None
    }

    fn hosts(&self, _: &str) -> bool {
        false
    }

    fn deliver(self: Arc<Self>, _: Delivery) -> Eventually<()> {
        refuse()
    }

    fn failing(self: Arc<Self>, _: Box<dyn Fn(&Job) -> bool>, _: usize) -> Eventually<Vec<(String, Job)>> {
        refuse()
    }

    fn replace_job(self: Arc<Self>, _: String, _: Job) -> Eventually<()> {
        refuse()
    }

    fn read(self: Arc<Self>, _: String, _: u16, _: Bytes, _: usize) -> Eventually<Page> {
        refuse()
    }

    fn restore(self: Arc<Self>, _: String, _: Vec<Bytes>) -> Eventually<()> {
        refuse()
    }

    fn findings(&self) -> Vec<(bool, String)> {
        Vec::new()
    }

    fn add_metrics(&self, _: &mut Metrics) {}
}

#[test]
fn a_program_can_implement_groups() {
    simulate(async {
        let (mut machine, recorder) = (Machine::new(1), Recorder::default());
        let builder = Node::builder(machine.options(None, features::own())).service::<MaxRegister>(());
        let node = builder.groups(|own: &mut Recorder| *own = recorder.clone()).start().await.unwrap();

        let groups: Arc<dyn Any> = node.core().groups().unwrap();
        assert!(groups.is::<Recorder>(), "the program gets its own implementation back");

        eventually("the groups are started", async || !recorder.0.lock().unwrap().is_empty()).await;
        stop(node).await;
        assert_eq!(*recorder.0.lock().unwrap(), ["start", "stop"]);
    });
}
