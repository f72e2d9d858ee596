//! The admin routes for users, roles and grants. They validate the input and store accounts in the cluster metadata.
//! `ringwork_http::security` enforces permissions.

use super::{must_be_short, refused};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::context::metadata;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_http::front::changes::{answer, needed, nothing, optional};
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::problem::Problem;
use ringwork_http::front::{AppState, only_get, only_post};
use ringwork_http::security::account::{
    ANY, Account, Accounts, Grant, ROLE_PREFIX, check_name, parse_thing, read_token, stored_token,
};
use ringwork_http::security::{password, permission};
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

const ACCOUNT_EXAMPLE: &str = r#"{"roles": ["writer"], "create": true}, where "create" may be left out"#;
const PASSWORD_EXAMPLE: &str = r#"{"password": "correct horse"}, or no body for a random one"#;
const TOKEN_EXAMPLE: &str = r#"{"name": "app", "expires_in": "90d"}, where "expires_in" may be left out"#;
const GRANT_EXAMPLE: &str =
    r#"{"permissions": ["MODULE.read"], "on": "NAME"}, where "on" may be left out for everything"#;
/// Maximum number of roles or tokens per user, and of permissions per request.
const ITEMS_MAX: usize = 100;
/// The index of the path segment with the account's name.
const NAME_SEGMENT: usize = 2;
const TOKEN_SEGMENT: usize = 4;

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct AccountBody {
    #[serde(default)]
    roles: BTreeSet<String>,
    /// `true`: fail if the account exists. `false`: fail if it does not.
    create: Option<bool>,
}

#[derive(Deserialize, Default, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct PasswordBody {
    password: Option<String>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct TokenBody {
    name: String,
    expires_in: Option<String>,
}

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::operate) struct GrantBody {
    permissions: Vec<String>,
    on: Option<String>,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/admin/users", web::get().to(list)))
        .service(
            web::resource("/admin/users/{name:[^/]*}")
                .route(web::put().to(put))
                .route(web::delete().to(remove))
                .default_service(web::to(|request: HttpRequest| async move {
                    Problem::method(request.method().as_str(), "PUT, DELETE").response()
                })),
        )
        .service(only_post("/admin/users/{name:[^/]*}/password", web::post().to(set_password)))
        .service(only_post("/admin/users/{name:[^/]*}/tokens", web::post().to(add_token)))
        .service(
            web::resource("/admin/users/{name:[^/]*}/tokens/{token:[^/]*}")
                .route(web::delete().to(remove_token))
                .default_service(web::to(|request: HttpRequest| async move {
                    Problem::method(request.method().as_str(), "DELETE").response()
                })),
        )
        .service(only_post("/admin/users/{name:[^/]*}/grant", web::post().to(grant)))
        .service(only_post("/admin/users/{name:[^/]*}/revoke", web::post().to(revoke)));
}

fn bad(why: impl Into<String>) -> Problem {
    Problem::bad_request("bad-account", why)
}

fn name(request: &HttpRequest) -> Result<String, Problem> {
    let name = input::path_segment(request, NAME_SEGMENT, "user")?;
    check_name(&name).map_err(bad)?;
    Ok(name)
}

/// An account without its secrets.
#[derive(Serialize, schemars::JsonSchema)]
pub(in crate::operate) struct ShownAccount {
    name: String,
    roles: BTreeSet<String>,
    grants: Vec<Grant>,
    /// The names of its tokens.
    tokens: Vec<String>,
    /// When some of them expire, by their names.
    tokens_expire: std::collections::BTreeMap<String, String>,
    has_password: bool,
    /// Only in the answer to the request that has made the secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// Granted permissions that have no effect, or revoked ones that the account still has in another way.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

/// An account after a change.
#[derive(Serialize, schemars::JsonSchema)]
#[serde(untagged)]
pub(in crate::operate) enum Changed {
    Account(Box<ShownAccount>),
    Removed { name: String, removed: bool },
}

#[derive(Serialize, schemars::JsonSchema)]
pub(in crate::operate) struct AllAccounts {
    accounts: Vec<ShownAccount>,
}

fn shown(name: &str, account: &Account) -> ShownAccount {
    let expiry = |(token, stored): (&String, &String)| {
        let at = UNIX_EPOCH + Duration::from_millis(read_token(stored).1?);
        Some((token.clone(), humantime::format_rfc3339_seconds(at).to_string()))
    };
    ShownAccount {
        name: name.to_owned(),
        roles: account.roles.clone(),
        grants: account.grants.clone(),
        tokens: account.tokens.keys().cloned().collect(),
        tokens_expire: account.tokens.iter().filter_map(expiry).collect(),
        has_password: account.password.is_some(),
        password: None,
        token: None,
        warnings: None,
    }
}

/// Changes an account in the metadata and returns it as JSON. If `change` returns `None`, the account is removed.
async fn changed(
    state: &AppState,
    name: &str,
    change: impl FnOnce(Option<Account>) -> Result<Option<Account>, Problem> + Send + 'static,
) -> Result<Changed, Problem> {
    if state.core.is_outside() {
        return Err(Problem::starting());
    }

    // A refusal of the metadata carries only a code and a text, so the full problem is passed back separately.
    let of_change = std::sync::Arc::new(std::sync::Mutex::new(None));
    let (problem, key) = (of_change.clone(), name.to_owned());
    let stored = metadata::change(&state.core, move |metadata, at| {
        let changed = Accounts::change(metadata, at, &key, |known| {
            change(known).map_err(|found| {
                let why = found.detail().to_owned();
                *locked(&problem) = Some(found);
                why
            })
        });
        changed.map_err(|why| AdministrationRefusal::new("bad-account", why))
    })
    .await;

    let found = locked(&of_change).take();
    if let Some(problem) = found {
        return Err(problem);
    }

    let accounts = Accounts::of(&*stored.map_err(refused)?);
    let account = accounts.all().find(|(known, _)| *known == name).map(|(_, account)| shown(name, account));
    let removed = || Changed::Removed { name: name.to_owned(), removed: true };
    Ok(account.map_or_else(removed, |account| Changed::Account(Box::new(account))))
}

fn existing(known: Option<Account>) -> Result<Account, Problem> {
    known.ok_or_else(|| {
        Problem::not_found(
            "unknown-account",
            format!("there is no such user or role; '{PROGRAM} user list' shows them"),
        )
    })
}

async fn list(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let query = Query::parse_only(&request, &[]);
    let accounts = Accounts::of(&state.core.metadata.current());
    answer(query.map(|_| AllAccounts {
        accounts: accounts.all().map(|(name, account)| shown(name, account)).collect(),
    }))
}

async fn put(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_put(&state, &request, payload).await)
}

