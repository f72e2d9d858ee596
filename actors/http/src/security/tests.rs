//! Tests of authentication, authorization and login throttling.

use super::account::{Account, check_name};
use super::permission::Route;
use super::*;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::At;
use ringwork_core::ids::{ClusterId, NodeId};
use std::collections::BTreeSet;

fn store(accounts: &[(&str, Account)]) -> Metadata {
    let mut metadata = Metadata::new(ClusterId([7; 16]));
    let now = HybridTime::at_ms(1);
    let at = At { life: metadata.begin_life(NodeId([1; 16]), now), now };
    for (name, account) in accounts {
        Accounts::change(&mut metadata, at, name, |_| Ok(Some(account.clone()))).unwrap();
    }
    metadata
}

fn shop(route: &Route) -> Option<Needed> {
    match route.parts {
        ["shop", item] => Some(Needed::new("shop.read", &[item])),
        _ => None,
    }
}

fn security(accounts: &[(&str, Account)]) -> Security {
    let security = Security::new(None, vec![shop], Clock::system());
    security.learn(&store(accounts));
    security.require(true);
    security
}

fn with_roles(roles: &[&str]) -> Account {
    let mut account = Account::default();
    account.roles.extend(roles.iter().map(|role| (*role).to_owned()));
    account
}

const HERE: &str = "127.0.0.1";

async fn ask(
    security: &Security,
    method: Method,
    path: &str,
    login: &str,
    from: &str,
) -> Result<Login, Denied> {
    let request = AccessRequest {
        method,
        path: path.to_owned(),
        authorization: (!login.is_empty()).then_some(login.as_bytes().to_vec()),
        from: Some(from.parse().unwrap()),
        is_private: from.starts_with("127."),
        certificate: None,
    };
    match security.check(&request) {
        Decision::Made(outcome) => outcome,
        Decision::Password(check) => security.finish(*check).await,
    }
}

fn basic(name: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{name}:{password}")))
}

#[tokio::test]
async fn repeated_wrong_login_bars_nobody_else() {
    let token = password::token(&[7; 32]);
    let mut ann = with_roles(&["writer"]);
    ann.password = Some(password::hash("correct horse", &[1; 16]).unwrap());
    ann.tokens.insert("app".into(), password::token_hash(&token));
    let security = security(&[("ann", ann)]);
    let get = async |login: &str, from| ask(&security, Method::GET, "/shop/shoes", login, from).await;

    assert_eq!(get("", HERE).await, Err(Denied::NoLogin));
    assert_eq!(get("", "10.0.0.1").await, Err(Denied::NotEncrypted));
    let right = basic("ann", "correct horse");
    for login in [&right, &format!("bearer {token}"), &basic("whoever", &token)] {
        assert_eq!(get(login, HERE).await, Ok(Login("ann".into())), "{login}");
    }

    for wrong in [vec![basic("ann", "old")], vec!["Bearer rwt_x".into(), "Basic %".into(), "Digest x".into()]]
    {
        for login in wrong.iter().cycle().take(10) {
            assert_eq!(get(login, "127.0.0.3").await, Err(Denied::WrongLogin), "{login}");
        }
        assert!(matches!(get(&wrong[0], "127.0.0.3").await, Err(Denied::TooManyAttempts(_))));
    }
    assert_eq!(get(&right, "127.0.0.3").await, Ok(Login("ann".into())));
    assert_eq!(get(&format!("Bearer {token}"), "127.0.0.3").await, Ok(Login("ann".into())));
    assert_eq!(security.logins_failed.value(), 2 + 11 + 11);

    security.learn(&store(&[]));
    assert!(get(&right, "127.0.0.2").await.is_err(), "the account is gone");
}

