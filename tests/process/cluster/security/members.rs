//! A secured cluster stays secured when members start with old or no knowledge, are removed, or lose their certificate.

use super::*;
use ringwork_test_support::cluster::launches;

const OBJECT: &str = "/buckets/b/keys/k";

/// Two nodes with certificates, which are still open.
fn with_certificates() -> (Cluster, Operator) {
    let directory = tempfile::tempdir().unwrap();
    let nodes = launches(directory.path(), 2, &["cluster.ring_size=8"]);
    let certificates = directory.path().join("certificates");
    for (name, node) in ["n1", "n2"].iter().zip(&nodes) {
        let named = format!("{name}={}", node.cluster.ip());
        output_of(program().args(["cert", "create", &named, "--out"]).arg(&certificates));
        std::fs::create_dir_all(node.data()).unwrap();
        copy(&certificates.join(name), &node.data().join("certificates"));
    }

    let cluster = Cluster::of(nodes, directory);
    cluster.form();
    let url = format!("https://{}", cluster.address(0));
    (cluster, Operator { certificates, url })
}

fn succeeds(command: &mut Command) -> bool {
    command.output().unwrap().status.success()
}

/// Returns the token of the administrator ann.
fn secure(operator: &Operator) -> String {
    let ann = operator.run(&["user", "add", "ann", "--role", "admin", "--token", "--json"]);
    wait_until("the cluster is secured", || {
        succeeds(&mut operator.command(&["set", "security.required", "true"]))
    });
    serde_json::from_str::<Value>(&ann).unwrap()["token"].as_str().unwrap().to_owned()
}

