//! The routes that `ringwork backup` and `ringwork restore` use. Items travel as [`rows`].

use super::archive::{self, ArchiveStatus};
use super::origins::{self, Origin};
use super::{ACCOUNTS, NOT_BACKED_UP};
use super::{history, last, links};
use actix_web::http::StatusCode;
use actix_web::web::Payload;
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_cluster::backup::{self, BackupError, PAGE_BYTES_MAX, PageSize, rows};
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::context::metadata;
use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName, Stage};
use ringwork_core::ids::Partition;
use ringwork_core::limits::{MESSAGE_BYTES_MAX, METADATA_JOINED_BYTES_MAX, STORE_KEY_BYTES_MAX};
use ringwork_core::replication::directory::Directory;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::changes::answer;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::{AppState, Problem, audit, only_get, only_post};
use ringwork_http::security::Login;
use ringwork_http::security::account::{self, Accounts, ROLE_PREFIX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The route that describes the cluster and returns its metadata.
pub const CONTENTS: &str = "/admin/backup";
/// The route that reads one page of items.
pub const READ: &str = "/admin/backup/items";
/// The route that merges items of a backup into the cluster.
pub const RESTORE_ITEMS: &str = "/admin/restore/items";
/// The route that writes and removes entries of the metadata.
pub const RESTORE_METADATA: &str = "/admin/restore/metadata";
/// The content type of bodies with rows.
pub const BINARY: &str = "application/octet-stream";
/// The most entries of the metadata in one request. Each copies its namespace.
pub const ENTRIES_MAX: usize = 100;
const BODY_WITHIN: Duration = Duration::from_secs(40);
const ENTRIES_EXAMPLE: &str =
    r#"{"metadata": [{"namespace": "n", "key": "k", "value": "BASE64", "active": true}]}"#;

/// What a backup needs to know of a cluster.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Contents {
    /// The id of the cluster.
    pub cluster: String,
    /// The number of partitions in the ring.
    pub partitions: usize,
    /// The number of copies of each key.
    pub replicas: usize,
    /// The modules of the asked node.
    pub services: Vec<String>,
    /// The entries of the metadata that belong in a backup.
    pub metadata: Vec<Entry>,
    /// Earlier releases do not send this.
    pub restored: Option<Vec<RestoredEntry>>,
    /// The name for which the node's certificate was signed.
    pub authority: Option<String>,
    /// The user who asks, and that user's roles.
    #[serde(default)]
    pub own_accounts: BTreeSet<String>,
    /// The node's clock. Earlier releases do not send this.
    pub now_ms: Option<u64>,
    /// Whether the node has the routes for the history and the links of a recovery.
    #[serde(default)]
    pub notes_recoveries: bool,
    /// Whether the cluster has ever had to do with a link.
    #[serde(default)]
    pub is_linked: bool,
    /// Whether requests need a login.
    #[serde(default)]
    pub is_secured: bool,
    /// The modules that keep their data in the store. Earlier releases do not send this.
    #[serde(default)]
    pub durable: Vec<String>,
    /// The cluster's archive and restore. Earlier releases do not send this.
    #[serde(default)]
    pub archive: ArchiveStatus,
    /// It changes with `metadata`. Null if a majority of the members has not confirmed that, and from earlier releases.
    pub metadata_digest: Option<u64>,
}

/// An entry that has not changed since it was restored.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RestoredEntry {
    /// The namespace and key of the entry.
    pub entry: EntryName,
    /// The backup from which it was restored.
    pub origin: Origin,
}

/// Names an entry of the metadata.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EntryName {
    /// The group of entries, such as `accounts`.
    pub namespace: String,
    /// The name of the entry within its namespace.
    pub key: String,
}

/// An entry of the metadata, such as a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The group of entries, such as `accounts`. A module's namespaces begin with its name.
    pub namespace: String,
    /// The name of the entry within its namespace.
    pub key: String,
    /// In base64.
    pub value: String,
    /// False for a definition that was created and not activated.
    pub active: bool,
}

impl Entry {
    /// The namespace and key, which together identify the entry.
    pub fn name(&self) -> EntryName {
        EntryName { namespace: self.namespace.clone(), key: self.key.clone() }
    }

    /// A module's namespaces begin with its name.
    pub fn module(&self) -> &str {
        self.namespace.split('-').next().unwrap_or_default()
    }
}

/// Entries of the metadata. One that exists changes only if it is from an earlier backup than `origin`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entries {
    #[schemars(length(max = 100))]
    pub(super) metadata: Vec<Entry>,
    #[serde(default)]
    #[schemars(length(max = 100))]
    removed: Vec<EntryName>,
    origin: Option<Origin>,
}

/// How many items or entries a request had.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Merged {
    pub(super) merged: usize,
}

