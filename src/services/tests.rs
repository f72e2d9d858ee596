//! Roles and grants, with the permissions that the built-in modules declare.

use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::{At, Metadata};
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_node::modules::Examples;
use ringwork_node::security::account::{Account, Accounts, check_name, parse_thing};
use ringwork_node::security::permission::{self, Needed};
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

fn with_roles(roles: &[&str]) -> Account {
    let mut account = Account::default();
    account.roles.extend(roles.iter().map(|role| (*role).to_owned()));
    account
}

#[test]
fn roles_and_grants_say_who_may_do_what() {
    let mut ann = Account::default();
    let permissions =
        |names: &[&str]| -> BTreeSet<String> { names.iter().map(|name| (*name).to_owned()).collect() };
    ann.grant(&permissions(&["kv.get"]), "fruit");
    ann.grant(&permissions(&["kv.put"]), "fruit/red%20apples");
    ann.grant(&permissions(&["chat.read"]), "self");
    let mut staff = Account::default();
    staff.grant(&permissions(&["search.*"]), "any");
    let mut bob = with_roles(&["staff", "no-such-role"]);
    bob.grant(&permissions(&["kv.get"]), "a");
    let accounts = Accounts::of(&store(&[
        ("ann", ann.clone()),
        ("bob", bob),
        ("cat", with_roles(&["admin"])),
        ("dan", with_roles(&["reader"])),
        ("eve", with_roles(&["writer"])),
        ("mon", with_roles(&["monitor"])),
        ("role:staff", staff),
    ]));
    for (who, permission, on, expected) in [
        ("ann", "kv.get", &["fruit", "pears"][..], true),
        ("ann", "kv.get", &["fruit"], true),
        ("ann", "kv.get", &["fruits", "pears"], false),
        ("ann", "kv.get", &[], false),
        ("ann", "kv.put", &["fruit", "red%20apples"], true),
        ("ann", "kv.put", &["fruit", "pears"], false),
        ("ann", "chat.read", &["ann"], true),
        ("ann", "chat.read", &["bob"], false),
        ("bob", "search.admin", &["people"], true),
        ("bob", "kv.put", &["a"], false),
        ("cat", "admin.users", &[], true),
        ("dan", "kv.get", &["x", "y"], true),
        ("dan", "kv.put", &["x", "y"], false),
        ("dan", "chat.send", &["x"], false),
        ("eve", "chat.delete", &["x"], true),
        ("eve", "search.admin", &["x"], false),
        ("ann", "kv.get_preflist", &["fruit", "pears"], true),
        ("dan", "notes.read", &["x"], true),
        ("dan", "notes.write", &["x"], false),
        ("dan", "admin.read", &[], false),
        ("eve", "notes.write", &["x"], true),
        ("eve", "kv.set_bucket", &["x", "y"], false),
        ("eve", "admin.change", &[], false),
        ("mon", "admin.read", &[], true),
        ("mon", "kv.get", &["x", "y"], false),
        ("role:staff", "search.query", &[], true),
        ("nobody", "kv.get", &["fruit"], false),
    ] {
        let needed = Needed::new(permission, on);
        assert_eq!(accounts.allow(who, &needed), expected, "{who}: {needed}");
    }
    assert!(ann.revoke(&permissions(&["kv.put"]), "fruit/red%20apples") && ann.grants.len() == 2);
    assert!(!ann.revoke(&permissions(&["kv.put"]), "fruit") && ann.revoke(&permissions(&["*"]), "fruit"));
}

#[test]
fn permissions_resources_and_names_are_validated() {
    for (text, known) in [
        ("kv.get", "kv.get"),
        ("riak_kv.list_keys", "kv.list_keys"),
        ("riak_kv.mapreduce", "kv.mapreduce"),
        ("riak_core.set_bucket", "kv.set_bucket"),
        ("search.query", "search.query"),
        ("chat.*", "chat.*"),
        ("notes.write", "notes.write"),
        ("*", "*"),
        ("any", "*"),
    ] {
        assert_eq!(permission::parse(text).as_deref(), Ok(known), "{text}");
    }
    for text in ["", "kv", "kv.gett", "kv.", ".get", "KV.get", "notes.get", "riak_kv.map"] {
        assert!(permission::parse(text).is_err(), "{text}");
    }
    assert_eq!(parse_thing("fruit/red apples").as_deref(), Ok("fruit/red%20apples"));
    assert_eq!(parse_thing("fruit/a%2fb").as_deref(), Ok("fruit/a%2Fb"));
    assert!(parse_thing("").is_err() && parse_thing("default/*").is_err() && parse_thing("a//b").is_err());
    for name in ["ann", "a.b@c-d_e", "role:staff"] {
        assert_eq!(check_name(name), Ok(()), "{name}");
    }
    for name in ["", "any", "self", "a b", "a:b", "role:", "role:admin", "ä", &"x".repeat(65)] {
        assert!(check_name(name).is_err(), "{name}");
    }
}

#[test]
fn examples_name_the_node() {
    let examples = inventory::iter::<Examples>().next().unwrap();
    let curl = (examples.for_node)(&Default::default(), "http://n1").unwrap();
    assert!(curl.starts_with("curl ") && curl.ends_with(" http://n1/chat/users/ann/messages"), "{curl}");
    assert_eq!((examples.for_cluster)("http://n1", "http://n3")[1], "ringwork chat get ann --node http://n3");
}
