//! Metadata in a cluster: settings reach all members and survive restarts, nodes can override them, members of an older
//! release are detected, entries go from created to active, and subscribers are notified of stored changes.

use crate::harness::{Machine, become_one, simulate};
use crate::max_register::MaxRegister;
use crate::{eventually, options, run, stop};
use futures_util::future::join_all;
use ringwork_core::cluster::metadata::features::SHARED_SETTINGS;
use ringwork_core::cluster::metadata::{Metadata, NamespaceName, Stage, features};
use ringwork_runtime::cluster::administration::{AdministrationRefusal, Change, ClusterSetting};
use ringwork_runtime::context::metadata::{catch_up, change};
use ringwork_runtime::node::{DataLocation, Node, NodeOptions};
use ringwork_runtime::platform::spawner::Placement;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Starts a cluster of `count` nodes. `own` returns the features of the node with a given index.
async fn cluster(count: usize, own: impl Fn(usize) -> BTreeSet<String>) -> (Vec<Machine>, Vec<Node>) {
    let mut machines: Vec<Machine> = (0..count).map(|number| Machine::new(number + 1)).collect();
    let mut nodes = Vec::new();
    let first = machines[0].listen;
    for (number, machine) in machines.iter_mut().enumerate() {
        nodes.push(machine.start((number > 0).then_some(first), own(number)).await);
    }
    become_one(&nodes).await;
    (machines, nodes)
}

async fn all_share(nodes: &[Node]) {
    for node in nodes {
        // Until its next tick, a node still has the features that were active before the others joined.
        let (core, members) = (node.core(), nodes.iter().map(|node| node.core().id).collect::<Vec<_>>());
        let have_all = || core.metadata.current().lacking(SHARED_SETTINGS, &members).is_empty();
        eventually("all can share settings", async || have_all() && core.metadata.is_active(SHARED_SETTINGS))
            .await;
    }
}

async fn set(
    node: &Node,
    key: &str,
    value: &str,
    of: Option<&str>,
) -> Result<ClusterSetting, AdministrationRefusal> {
    node.administration().change_setting(key, Some(value), of).await
}

fn shown(node: &Node, key: &str) -> (String, String) {
    let setting = node.administration().setting(key).unwrap();
    (setting.value, setting.source)
}

async fn sees(node: &Node, key: &str, value: &str, source: &str) {
    let wanted = (value.to_owned(), source.to_owned());
    let what = format!("{} has {key} = {wanted:?}", node.core().name);
    let seen = eventually(&what, async || shown(node, key) == wanted);
    tokio::time::timeout(Duration::from_secs(10), seen).await.expect(&what);
}

async fn stop_all(nodes: Vec<Node>) {
    for node in nodes {
        stop(node).await;
    }
}

#[test]
fn a_new_cluster_takes_settings_at_once() {
    simulate(async {
        let (_machines, nodes) = cluster(4, |_| features::own()).await;
        for answer in join_all(nodes.iter().map(|node| set(node, "handoff.limit", "9", None))).await {
            answer.unwrap();
        }
        stop_all(nodes).await;
    });
}

#[test]
fn a_setting_reaches_every_member_survives_a_restart_and_can_be_overridden_per_node() {
    simulate(async {
        let (mut machines, mut nodes) = cluster(3, |_| features::own()).await;
        all_share(&nodes).await;
        let mut heard = nodes[2].core().metadata.subscribe();
        heard.mark_unchanged();
        assert_eq!(shown(&nodes[0], "handoff.limit"), ("4".into(), "configuration".into()));
        let now = set(&nodes[0], "handoff.limit", "9", None).await.unwrap();
        assert_eq!(
            (now.value.as_str(), now.source.as_str(), now.cluster.as_deref()),
            ("9", "cluster", Some("9"))
        );
        assert_eq!(nodes[0].core().handoff.limit(), 9, "what is answered is in force");
        for node in &nodes {
            sees(node, "handoff.limit", "9", "cluster").await;
            assert_eq!(node.core().handoff.limit(), 9);
        }
        tokio::time::timeout(Duration::from_secs(5), heard.changed()).await.unwrap().unwrap();
        set(&nodes[1], "handoff.limit", "2", Some("n3")).await.unwrap();
        sees(&nodes[2], "handoff.limit", "2", "node").await;
        assert_eq!(shown(&nodes[1], "handoff.limit"), ("9".into(), "cluster".into()));
        // A node can only remove a value that it knows.
        eventually("n1 knows of n3's own value", async || {
            !nodes[0].administration().setting("handoff.limit").unwrap().nodes.is_empty()
        })
        .await;
        // n3 is down while its override is removed and the cluster's value is changed.
        stop(nodes.pop().unwrap()).await;
        nodes[0].administration().change_setting("handoff.limit", None, Some("n3")).await.unwrap();
        set(&nodes[1], "handoff.limit", "7", None).await.unwrap();
        let third = machines[2].start(None, features::own()).await;
        let limit = third.core().handoff.limit();
        assert!([2, 7].contains(&limit), "{limit}: as it was kept, or what others have told already");
        sees(&third, "handoff.limit", "7", "cluster").await;
        for node in &nodes {
            sees(node, "handoff.limit", "7", "cluster").await;
            // The two changes were made at different nodes, so a node may know one but not yet the other.
            eventually("nobody knows of a value of n3's own any more", async || {
                node.administration().setting("handoff.limit").unwrap().nodes.is_empty()
            })
            .await;
        }
        third.administration().change_setting("handoff.limit", None, None).await.unwrap();
        for node in nodes.iter().chain([&third]) {
            sees(node, "handoff.limit", "4", "configuration").await;
            assert_eq!(node.core().handoff.limit(), 4);
        }
        nodes.push(third);
        stop_all(nodes).await;
    });
}