pub(crate) fn routes(config: &mut web::ServiceConfig) {
    let read =
        async |state, request, payload| read(state, request, payload).await.unwrap_or_else(Problem::response);
    config
        .configure(archive::routes)
        .service(only_get(
            CONTENTS,
            web::get().to(async |state, request| answer(contents(state, request).await)),
        ))
        .service(only_post(READ, web::post().to(read)))
        .service(only_post(last::PATH, web::post().to(async |a, b, c| answer(last::note(a, b, c).await))))
        .service(only_post(
            history::PATH,
            web::post().to(async |a, b, c| answer(history::note(a, b, c).await)),
        ))
        .service(only_post(links::PATH, web::post().to(async |a, b, c| answer(links::poll(a, b, c).await))))
        .service(only_post(
            RESTORE_ITEMS,
            web::post().to(async |a, b, c| answer(restore_items(a, b, c).await)),
        ))
        .service(only_post(
            RESTORE_METADATA,
            web::post().to(async |a, b, c| answer(restore_metadata(a, b, c).await)),
        ));
}

/// Routes of operators are open while a node starts, but then it does not know its cluster.
pub(crate) fn must_serve(state: &AppState) -> Result<(), Problem> {
    if state.is_ready() { Ok(()) } else { Err(Problem::starting()) }
}

fn missing(name: &str) -> Problem {
    Problem::bad_request("missing-parameter", format!("the query parameter {name} is missing"))
}

async fn contents(state: web::Data<AppState>, request: HttpRequest) -> Result<Contents, Problem> {
    Query::parse_only(&request, &[])?;
    must_serve(&state)?;
    let core = &state.core;
    let is_current = metadata::has_caught_up(core).await;
    audit::log(&state, &request, StatusCode::OK);

    let current = core.metadata.current();
    let (mut metadata, mut restored) = (Vec::new(), Vec::new());
    for (name, namespace) in current.namespaces().filter(|(name, _)| !NOT_BACKED_UP.contains(&name.as_str()))
    {
        for key in namespace.keys() {
            let active = namespace.value(key);
            let value = active.or_else(|| Some(&namespace.latest(key)?.1.value)).unwrap_or_default();
            let active = active.is_some() || namespace.stage(key) == Some(Stage::Active);
            let merged = (name.as_str() == ACCOUNTS).then(|| account::merged(namespace, key)).flatten();
            let entry = Entry {
                namespace: name.to_string(),
                key: key.into(),
                value: STANDARD.encode(merged.as_deref().unwrap_or(value)),
                active,
            };

            let origin = Origin::of(&current, name, key);
            restored.extend(origin.map(|origin| RestoredEntry { entry: entry.name(), origin }));
            metadata.push(entry);
        }
    }

    let certificate = state.security.certificates().and_then(|own| own.current());
    let view = core.ring.load();
    Ok(Contents {
        archive: ArchiveStatus::of(&state)?,
        metadata_digest: is_current.then(|| archive::digest_of(&current)),
        durable: backup::durable_services(core).into_iter().map(str::to_owned).collect(),
        cluster: view.state().cluster().to_string(),
        partitions: view.size().count(),
        replicas: core.copies(),
        services: backup::services(core).into_iter().map(str::to_owned).collect(),
        metadata,
        restored: Some(restored),
        authority: certificate.map(|own| own.details.holder.cluster.clone()),
        own_accounts: own_accounts(&request, &current),
        now_ms: Some(core.clock.wall_ms()),
        notes_recoveries: true,
        is_linked: Directory::exists(&current),
        is_secured: state.security.is_required(),
    })
}

fn own_accounts(request: &HttpRequest, metadata: &Metadata) -> BTreeSet<String> {
    let Some(Login(user)) = request.extensions().get().cloned() else { return BTreeSet::new() };
    let accounts = Accounts::of(metadata);
    let roles = accounts.users().filter(|(name, _)| **name == *user).flat_map(|(_, account)| &account.roles);
    roles.map(|role| format!("{ROLE_PREFIX}{role}")).chain([user.to_string()]).collect()
}

/// The body is the first key. The first row of the answer has the first key of the next page, and a value unless there
/// is none.
async fn read(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    input::same_origin(&request)?;
    let query = Query::parse_only(&request, &["service", "partition", "bytes", "items_min"])?;
    let service = query.get("service").ok_or_else(|| missing("service"))?;
    let partition = query.number("partition", 0, u16::MAX.into())?.ok_or_else(|| missing("partition"))?;
    let bytes_max = query.number("bytes", 0, PAGE_BYTES_MAX as u64)?.ok_or_else(|| missing("bytes"))?;
    let size = match query.number("items_min", 0, 1)? {
        Some(1) => PageSize::About(bytes_max as usize),
        _ => PageSize::AtMost(bytes_max as usize),
    };
    let from = input::body(&request, payload, STORE_KEY_BYTES_MAX, state.request_timeout).await?;
    must_serve(&state)?;

    let page = backup::read(&state.core, service, Partition(partition as u16), (&from, size)).await;
    let page = page.map_err(|error| match error {
        BackupError::Wrong(why) => Problem::bad_request("bad-parameter", why),
        other => Problem::uncovered(other.to_string()),
    })?;

    let mut body = Vec::with_capacity(page.rows.len() + 256);
    rows::put(
        &mut body,
        page.next.as_deref().unwrap_or_default(),
        if page.next.is_some() { b"more" } else { b"" },
    );
    body.extend_from_slice(&page.rows);
    let body = state.answers.hold(body).ok_or_else(|| Problem::refused(&Refusal::Overloaded))?;
    Ok(HttpResponse::Ok().content_type(BINARY).body(body))
}