async fn try_put(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<Changed, Problem> {
    let name = name(request)?;
    let AccountBody { roles, create } = needed(state, request, payload, ACCOUNT_EXAMPLE).await?;
    metadata::catch_up(&state.core).await;
    let accounts = Accounts::of(&state.core.metadata.current());
    if let Some(unknown) = roles.iter().find(|role| !accounts.has_role(role)) {
        return Err(bad(format!(
            "there is no role {:?}; there are admin, monitor, reader, writer, and those that a grant to role:NAME \
             creates",
            ringwork_http::front::problem::quoted(unknown)
        )));
    }
    if !roles.is_empty() && name.starts_with(ROLE_PREFIX) {
        return Err(bad("a role has no roles; grant it permissions"));
    }
    if roles.len() > ITEMS_MAX {
        return Err(bad(format!("a user has at most {ITEMS_MAX} roles")));
    }
    changed(state, &name, move |known| {
        if create == Some(true) && known.is_some() {
            return Err(Problem::conflict("account-exists", "there is a user or role of this name already"));
        }
        let account = if create == Some(false) { existing(known)? } else { known.unwrap_or_default() };
        Ok(Some(Account { roles, ..account }))
    })
    .await
}

async fn remove(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let removed = async {
        let name = name(&request)?;
        nothing(&state, &request, payload).await?;
        changed(&state, &name, |known| existing(known).map(|_| None)).await
    };
    answer(removed.await)
}

async fn set_password(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_set_password(&state, &request, payload).await)
}

fn random<const N: usize>(state: &AppState) -> Result<[u8; N], Problem> {
    state
        .core
        .randomness
        .bytes()
        .map_err(|error| Problem::failed(format!("there are no random bytes: {error}")))
}