#[test]
fn invalid_values_and_unknown_settings_are_refused() {
    run(async {
        let mut machine = Machine::new(1);
        let node = machine.start(None, features::own()).await;
        let refusal = set(&node, "handoff.limit", "0", None).await.unwrap_err();
        assert_eq!(refusal.code, "bad-setting");
        assert!(refusal.detail.contains("1 to 64"), "{refusal}");
        let refusal = set(&node, "handoff.limits", "4", None).await.unwrap_err();
        assert_eq!(refusal.code, "unknown-setting");
        assert!(refusal.detail.contains("handoff.limit,"), "{refusal}");
        let refusal = set(&node, "register.n_val", "5", None).await.unwrap_err();
        assert!(refusal.detail.contains("does not change"), "{refusal}");
        let refusal = set(&node, "register.r", "4", None).await.unwrap_err();
        assert!(refusal.detail.contains("1 to 3"), "{refusal}");
        let refusal = set(&node, "register.r", "1", Some("n1")).await.unwrap_err();
        assert!(refusal.detail.contains("same on all nodes"), "{refusal}");
        assert_eq!(set(&node, "handoff.limit", "4", Some("n7")).await.unwrap_err().code, "unknown-node");
        set(&node, "register.r", "one", None).await.unwrap();
        assert_eq!(shown(&node, "register.r"), ("one".into(), "cluster".into()));
        stop(node).await;
        let bytes = std::fs::read(machine.path().join("metadata")).unwrap();
        let damaged: Vec<u8> = bytes.iter().map(|byte| byte ^ 1).collect();
        let node = machine.start(None, features::own()).await;
        assert_eq!(shown(&node, "register.r"), ("one".into(), "cluster".into()));
        stop(node).await;
        std::fs::write(machine.path().join("metadata"), damaged).unwrap();
        let options = NodeOptions {
            keep: DataLocation::Given {
                store: Arc::new(machine.store.clone()),
                directory: Some(machine.path().to_owned()),
                machine_boot: None,
            },
            ..options(Placement::Own(1), Arc::new(machine.store.clone()))
        };
        let error =
            Node::builder(options).service::<MaxRegister>(()).start().await.err().unwrap().to_string();
        assert!(error.contains("metadata is damaged") && error.contains("Way out"), "{error}");
    });
}

#[test]
fn a_member_of_the_release_before_keeps_a_feature_from_being_used_until_it_is_upgraded() {
    simulate(async {
        let before =
            || features::FEATURES_BEFORE.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<String>>();
        let (mut machines, mut nodes) =
            cluster(2, |number| if number == 0 { features::own() } else { before() }).await;
        let knows = |node: &Node| {
            let status = node.administration().cluster_status();
            status.members.iter().all(|member| member.protocols == Some((1, 1)))
        };
        for node in &nodes {
            eventually("both have said what they can do", async || knows(node)).await;
            eventually("the feature is off", async || !node.core().metadata.is_active(SHARED_SETTINGS)).await;
            assert!(node.administration().cluster_status().features.is_empty());
        }
        let refusal = set(&nodes[0], "handoff.limit", "9", None).await.unwrap_err();
        assert_eq!(refusal.code, "feature-missing");
        assert!(refusal.detail.starts_with("n2 cannot share settings"), "{refusal}");
        set(&nodes[0], "handoff.limit", "9", Some("n1")).await.unwrap();
        assert_eq!(shown(&nodes[0], "handoff.limit"), ("9".into(), "node".into()));
        stop(nodes.pop().unwrap()).await;
        nodes.push(machines[1].start(None, features::own()).await);
        all_share(&nodes).await;
        let status = nodes[0].administration().cluster_status();
        let own: Vec<String> = features::own().into_iter().collect();
        assert_eq!(status.features, own);
        assert!(status.members.iter().all(|member| member.features == own));
        set(&nodes[0], "handoff.limit", "9", None).await.unwrap();
        sees(&nodes[1], "handoff.limit", "9", "cluster").await;
        stop_all(nodes).await;
    });
}