async fn restore_items(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Merged, Problem> {
    input::same_origin(&request)?;
    let query = Query::parse_only(&request, &["service"])?;
    let service = query.get("service").ok_or_else(|| missing("service"))?;
    let mut room = state.answers.reserve(0).ok_or_else(Problem::starting)?;
    let body =
        input::body_with_room(&request, payload, MESSAGE_BYTES_MAX, BODY_WITHIN, |bytes| room.grow(bytes))
            .await?;
    must_serve(&state)?;

    let wrong = |why: String| Problem::bad_request("bad-body", why);
    let items =
        rows::values(body).ok_or_else(|| wrong("the body does not have rows of a backup".to_owned()))?;
    let merged = items.len();
    backup::restore(&state.core, service, items).await.map(|()| Merged { merged }).map_err(
        |error| match error {
            BackupError::Wrong(why) => wrong(why),
            other => Problem::unknown(other.to_string()),
        },
    )
}

async fn restore_metadata(
    state: web::Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<Merged, Problem> {
    input::same_origin(&request)?;
    Query::parse_only(&request, &[])?;
    let body = input::body(&request, payload, METADATA_JOINED_BYTES_MAX, BODY_WITHIN).await?;
    let Entries { metadata: entries, removed, origin } = input::json(&request, &body, ENTRIES_EXAMPLE)?;
    must_serve(&state)?;

    let wrong = |why: String| Problem::bad_request("bad-body", why);
    let merged = entries.len() + removed.len();
    if entries.len().max(removed.len()) > ENTRIES_MAX {
        return Err(wrong(format!("{merged} entries; at most {ENTRIES_MAX} are allowed in one list")));
    }
    let parsed = |entry: Entry| {
        let name = NamespaceName::try_from(entry.namespace).map_err(|error| wrong(error.to_string()))?;
        let value =
            STANDARD.decode(entry.value).map_err(|error| wrong(format!("a value is not base64: {error}")))?;
        Ok(ParsedEntry { name, key: entry.key, value, is_active: entry.active })
    };
    let entries = entries.into_iter().map(parsed).collect::<Result<Vec<_>, Problem>>()?;

    let change = metadata::change(&state.core, move |metadata, at| {
        let mut changed = metadata.clone();
        apply(&mut changed, entries, removed, origin.as_ref(), at).map_err(refusal)?;
        *metadata = changed;
        Ok(())
    });
    change.await.map(|_| Merged { merged }).map_err(Problem::administration)
}

struct ParsedEntry {
    name: NamespaceName,
    key: String,
    value: Vec<u8>,
    is_active: bool,
}

/// Checks the origins again, because somebody may have changed an entry since the command has looked.
fn apply(
    metadata: &mut Metadata,
    entries: Vec<ParsedEntry>,
    removed: Vec<EntryName>,
    origin: Option<&Origin>,
    at: At,
) -> Result<(), EntryRefusal> {
    let is_outdated = |metadata: &Metadata, name: &NamespaceName, key: &str| {
        origin.zip(Origin::of(metadata, name, key)).is_some_and(|(this, its)| this.follows(&its))
    };

    for ParsedEntry { name, key, value, is_active } in entries {
        let stage = metadata.namespace(&name).and_then(|entries| entries.stage(&key));
        if stage.is_some() && !is_outdated(metadata, &name, &key) {
            continue;
        }

        if is_active || stage == Some(Stage::Active) {
            metadata.put(&name, &key, value, at)?;
        } else {
            metadata.create(&name, &key, value, at)?;
        }

        // An activation here would not change the time of the entry.
        if let Some(origin) = origin.filter(|_| is_active) {
            origin.note(metadata, &name, &key, at)?;
        }
    }

    for EntryName { namespace, key } in removed {
        let name = NamespaceName::try_from(namespace)?;
        let Some(origin) = origin.filter(|_| is_outdated(metadata, &name, &key)) else { continue };
        if name.as_str() == ACCOUNTS {
            // So that an earlier backup does not bring it back.
            metadata.put(&name, &key, account::TOMBSTONE.into(), at)?;
            origin.note(metadata, &name, &key, at)?;
        } else {
            metadata.remove(&name, &key);
        }
    }
    origins::forget_unused(metadata)
}

pub(super) fn refusal(refusal: EntryRefusal) -> AdministrationRefusal {
    let code = if refusal.is_passing() { "overloaded" } else { "bad-request" };
    AdministrationRefusal::new(code, refusal.to_string())
}