#[test]
fn member_with_old_knowledge_stays_secured() {
    let (mut cluster, operator) = with_certificates();
    let (launch, data) = (cluster.launches[1].clone(), cluster.launches[1].data().to_owned());
    let before = data.with_extension("open");
    cluster.stop(1);
    copy(&data, &before);
    cluster.start_again(1);
    let ann = format!("Bearer {}", secure(&operator));

    for loss in ["metadata", "old metadata", "metadata and store", "old directory"] {
        (0..2).for_each(|number| cluster.stop(number));
        cluster.launches[1] = launch.clone();
        std::fs::remove_file(data.join("metadata")).unwrap();
        match loss {
            "old metadata" => copy(&before.join("metadata"), &data.join("metadata")),
            "metadata and store" => {
                std::fs::remove_dir_all(data.join("store")).unwrap();
                cluster.launches[1] = launch.clone().rebuilding();
            }
            "old directory" => {
                std::fs::remove_dir_all(&data).unwrap();
                copy(&before, &data);
            }
            _ => {}
        }

        cluster.spawn_again(1);
        assert_eq!(cluster.node_mut(1).wait_until_answers("/health/live"), None, "{loss}");
        for (method, path) in [("GET", "/admin/members"), ("GET", OBJECT), ("PUT", "/admin/users/guest")] {
            let answer = cluster.ask(1, method, path, r#"{"roles": ["admin"]}"#);
            assert!(
                answer.status == 401 || answer.body.contains("security settings"),
                "{loss}: {}",
                answer.body
            );
        }

        cluster.start_again(0);
        wait_until("its users can log in", || ask_as(&cluster, 1, OBJECT, &ann).status == 404);
        assert_eq!(cluster.ask(1, "GET", OBJECT, "").status, 401, "{loss}");
        assert!(!operator.run(&["user", "list"]).contains("guest"), "{loss}");
    }
}

#[test]
fn restored_member_admits_no_removed_user() {
    let (mut cluster, operator) = with_certificates();
    secure(&operator);
    let bob: Value =
        serde_json::from_str(&operator.run(&["user", "add", "bob", "--token", "--json"])).unwrap();
    let bob = format!("Bearer {}", bob["token"].as_str().unwrap());
    cluster.stop(1);
    let backup = cluster.launches[1].data().with_extension("backup");
    copy(cluster.launches[1].data(), &backup);
    operator.run(&["user", "remove", "bob"]);
    cluster.stop(0);

    cluster.launches[1] = cluster.launches[1].clone().over(&backup);
    for start in 1..=2 {
        cluster.spawn_again(1);
        assert_eq!(cluster.node_mut(1).wait_until_answers("/health/live"), None);
        assert!(ask_as(&cluster, 1, "/", &bob).body.contains("security settings"), "start {start}");
        cluster.stop(1);
    }
    (0..2).for_each(|number| cluster.start_again(number));
    assert_eq!(ask_as(&cluster, 1, "/", &bob).status, 401);
}

#[test]
fn revoked_operator_adds_no_user_at_starting_member() {
    let (mut cluster, operator) = with_certificates();
    secure(&operator);
    let stolen = operator.certificates.with_extension("stolen");
    copy(&operator.certificates.join("operator"), &stolen);
    cluster.stop(1);
    operator.run(&["cert", "create", "--out", operator.certificates.to_str().unwrap()]);
    operator.run(&["cert", "revoke", stolen.to_str().unwrap()]);
    cluster.stop(0);

    let thief = Operator {
        certificates: operator.certificates.clone(),
        url: format!("https://{}", cluster.address(1)),
    };
    let adds_user = || {
        succeeds(
            thief.command(&["user", "add", "mal", "--role", "admin"]).env("RINGWORK_CERTIFICATES", &stolen),
        )
    };
    cluster.start_again(1);
    assert!(!adds_user(), "the member is alone");
    cluster.start_again(0);
    assert!(!adds_user());
    assert!(!operator.run(&["user", "list"]).contains("mal"));
}

#[test]
fn removed_node_loses_its_rights() {
    let (_cluster, operator) = with_certificates();
    secure(&operator);
    let is_admitted = || {
        succeeds(
            operator
                .command(&["user", "list"])
                .env("RINGWORK_CERTIFICATES", operator.certificates.join("n2")),
        )
    };
    assert!(is_admitted());

    operator.run(&["cluster", "leave", "n2"]);
    wait_until("the leave is committed", || {
        ["plan", "commit"].iter().all(|step| succeeds(&mut operator.command(&["cluster", step])))
    });
    wait_until("its certificate is revoked", || operator.run(&["cert", "revoked"]).contains("node n2"));
    assert!(!is_admitted());
}

#[test]
fn revoked_member_is_cut_off_until_renewed() {
    let (cluster, operator) = with_certificates();
    let ann = format!("Bearer {}", secure(&operator));
    let reaches_both = || ask_as(&cluster, 0, &format!("{OBJECT}?pr=3&timeout=500"), &ann).status == 404;
    wait_until("both nodes answer", reaches_both);

    let of_second = operator.certificates.join("n2");
    operator.run(&["cert", "revoke", of_second.to_str().unwrap()]);
    wait_until("its connections are closed", || !reaches_both());

    operator.run(&["cert", "create", "--out", operator.certificates.to_str().unwrap()]);
    copy(&of_second, &cluster.launches[1].data().join("certificates"));
    wait_until("it is back", reaches_both);
}

#[test]
fn audit_names_change_but_no_password() {
    let (cluster, operator) = with_certificates();
    let token = secure(&operator);
    let grant = ["user", "grant", "ann", "kv.put", "--on", "default/fruit"];
    output_of(operator.command(&grant).env("RINGWORK_LOGIN", format!("{token}\r\n")));
    let login = [("authorization", &*format!("Bearer {token}"))];
    let set = ask(
        cluster.address(0),
        "POST",
        "/admin/users/ann/password",
        &login,
        r#"{"password": "correct horse"}"#,
    );
    assert_eq!(set.unwrap().status, 200);

    wait_until("both are logged", || cluster.node(0).log().contains("/admin/users/ann/password"));
    let log = cluster.node(0).log();
    assert!(log.contains("default/fruit") && !log.contains("correct horse"), "{log}");
    assert!(
        operator.run(&["user", "revoke", "ann", "kv.put", "--on", "default/fruit"]).contains("still has")
    );
    assert!(
        operator.run(&["user", "grant", "ann", "admin.replicate", "--on", "default"]).contains("counts only")
    );
}

#[test]
fn https_works_over_ipv6() {
    let http: std::net::SocketAddr = "[::1]:0".parse().unwrap();
    if std::net::TcpListener::bind(http).is_err() {
        return ringwork_test_support::skip("this machine has no IPv6");
    }
    let directory = tempfile::tempdir().unwrap();
    let (certificates, data) = (directory.path().join("certificates"), directory.path().join("n1"));
    output_of(program().args(["cert", "create", "n1=::1", "--out"]).arg(&certificates));
    std::fs::create_dir(&data).unwrap();
    copy(&certificates.join("n1"), &data.join("certificates"));

    let node = Launch::new(&data).named("n1").at(http, "127.0.0.1:0".parse().unwrap()).attempt().unwrap();
    let operator = Operator { certificates, url: format!("https://{}", node.address) };
    operator.run(&["user", "list"]);
    assert!(!succeeds(operator.command(&["user", "list"]).env_remove("RINGWORK_CERTIFICATES")));
}