#[test]
fn an_entry_becomes_ready_when_every_member_has_it_and_a_member_that_is_away_is_waited_for() {
    simulate(async {
        let (mut machines, mut nodes) = cluster(2, |_| features::own()).await;
        let types = || NamespaceName::try_from("bucket-types").unwrap();
        let stage = |node: &Node| {
            let metadata = node.core().metadata.current();
            metadata.namespace(&types()).and_then(|namespace| namespace.stage("maps"))
        };
        stop(nodes.pop().unwrap()).await;
        change(nodes[0].core(), move |metadata, at| {
            metadata
                .create(&types(), "maps", vec![1], at)
                .map_err(|e| AdministrationRefusal::new("x", e.to_string()))
        })
        .await
        .unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let members: Vec<_> = nodes[0].core().ring.load().state().members().map(|(node, _)| node).collect();
        let metadata = nodes[0].core().metadata.current();
        let away: Vec<_> = members.iter().copied().filter(|node| *node != nodes[0].core().id).collect();
        assert_eq!(
            (stage(&nodes[0]), metadata.awaited(&types(), "maps", &members)),
            (Some(Stage::Created), away)
        );
        nodes.push(machines[1].start(None, features::own()).await);
        for node in &nodes {
            eventually("every member has it", async || stage(node) == Some(Stage::Ready)).await;
        }
        change(nodes[1].core(), move |metadata, _| {
            let activated = metadata.activate(&types(), "maps", &members);
            activated.map_err(|refusal| AdministrationRefusal::new("x", refusal.to_string()))
        })
        .await
        .unwrap();
        for node in &nodes {
            eventually("it is used everywhere", async || stage(node) == Some(Stage::Active)).await;
        }
        stop_all(nodes).await;
    });
}

#[test]
fn concurrent_changes_of_one_entry_are_all_kept() {
    run(async {
        let (_machines, nodes) = cluster(3, |_| features::own()).await;
        let name = || NamespaceName::try_from("letters").unwrap();
        let letters = move |metadata: &Metadata| {
            metadata.namespace(&name()).and_then(|all| all.value("all")).unwrap_or_default().to_vec()
        };
        let append = async |letter: u8| {
            let changed = change(nodes[usize::from(letter) % 3].core(), move |metadata, at| {
                let put = metadata.put(&name(), "all", [letters(metadata), vec![letter]].concat(), at);
                put.map_err(|error| AdministrationRefusal::new("x", error.to_string()))
            });
            changed.await.is_ok().then_some(letter)
        };

        let acknowledged: Vec<u8> = join_all((0..12).map(append)).await.into_iter().flatten().collect();
        assert!(acknowledged.len() > 3);
        catch_up(nodes[0].core()).await;
        let kept = letters(&nodes[0].core().metadata.current());
        assert!(acknowledged.iter().all(|letter| kept.contains(letter)), "{kept:?}");
        stop_all(nodes).await;
    });
}

/// Right after a join, the metadata manager has not yet seen the new cluster state. A change made then must not go into
/// the node's metadata from before the join, which is dropped (simulator seeds 830689 and 830778).
#[test]
fn what_is_changed_right_after_a_join_is_kept() {
    simulate(async {
        let (mut one, mut two) = (Machine::new(1), Machine::new(2));
        let nodes = vec![one.start(None, features::own()).await, two.start(None, features::own()).await];
        let types = || NamespaceName::try_from("bucket-types").unwrap();
        nodes[1].administration().stage(Change::Join { seed: one.listen.to_string() }).await.unwrap();
        change(nodes[1].core(), move |metadata, at| {
            metadata
                .put(&types(), "maps", vec![1], at)
                .map_err(|e| AdministrationRefusal::new("x", e.to_string()))
        })
        .await
        .unwrap();
        for node in &nodes {
            eventually("it is known everywhere", async || {
                let metadata = node.core().metadata.current();
                metadata.namespace(&types()).is_some_and(|types| types.siblings("maps").next().is_some())
            })
            .await;
        }
        stop_all(nodes).await;
    });
}
