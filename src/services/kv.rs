//! The object store of a node: its Rust API ([`store`]), Riak's HTTP interface ([`riak`]), its commands and its
//! registration. The crate `ringwork-kv` defines the data model.

pub mod bucket_type_commands;
mod bucket_types;
pub mod commands;
pub mod riak;
pub mod store;

use super::registration::Module;
use crate::settings::{self, Settings};
use actix_web::web;
use riak::Riak;
use std::sync::Arc;
use store::{DeleteMode, Kv, KvConfig, KvStore};

/// Builds the module's registration from the settings.
pub fn module(settings: &Settings) -> Module {
    let kv = &settings.kv;
    let config = KvConfig {
        object_bytes_max: kv.object_bytes_max.bytes_usize(),
        siblings_warn: kv.siblings_warn,
        siblings_max: kv.siblings_max,
        delete_mode: match kv.delete_mode {
            settings::DeleteMode::Delayed => DeleteMode::After(kv.delete_delay.duration()),
            settings::DeleteMode::Immediate => DeleteMode::Immediate,
            settings::DeleteMode::Keep => DeleteMode::Keep,
        },
        tombstone_keep: kv.tombstone_keep.duration(),
        sweep_interval: kv.sweep_interval.duration(),
    };
    let (bytes_max, bytes_warn) = (kv.object_bytes_max.bytes_usize(), kv.object_bytes_warn.bytes_usize());
    Module::new::<Kv>(config)
        .routes_over(move |node, app| {
            let store = KvStore::new(node.service::<Kv>()?);
            let riak = web::Data::new(Riak::new(app.clone(), store, bytes_max).warn_from(bytes_warn));
            Some(Arc::new(move |config: &mut web::ServiceConfig| {
                config.app_data(riak.clone());
                riak::routes(config);
            }))
        })
        .permissions(riak::permission)
}

pub(crate) fn gauge() -> (&'static str, &'static str, usize) {
    ("kv_rows_unreadable", "Stored objects that could not be read.", ringwork_kv::unreadable_rows() as usize)
}
