//! The routes of operators in `/openapi.json`.

use super::admin::{self, handoff, revocation, setting, user};
use super::backup::last::LastBackup;
use super::backup::routes as backup;
use super::{activity, compact, health, history, outbox, overview, programs, quarantine, safety, unreadable};
use ringwork_cluster::backup::PAGE_BYTES_MAX;
use ringwork_cluster::cluster::administration::{
    AntiEntropyStatus, ClusterSetting, ClusterStatus, HandoffStatus, PlanStatus, PreflistStatus, RingStatus,
    SizedPlan,
};
use ringwork_cluster::operator::safety::Safety;
use ringwork_cluster::outbox::failing::FailingJobs;
use ringwork_core::limits::{N_VAL_MAX, ROUTING_KEY_BYTES_MAX, SERVICE_NAME_BYTES_MAX};
use ringwork_http::front::openapi::{Api, Described, number, text};

crate::declare!(Described(|api| {
    api.tag("operators");
    for add in [monitoring, membership, transfers, data, security] {
        add(api);
    }
}));

fn name() -> serde_json::Value {
    text(1, 320)
}

fn service() -> serde_json::Value {
    text(1, SERVICE_NAME_BYTES_MAX)
}

fn monitoring(api: &mut Api) {
    api.route("GET /ping", "Answers OK").public().answers_with(200, Some("text/plain"));
    api.route("GET /health/live", "Whether the process runs").public().answers::<health::Live>(200);
    let ready = api.route("GET /health/ready", "Whether the node serves").public();
    ready.answers::<health::Readiness>(200).answers::<health::Readiness>(503);
    let safe = api.route("GET /health/safe", "Whether it serves, and has caught up since its start").public();
    safe.answers::<health::Readiness>(200).answers::<health::Readiness>(503);
    api.route("GET /admin/safety", "Whether any one node may stop, and what is lost").answers::<Safety>(200);
    api.route("POST /admin/safety/spare", "Whether this node may stop now")
        .takes::<safety::SpareOrder>()
        .answers::<safety::Spared>(200);
    api.route("GET /admin/findings", "Asks all members what is wrong, and tries the network between them")
        .answers::<safety::Examination>(200);
    api.route("POST /admin/accept-loss", "Serves keys again whose data is lost")
        .answers::<safety::AcceptedLoss>(200);

    api.route("GET /metrics", "The metrics, for Prometheus").answers_with(200, Some("text/plain"));
    api.route("GET /admin/status", "This node").answers::<health::NodeStatus>(200);
    api.route("GET /admin/overview", "All members with their load, disk and memory")
        .answers::<overview::Overview>(200);
    api.route("GET /admin/history", "The load of a member in the last hour")
        .query("node", serde_json::json!({ "type": "string" }), "Its name; by default this node")
        .answers::<history::History>(200);
    api.route(&format!("GET {}", activity::METHODS), "The rates and latencies of methods, steps and effects")
        .answers::<activity::Methods>(200);
    api.route(&format!("GET {}", activity::BUSIEST), "The keys with the most calls")
        .answers::<activity::BusiestKeys>(200);

    api.route("GET /admin/settings", "The run-time settings").answers::<setting::AllSettings>(200);
    api.route("GET /admin/settings/{key}", "One of them").answers::<ClusterSetting>(200);
    api.route("PUT /admin/settings/{key}", "Changes it")
        .takes::<setting::ValueBody>()
        .answers::<ClusterSetting>(200);
    api.route("DELETE /admin/settings/{key}", "Removes the value that was set")
        .query("of", name(), "The node whose own value is removed")
        .answers::<ClusterSetting>(200);
}

fn membership(api: &mut Api) {
    api.route("GET /admin/members", "The members").answers::<ClusterStatus>(200);
    api.route("GET /admin/programs", "Which members run which version of the program")
        .answers::<programs::Programs>(200);
    api.route("GET /admin/ring", "What has yet to move").answers::<RingStatus>(200);
    api.route("GET /admin/ring/partitions", "The partitions with their holders")
        .query("of", name(), "Only those of this node")
        .answers::<admin::Partitions>(200);
    api.route("GET /admin/ring/preflist", "The replicas of a key")
        .needs("service", service(), "The module")
        .needs("key", text(1, ROUTING_KEY_BYTES_MAX), "The key")
        .query("n", number(1, N_VAL_MAX as u64), "The number of replicas")
        .answers::<PreflistStatus>(200);

    use admin::Staged;
    api.route("POST /admin/cluster/join", "Stages this node's join")
        .takes::<admin::JoinBody>()
        .answers::<Staged>(200);
    api.route("POST /admin/cluster/leave", "Stages a leave")
        .may_take::<admin::LeaveBody>()
        .answers::<Staged>(200);
    api.route("POST /admin/cluster/location", "Stages a location")
        .takes::<admin::LocationBody>()
        .answers::<Staged>(200);
    api.route("POST /admin/cluster/rebalance", "Stages a new placement").answers::<Staged>(200);
    for (route, summary) in [
        ("POST /admin/cluster/replace", "Stages the replacement of a member"),
        ("POST /admin/cluster/force-replace", "Stages the replacement of a lost member"),
    ] {
        api.route(route, summary).takes::<admin::ReplaceBody>().answers::<Staged>(200);
    }
    let remove = api.route("POST /admin/cluster/force-remove", "Stages the removal of a lost member");
    remove.takes::<admin::ForceRemoveBody>().answers::<Staged>(200);
    let down = api.route("POST /admin/cluster/down", "Stops waiting for a member");
    down.takes::<admin::DownBody>().answers::<admin::MarkedDown>(200);

    api.route("POST /admin/cluster/plan", "Plans the staged changes").answers::<SizedPlan>(200);
    api.route("GET /admin/plan", "The last plan").answers::<PlanStatus>(200);
    api.route("POST /admin/cluster/commit", "Commits it").answers::<PlanStatus>(200);
    api.route("POST /admin/cluster/clear", "Drops the staged changes").answers::<Staged>(200);
    api.route("POST /admin/cluster/cancel", "Calls off a committed change").answers::<ClusterStatus>(200);
}