async fn try_set_password(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<Changed, Problem> {
    let name = name(request)?;
    if name.starts_with(ROLE_PREFIX) {
        return Err(bad("a role has no password; give the role to a user"));
    }
    let given = optional::<PasswordBody>(state, request, payload, PASSWORD_EXAMPLE).await?.password;
    given.as_deref().map(password::check).transpose().map_err(bad)?;
    let (is_random, salt) = (given.is_none(), random(state)?);
    let password = match given {
        Some(given) => given,
        None => password::random(&random(state)?),
    };

    let (plain, turn) =
        (password.clone(), state.security.turn_to_hash().await.map_err(|busy| Problem::denied(&busy))?);
    let hashed = tokio::task::spawn_blocking(move || (password::hash(&plain, &salt), turn)).await;
    let hash =
        hashed.map_err(|error| error.to_string()).and_then(|(hash, _)| hash).map_err(Problem::failed)?;

    let mut account =
        changed(state, &name, |known| Ok(Some(Account { password: Some(hash), ..existing(known)? }))).await?;
    if let (true, Changed::Account(account)) = (is_random, &mut account) {
        account.password = Some(password);
    }
    Ok(account)
}

async fn add_token(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    answer(try_add_token(&state, &request, payload).await)
}

async fn try_add_token(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<Changed, Problem> {
    let name = name(request)?;
    if name.starts_with(ROLE_PREFIX) {
        return Err(bad("a role has no tokens; give the role to a user"));
    }
    let TokenBody { name: token_name, expires_in } = needed(state, request, payload, TOKEN_EXAMPLE).await?;
    check_name(&token_name).map_err(bad)?;
    let token = password::token(&random(state)?);
    let lifetime = expires_in.as_deref().map(password::token_lifetime).transpose().map_err(bad)?;
    let hash = stored_token(
        &token,
        lifetime.map(|lifetime| state.core.clock.wall_ms() + lifetime.as_millis() as u64),
    );

    let mut account = changed(state, &name, move |known| {
        let mut account = existing(known)?;
        if account.tokens.len() >= ITEMS_MAX {
            return Err(bad(format!("a user has at most {ITEMS_MAX} tokens; remove one first")));
        }
        if account.tokens.insert(token_name, hash).is_some() {
            return Err(Problem::conflict("account-exists", "the user has a token of this name already"));
        }
        Ok(Some(account))
    })
    .await?;
    if let Changed::Account(account) = &mut account {
        account.token = Some(token);
    }
    Ok(account)
}

async fn remove_token(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let removed = async {
        let name = name(&request)?;
        let token = input::path_segment(&request, TOKEN_SEGMENT, "token")?;
        nothing(&state, &request, payload).await?;
        changed(&state, &name, move |known| {
            let mut account = existing(known)?;
            match account.tokens.remove(&token) {
                Some(_) => Ok(Some(account)),
                None => Err(Problem::not_found("unknown-account", "the user has no token of this name")),
            }
        })
        .await
    };
    answer(removed.await)
}

async fn permissions(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<(BTreeSet<String>, String), Problem> {
    let GrantBody { permissions, on } = needed(state, request, payload, GRANT_EXAMPLE).await?;
    let permissions: Result<BTreeSet<_>, _> =
        permissions.iter().map(|text| permission::parse(text)).collect();
    let permissions = permissions.map_err(bad)?;
    if permissions.is_empty() || permissions.len() > ITEMS_MAX {
        return Err(bad(format!("name from 1 to {ITEMS_MAX} permissions")));
    }
    let on = on.unwrap_or_else(|| ANY.to_owned());
    must_be_short("on", &on, super::NAME_BYTES_MAX, "bad-account")?;
    let on = parse_thing(&on).map_err(bad)?;
    let checked: Vec<_> = permissions.iter().map(|one| permission::check_resource(one, &on)).collect();
    if let Some(Err(why)) = checked.first().filter(|_| checked.iter().all(Result::is_err)) {
        return Err(bad(*why));
    }
    Ok((permissions, on))
}

/// Why a grant may have no effect. It is still stored: a module can come with the next deploy.
fn warning_of_grant(state: &AppState, permission: &str, on: &str) -> Option<String> {
    if permission.starts_with("admin.") && on != ANY {
        return Some(format!("{permission} counts only in a grant on {ANY}"));
    }

    let service = permission::undeclared_service(permission)?;
    let is_hosted = ringwork_cluster::backup::services(&state.core).contains(&service);
    (!is_hosted).then(|| {
        format!(
            "no module of this node stores data as {service}, so {permission} counts only for routes of your own. A \
             renamed entity has the permissions of its former name"
        )
    })
}

async fn grant(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let granted = async {
        let name = name(&request)?;
        let (permissions, on) = permissions(&state, &request, payload).await?;
        let is_role = name.starts_with(ROLE_PREFIX);
        let warnings =
            Vec::from_iter(permissions.iter().filter_map(|one| warning_of_grant(&state, one, &on)));

        let mut account = changed(&state, &name, move |known| {
            // The first grant to a role creates it.
            let mut account = if is_role { known.unwrap_or_default() } else { existing(known)? };
            account.grant(&permissions, &on);
            Ok(Some(account))
        })
        .await?;
        if let Changed::Account(account) = &mut account {
            account.warnings = Some(warnings).filter(|all| !all.is_empty());
        }
        Ok(account)
    };
    answer(granted.await)
}

async fn revoke(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let revoked = async {
        let name = name(&request)?;
        let (permissions, on) = permissions(&state, &request, payload).await?;
        let revoked = (permissions.clone(), on.clone());
        let mut account = changed(&state, &name, move |known| {
            let mut account = existing(known)?;
            if !account.revoke(&revoked.0, &revoked.1) {
                return Err(Problem::not_found(
                    "unknown-account",
                    format!("it has no such grant; '{PROGRAM} user list' shows them"),
                ));
            }
            Ok(Some(account))
        })
        .await?;

        let accounts = Accounts::of(&state.core.metadata.current());
        let warning = |permission: &String| {
            let sources = accounts.sources(&name, permission, &on);
            (!sources.is_empty())
                .then(|| format!("{name} still has {permission} through {}", sources.join(" and ")))
        };
        if let Changed::Account(account) = &mut account {
            account.warnings = Some(permissions.iter().filter_map(warning).collect());
        }
        Ok(account)
    };
    answer(revoked.await)
}
