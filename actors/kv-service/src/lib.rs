//! The object store of a node: its Rust API ([`store`]), what clients get of it (`service`) over HTTP ([`riak`]) and
//! over protocol buffers (`protobuf`), its commands and its registration. The crate `ringwork-kv` has the data model.

pub mod bucket_type_commands;
mod bucket_types;
pub mod commands;
mod erlang;
mod help;
mod permissions;
mod portable;
mod protobuf;
pub mod riak;
#[doc(hidden)]
pub mod search;
mod service;
pub mod settings;
pub mod store;
#[cfg(test)]
mod tests;
mod ttl;

#[doc(hidden)]
pub use {erlang::read_erlang, protobuf::read_request as read_protobuf};

use actix_web::web;
use riak::Riak;
use ringwork_core::module::vnode::Vnode;
use ringwork_http::front::AppState;
use ringwork_runtime::node::Node;
use ringwork_server::command::client::CliError;
use ringwork_server::declare;
use ringwork_server::modules::{Buckets, DevPort, Metric, Module, Modules, Port, Problem};
use settings::{KvSettings, ProtobufSettings};
use std::io::{IsTerminal, stderr, stdout};
use std::sync::Arc;
use store::{DEFAULT_TYPE, DeleteMode, Kv, KvConfig, KvStore, ObjectName};

declare!(DevPort { setting: "kv.pb_address", name: "Riak's protocol buffers", offset: 7 });

/// The module, if the settings enable it, and its commands.
pub fn register() -> Modules {
    let help = "Stored objects that could not be read.";
    let unreadable =
        Metric::gauge("ringwork_kv_rows_unreadable", help, || ringwork_kv::unreadable_rows() as f64);
    Modules::default()
        .built_in(|settings| {
            let kv: KvSettings = settings.section();
            if kv.enabled {
                with_port(&kv, ProtobufSettings::port(settings))
            } else {
                Module::without_vnodes()
            }
            .metric(unreadable)
        })
        .named_command("kv", "Reads, writes, lists and queries objects and data types", commands::run_any)
        .named_command(
            "bucket-type",
            "Creates, activates, changes and lists bucket types",
            run_bucket_type_command,
        )
}

#[doc(hidden)]
pub async fn run_command(arguments: commands::KvArguments) -> Result<(), CliError> {
    commands::run(arguments, stdout().is_terminal(), &mut stdout(), &mut stderr()).await
}

#[doc(hidden)]
pub async fn run_bucket_type_command(
    arguments: bucket_type_commands::BucketTypeArguments,
) -> Result<(), CliError> {
    bucket_type_commands::run(arguments, &mut stdout()).await
}

#[doc(hidden)]
pub fn configured(kv: &KvSettings) -> Module {
    with_port(kv, None)
}

fn with_port(kv: &KvSettings, port: Option<Port>) -> Module {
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
    let sweep_interval = config.sweep_interval;
    let (bytes_max, bytes_warn) = (kv.object_bytes_max.bytes_usize(), kv.object_bytes_warn.bytes_usize());
    let service = move |node: &Node, app: &web::Data<AppState>| {
        let mut riak =
            Riak::new(app.clone(), KvStore::new(node.service::<Kv>()?), bytes_max).warn_from(bytes_warn);
        riak.search = search::connect(node, app);
        Some(web::Data::new(riak))
    };

    let listen = |module: Module, port| {
        module.listens(port, move |node, app| service(node, app).map(protobuf::server))
    };
    port.into_iter()
        .fold(Module::new::<Kv>(config), listen)
        .routes_over(move |node, app| {
            let riak = service(node, app)?;
            riak.store.answer_batches();
            riak.store.help_old_coordinators();
            riak.store.keep_sweeping(sweep_interval);
            Some(Arc::new(move |config: &mut web::ServiceConfig| {
                config.app_data(riak.clone());
                let riak = riak.clone();
                config.app_data(Buckets {
                    service: Kv::SERVICE,
                    locate: Box::new(move |bucket_type, bucket, key| {
                        locate(riak.store(), bucket_type, bucket, key)
                    }),
                });
                riak::routes(config);
            }))
        })
        .plain_routes(move |node, app| Some(service(node, app)?.into_inner()))
        .permissions(riak::permission)
        .pipelined(riak::key_of_path)
}

/// The routing key of an object and its number of replicas. The key alone would give the wrong nodes.
fn locate(
    store: &KvStore,
    bucket_type: Option<&str>,
    bucket: Option<&str>,
    key: &str,
) -> Result<(Vec<u8>, usize), Problem> {
    let Some(bucket) = bucket else {
        let detail = "a kv key needs a bucket; use ?service=kv&bucket=fruit&key=apple, for example, and add &type= \
             if the bucket has a type";
        return Err(Problem::bad_request("missing-parameter", detail.to_owned()));
    };

    let bucket_type = bucket_type.unwrap_or(DEFAULT_TYPE);
    let wrong = |error: String| Problem::bad_request("bad-parameter", error);
    let name = ObjectName::new(bucket_type, bucket.as_bytes(), key.as_bytes())
        .map_err(|error| wrong(error.to_string()))?;
    let props =
        store.bucket_props(bucket_type, bucket.as_bytes()).map_err(|error| wrong(error.to_string()))?;
    Ok((name.bytes().to_vec(), props.n_val))
}