#[test]
fn a_remembered_token_grants_no_more_than_a_checked_one() {
    let [anns, bobs] = [7, 8].map(|byte| password::token(&[byte; 32]));
    let owner = |role, token: &str, expires_ms| {
        let mut account = with_roles(&[role]);
        account.tokens.insert("app".into(), account::stored_token(token, expires_ms));
        account
    };
    let security = security(&[("ann", owner("writer", &anns, None)), ("bob", owner("reader", &bobs, None))]);
    let connection = LastToken::default();
    let user = |token: &str, method: Method, path| {
        let header = format!("Bearer {token}");
        let login = security.granted_by_token(&connection, header.as_bytes(), &method, path);
        login.map(|login| login.0.to_string())
    };

    // Behind a proxy, the users of one connection alternate.
    assert_eq!(user(&anns, Method::PUT, "/notes/a").as_deref(), Some("ann"));
    assert_eq!(user(&anns, Method::GET, "/admin/users"), None);
    assert_eq!(user(&password::token(&[9; 32]), Method::PUT, "/notes/a"), None);
    assert_eq!(user(&bobs, Method::GET, "/notes/a").as_deref(), Some("bob"));
    assert_eq!(user(&bobs, Method::PUT, "/notes/a"), None);

    security.learn(&store(&[("bob", with_roles(&["reader"]))]));
    assert_eq!(user(&bobs, Method::GET, "/notes/a"), None, "the token is withdrawn");

    security.learn(&store(&[("ann", owner("writer", &anns, Some(1000)))]));
    let header = basic("whoever", &anns);
    let is_valid_at = |now_ms| connection.user(header.as_bytes(), &security.accounts(), || now_ms).is_some();
    assert!(is_valid_at(999) && !is_valid_at(1000));
}

fn reader_with(password: &str) -> Account {
    Account { password: Some(password::hash(password, &[1; 16]).unwrap()), ..with_roles(&["reader"]) }
}

#[tokio::test]
async fn guessing_bars_one_user_at_one_address() {
    let security = security(&[("ann", reader_with("correct horse")), ("bob", reader_with("correct horse"))]);
    let get = async |name, password: &str, from| {
        ask(&security, Method::GET, "/shop/shoes", &basic(name, password), from).await
    };
    assert!(get("ann", "correct horse", HERE).await.is_ok());
    for guess in 0..10 {
        assert_eq!(get("ann", &guess.to_string(), HERE).await, Err(Denied::WrongLogin));
    }

    assert!(matches!(get("ann", "correct horse", HERE).await, Err(Denied::TooManyAttempts(_))));
    assert!(get("ann", "correct horse", "127.0.0.2").await.is_ok());
    assert!(get("bob", "correct horse", HERE).await.is_ok());
}

#[test]
fn long_names_are_not_kept() {
    assert!(read_login(basic(&"n".repeat(90_000), "x").as_bytes()).is_none());

    let login = read_login(basic(&"n".repeat(700), "x").as_bytes());
    assert!(
        matches!(login, Some(Credentials::Password { name, .. }) if name.len() < 100 && check_name(&name).is_err())
    );
}

#[tokio::test]
async fn unusual_passwords_work() {
    let security = security(&[("ann", reader_with("rwt_schön: gut"))]);
    let latin1 = format!("Basic {}", STANDARD.encode(b"ann:rwt_sch\xf6n: gut"));
    for login in [basic("ann", "rwt_schön: gut"), latin1] {
        assert!(ask(&security, Method::GET, "/shop/shoes", &login, HERE).await.is_ok());
    }
}

#[tokio::test]
async fn a_stream_ends_when_its_permission_is_revoked() {
    let token = password::token(&[7; 32]);
    let mut ann = with_roles(&["reader"]);
    ann.tokens.insert("app".into(), password::token_hash(&token));
    let security = Arc::new(security(&[("ann", ann.clone())]));
    let request = AccessRequest {
        method: Method::GET,
        path: "/shop/shoes".to_owned(),
        authorization: Some(format!("Bearer {token}").into_bytes()),
        from: Some(HERE.parse().unwrap()),
        is_private: true,
        certificate: None,
    };
    let mut ends = Box::pin(security.clone().until_denied(request.clone()));
    let is_over = async |ends: &mut std::pin::Pin<Box<_>>| {
        tokio::select! { biased; () = ends => true, () = tokio::task::yield_now() => false }
    };
    assert!(!is_over(&mut ends).await);
    security.learn(&store(&[("ann", ann.clone()), ("bob", Account::default())]));
    assert!(!is_over(&mut ends).await, "a change of others does not matter");
    ann.roles.clear();
    security.learn(&store(&[("ann", ann)]));
    assert!(is_over(&mut ends).await);
    security.require(false);
    let mut ends = Box::pin(security.clone().until_denied(AccessRequest { authorization: None, ..request }));
    assert!(!is_over(&mut ends).await);
    security.require(true);
    assert!(is_over(&mut ends).await, "the node was closed");
    assert_eq!(security.logins_failed.value(), 0);
}