fn transfers(api: &mut Api) {
    api.route("GET /admin/handoff", "The transfers of this node").answers::<HandoffStatus>(200);
    api.route("PUT /admin/handoff/limit", "Limits them")
        .takes::<handoff::LimitBody>()
        .answers::<HandoffStatus>(200);
    api.route("POST /admin/handoff/pause", "Pauses them").answers::<HandoffStatus>(200);
    api.route("POST /admin/handoff/resume", "Resumes them").answers::<HandoffStatus>(200);
    let repair = api.route("POST /admin/handoff/repair", "Fetches partitions from the other replicas");
    repair.takes::<handoff::RepairBody>().answers::<handoff::Repaired>(200);
    api.route("GET /admin/repair", "The state of anti-entropy").answers::<AntiEntropyStatus>(200);

    api.route("GET /admin/outbox", "The timers, messages and effects that fail").answers::<FailingJobs>(200);
    let retry = api.route("POST /admin/outbox/retry", "Tries one of them again, or all");
    retry.may_take::<outbox::RetryBody>().answers::<FailingJobs>(200);
    api.route("POST /admin/outbox/drop", "Drops one").takes::<outbox::DropBody>().answers::<FailingJobs>(200);

    use quarantine::{QuarantinedCalls, ReleaseBody};
    api.route("GET /admin/quarantine", "The calls that have crashed a node").answers::<QuarantinedCalls>(200);
    let release = api.route("POST /admin/quarantine/release", "Lets one of them run again, or all");
    release.may_take::<ReleaseBody>().answers::<QuarantinedCalls>(200);

    let remove = api
        .route("POST /admin/modules/remove-unreadable", "Removes the unreadable entries of an actor's key");
    remove.takes::<unreadable::UnreadableKey>().answers::<unreadable::RemovedEntries>(200);
}

fn data(api: &mut Api) {
    api.route("POST /admin/compact", "Begins to free the space of deleted data")
        .answers::<compact::Compaction>(200);
    api.route("GET /admin/compact", "How far that is").answers::<compact::Compaction>(200);

    api.route("GET /admin/backup", "The modules and the metadata, for a backup")
        .answers::<backup::Contents>(200);
    api.route("POST /admin/backup/items", "A page of a replica, from the key in the body on")
        .needs("service", service(), "The module")
        .needs("partition", number(0, u16::MAX.into()), "The replica")
        .needs("bytes", number(0, PAGE_BYTES_MAX as u64), "The size of the page")
        .query("items_min", number(0, 1), "With 1, the first item may be larger")
        .takes_bytes()
        .answers_with(200, Some("application/octet-stream"));
    super::backup::archive::describe(api);
    api.route("POST /admin/backup/finished", "Notes that a backup is finished").answers::<LastBackup>(200);
    api.route("POST /admin/restore/items", "Merges items of a backup")
        .needs("service", service(), "The module")
        .takes_bytes()
        .answers::<backup::Merged>(200);
    let history = api.route("POST /admin/restore/history", "Notes an undelete or a rollback");
    history.takes::<super::backup::history::Run>().answers::<backup::Merged>(200);
    let links =
        api.route("POST /admin/restore/links", "Says how far linked clusters are from having the same");
    links.takes::<super::backup::links::Wanted>().answers::<ringwork_replication::status::Awaited>(200);
    let metadata = api.route("POST /admin/restore/metadata", "Adds metadata of a backup");
    metadata.takes::<backup::Entries>().answers::<backup::Merged>(200);
}

fn security(api: &mut Api) {
    use user::Changed;
    api.route("GET /admin/users", "The users and roles").answers::<user::AllAccounts>(200);
    api.route("PUT /admin/users/{name}", "Creates or changes one")
        .takes::<user::AccountBody>()
        .answers::<Changed>(200);
    api.route("DELETE /admin/users/{name}", "Removes one").answers::<Changed>(200);
    let password = api.route("POST /admin/users/{name}/password", "Sets a password, by default a random one");
    password.may_take::<user::PasswordBody>().answers::<Changed>(200);
    api.route("POST /admin/users/{name}/tokens", "Makes a token")
        .takes::<user::TokenBody>()
        .answers::<Changed>(200);
    api.route("DELETE /admin/users/{name}/tokens/{token}", "Removes a token").answers::<Changed>(200);
    api.route("POST /admin/users/{name}/grant", "Grants permissions")
        .takes::<user::GrantBody>()
        .answers::<Changed>(200);
    api.route("POST /admin/users/{name}/revoke", "Revokes them")
        .takes::<user::GrantBody>()
        .answers::<Changed>(200);

    api.route("GET /admin/revocations", "The revoked certificates")
        .answers::<revocation::AllRevocations>(200);
    let revoke = api.route("POST /admin/revocations", "Revokes a certificate");
    revoke.takes::<revocation::RevocationBody>().answers::<revocation::AllRevocations>(200);
}
