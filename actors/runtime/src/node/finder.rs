//! Finds the modules of a node by their types.

use super::{Handles, Service, ServiceCore, Vnode};
use std::any::TypeId;
use std::sync::Arc;

pub(super) fn service_in<V: Vnode>(handles: &Handles) -> Option<Service<V>> {
    handles.get(&TypeId::of::<V>())?.clone().downcast::<ServiceCore<V>>().ok().map(Service::new)
}

/// See [`Node::service_finder`](super::Node::service_finder).
#[derive(Clone)]
pub struct ServiceFinder(pub(super) Arc<Handles>);

impl ServiceFinder {
    /// `None` if the node does not host the module.
    pub fn find<V: Vnode>(&self) -> Option<Service<V>> {
        service_in(&self.0)
    }
}
