//! Routes that describe the node: its resources and its Riak version, which clients request first, and the preference
//! list of a key. Only implemented resources are listed, because clients enable features based on the list.

use super::accept::Accept;
use super::fault::Fault;
use super::path::Bucket;
use super::{Riak, json};
use crate::service::RIAK_VERSION;
use actix_web::http::header::LINK;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_core::gossip::detector::Availability;
use ringwork_http::front::access;
use ringwork_http::security::permission::Needed;
use ringwork_platform::process;
use serde_json::{Map, Value, json};

/// Resources by the names that clients look for.
const RESOURCES: [(&str, &str); 17] = [
    ("riak_kv_wm_bucket_type", "/types"),
    ("riak_kv_wm_buckets", "/buckets"),
    ("riak_kv_wm_counter", "/buckets"),
    ("riak_kv_wm_crdt", "/types"),
    ("riak_kv_wm_index", "/buckets"),
    ("riak_kv_wm_keylist", "/buckets"),
    ("riak_kv_wm_linkwalker", "/buckets"),
    ("riak_kv_wm_mapred", "/mapred"),
    ("riak_kv_wm_object", "/buckets"),
    ("riak_kv_wm_preflist", "/buckets"),
    ("riak_kv_wm_props", "/buckets"),
    ("riak_kv_wm_ping", "/ping"),
    ("riak_kv_wm_raw", "/riak"),
    ("riak_kv_wm_stats", "/stats"),
    ("ringwork_chat", "/chat/users"),
    ("ringwork_metrics", "/metrics"),
    ("ringwork_status", "/admin/status"),
];
/// Resources that are listed if the node runs search.
const SEARCH_RESOURCES: [(&str, &str); 5] = [
    ("riak_solr_indexer_wm", "/solr"),
    ("riak_solr_searcher_wm", "/solr"),
    ("yz_wm_index", "/search"),
    ("yz_wm_schema", "/search"),
    ("yz_wm_search", "/search"),
];
const JSON: &str = "application/json";
const HTML: &str = "text/html";

/// `/`: lists the resources as HTML, or as JSON if the client prefers it.
pub(super) async fn resources(riak: web::Data<Riak>, request: HttpRequest) -> HttpResponse {
    let searches = (riak.app.census)().iter().any(|census| census.service == "search");
    let all = || RESOURCES.iter().chain(SEARCH_RESOURCES.iter().filter(|_| searches));
    let links: Vec<String> = all().map(|(name, path)| format!("<{path}>; rel=\"{name}\"")).collect();
    let mut response = HttpResponse::Ok();
    response.insert_header((LINK, links.join(", ")));
    match Accept::of(request.headers()).best(&[HTML, JSON]) {
        Some(JSON) => {
            let named: Map<String, Value> =
                all().map(|(name, path)| ((*name).to_owned(), json!(path))).collect();
            response.content_type(JSON).body(Value::Object(named).to_string())
        }
        Some(_) => {
            let items: String =
                all().map(|(name, path)| format!("<li><a href=\"{path}\">{name}</a></li>\n")).collect();
            let page = format!(
                "<!doctype html>\n<html lang=\"en\"><head><title>ringwork</title></head>\n<body><h1>ringwork</h1>\n\
                 <ul>\n{items}</ul></body></html>\n"
            );
            response.content_type("text/html; charset=utf-8").body(page)
        }
        None => Fault::not_acceptable("text/html, application/json").response(),
    }
}

/// `/stats`. Users who may not see the status get only the versions, which clients need.
pub(super) async fn stats(riak: web::Data<Riak>, request: HttpRequest) -> HttpResponse {
    let app = &riak.app;
    if !access::allows(app, &request, &Needed::new("admin.read", &[])) {
        return json(
            json!({ "riak_kv_version": RIAK_VERSION, "riak_core_version": RIAK_VERSION }).to_string(),
        );
    }

    let cluster = app.administration.cluster_status();
    let members: Vec<String> = cluster.members.iter().map(|member| member.name.to_string()).collect();
    let (writes, bytes) = app.core.storage.waiting();
    let census = (app.census)();
    let vnodes = census.iter().find(|service| service.service == "kv").map_or(0, |kv| kv.vnodes_running);
    let view = app.core.ring.load();
    let nodes = || view.state().members().map(|(node, _)| node);
    let connected =
        nodes().filter(|node| *node != app.core.id && view.availability(*node) != Availability::Down);
    // Riak shows this as an Erlang term.
    let shares =
        nodes().map(|node| format!("{{'{}',{}}}", view.name(node), view.state().held_by(node).count()));

    let mut stats = json!({
        "nodename": app.core.name,
        "riak_kv_version": RIAK_VERSION,
        "riak_core_version": RIAK_VERSION,
        "ringwork_version": env!("CARGO_PKG_VERSION"),
        "storage_backend": "ringwork",
        "ring_num_partitions": app.core.ring.load().size().count(),
        "ring_members": members,
        "ring_ownership_partitions": app.core.ring.load().state().held_by(app.core.id).count(),
        "riak_kv_vnodes_running": vnodes,
        "ring_creation_size": view.size().count(),
        "ring_ownership": format!("[{}]", shares.collect::<Vec<_>>().join(",")),
        "connected_nodes": connected.map(|node| view.name(node).to_string()).collect::<Vec<_>>(),
        "read_repairs_total": app.core.telemetry.read_repairs.value(),
        "memory_total": process::resident_bytes(),
        "storage_queue_writes": writes,
        "storage_queue_bytes": bytes,
        "http_requests_inside": app.door.inside(),
    });

    if let Some(stats) = stats.as_object_mut() {
        stats.append(&mut riak.store.statistics().shown(app.core.clock.moment()));
        let counters = app.core.telemetry.read();
        stats.extend(counters.into_iter().map(|(name, _, value)| (format!("ringwork_{name}"), json!(value))));
    }
    json(stats.to_string())
}

/// The preference list of an object. Partitions are identified by their number on the ring.
pub(super) fn preflist(riak: &Riak, bucket: &Bucket, key: &[u8]) -> Result<HttpResponse, Fault> {
    let name = bucket.object(key)?;
    let props = riak.store.bucket_props(&bucket.bucket_type, &bucket.name)?;
    let replicas = riak.preflist(&name, &props);
    let shown: Vec<Value> = replicas
        .iter()
        .map(|(number, node, is)| json!({ "partition": number, "node": **node, "primary": is }))
        .collect();
    Ok(json(json!({ "preflist": shown }).to_string()))
}
