//! What "settled" means, for clusters of processes and for clusters in one process. Each function takes the views of
//! all running nodes, in the format of `/admin/members`.

use serde_json::Value;

fn members(view: &Value) -> &[Value] {
    view["members"].as_array().unwrap()
}

/// Whether the nodes see each other, and no others, as valid members that take requests. Until a node knows that
/// another one is up and runs a module, it sends that one's writes to a fallback.
pub fn are_all_up(views: &[Value]) -> bool {
    // A program with only entities has none.
    let has_services =
        |member: &Value| member["services"].as_array().is_some_and(|services| !services.is_empty());
    let any_has_services = views.iter().flat_map(members).any(has_services);
    let takes_requests = |member: &Value| {
        let runs_a_module = has_services(member) || !any_has_services;
        member["status"] == "valid" && member["available"] == "up" && runs_a_module
    };
    views
        .iter()
        .map(members)
        .all(|members| members.len() == views.len() && members.iter().all(takes_requests))
}

/// Whether all nodes are up and agree on the ring.
pub fn is_whole(views: &[Value]) -> bool {
    let agrees = |view: &Value| {
        view["ring_ready"] == true
            && view["epoch"] == views[0]["epoch"]
            && view["cluster"] == views[0]["cluster"]
    };
    are_all_up(views) && views.iter().all(agrees)
}

/// Whether the cluster is whole and no data has to move.
pub fn is_settled(views: &[Value]) -> bool {
    is_whole(views) && views.iter().all(|view| view["settled"] == true)
}