#[tokio::test]
async fn a_stream_with_a_valid_password_survives_enabling_security() {
    let mut ann = with_roles(&["reader"]);
    ann.password = Some(password::hash("correct horse", &[1; 16]).unwrap());
    let security = Arc::new(security(&[("ann", ann)]));
    let ends = async |password: &str| {
        let request = AccessRequest {
            method: Method::GET,
            path: "/shop/shoes".to_owned(),
            authorization: Some(basic("ann", password).into_bytes()),
            from: Some(HERE.parse().unwrap()),
            is_private: true,
            certificate: None,
        };
        let until_denied = security.clone().until_denied(request);
        tokio::time::timeout(Duration::from_secs(2), until_denied).await.is_ok()
    };
    assert!(ends("wrong").await);
    assert!(!ends("correct horse").await);
}

#[test]
fn a_concurrent_change_does_not_undo_a_revocation() {
    let permissions = BTreeSet::from(["kv.get".to_owned(), "kv.put".to_owned()]);
    let mut ann = with_roles(&["reader", "writer"]);
    ann.password = Some("hash".into());
    ann.tokens.insert("app".into(), "token".into());
    ann.grant(&permissions, "fruit");
    let common = store(&[("ann", ann.clone()), ("bob", ann)]);
    let changed = |node: u8, change: &dyn Fn(&mut Account), remove: bool| {
        let mut metadata = common.clone();
        let now = HybridTime::at_ms(10);
        let at = At { life: metadata.begin_life(NodeId([node; 16]), now), now };
        for name in ["ann", "bob"] {
            let changed = Accounts::change(&mut metadata, at, name, |known| {
                let mut account = known.unwrap();
                change(&mut account);
                Ok(Some(account).filter(|_| !remove || name != "bob"))
            });
            changed.unwrap();
        }
        metadata
    };
    let remove_token_and_role = |ann: &mut Account| {
        ann.tokens.clear();
        ann.roles.remove("writer");
    };
    let revoke_put = |ann: &mut Account| assert!(ann.revoke(&BTreeSet::from(["kv.put".to_owned()]), "fruit"));
    let mut one = changed(2, &remove_token_and_role, true);
    let other = changed(3, &revoke_put, false);
    one.join(&other, |_| true).unwrap();
    let accounts = Accounts::of(&one);
    let (name, ann) = accounts.all().next().unwrap();
    assert_eq!((name, accounts.all().count(), ann.can_log_in()), ("ann", 1, true));
    assert!(ann.tokens.is_empty() && ann.roles == BTreeSet::from(["reader".to_owned()]));
    let may = |permission| accounts.allow("ann", &Needed::new(permission, &["fruit", "x"]));
    assert_eq!((may("kv.get"), may("kv.put")), (true, false));

    let at = At { life: one.begin_life(NodeId([4; 16]), HybridTime::at_ms(20)), now: HybridTime::at_ms(20) };
    let again = Accounts::change(&mut one, at, "bob", |known| Ok(Some(known.unwrap_or_default())));
    assert_eq!((again, Accounts::of(&one).all().count()), (Ok(()), 2), "the name can be used again");
}

#[test]
fn what_a_request_needs_does_not_depend_on_how_its_path_is_encoded() {
    let security = security(&[]);
    for (method, path, needed) in [
        (Method::GET, "/shop/a", "shop.read on a"),
        (Method::HEAD, "/%73hop/%61", "shop.read on a"),
        (Method::GET, "/shop/a%2Fb", "shop.read on a%2Fb"),
        (Method::POST, "/notes/ann/x", "notes.write on ann"),
        (Method::GET, "/", "admin.read on any"),
        (Method::GET, "/admin/status", "admin.read on any"),
        (Method::POST, "/%61dmin/cluster/join", "admin.change on any"),
        (Method::GET, "/admin/%75sers", "admin.users on any"),
        (Method::PUT, "/admin/settings/security%2Erequired", "admin.users on any"),
        (Method::GET, "/admin/settings/security.required", "admin.read on any"),
        (Method::GET, "/metrics", "admin.read on any"),
    ] {
        assert_eq!(security.needed(&method, path).to_string(), needed, "{method} {path}");
    }
}
