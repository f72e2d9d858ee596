//! Checks that programs written for release 0.1 (commit 53a7b6e) still compile unchanged and behave the same.

#![allow(deprecated)] // paths that have moved are what is tested
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed

/// The example of the guide for module authors, with its laws.
#[path = "released/presence.rs"]
#[allow(dead_code)]
mod presence;

use ringwork::chat::{Chat, ChatConfig, ChatItem, Content, MessageId};
use ringwork::core::clock::hybrid::HybridTime;
use ringwork::core::quorum::Verdict;
use ringwork::runtime::node::Node;
use ringwork::runtime::spawner::Placement;

/// The example of the front page.
#[test]
fn a_node_inside_another_program_takes_a_message() -> Result<(), Box<dyn std::error::Error>> {
    actix_rt::System::new().block_on(async {
        let options = ringwork::server::trial_options(Placement::Here);
        let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await?;
        let chat = node.service::<Chat>().ok_or("chat is not hosted")?;

        let id = MessageId::from_stamp(node.core().stamp_above(HybridTime::default()));
        let content = Content { text: "hello".into(), from: None };
        let written = chat.key(b"ann").merge(ChatItem::Message { user: "ann".into(), id, content }).await?;
        assert_eq!(written.verdict, Verdict::Done);
        node.stop(std::time::Duration::from_secs(5)).await?;
        Ok(())
    })
}

/// Modules by their former paths, and types by their former names.
#[test]
fn former_paths_and_names_lead_to_the_same() {
    use ringwork::core::{antientropy, completeness, coverage, keyspace, membership, metadata, preflist};
    use ringwork::core::{store, testing, transfer, vnode};
    use ringwork::runtime::{
        administration, antientropy::board, coordinator, handoff, messages, node_core, post,
    };
    use ringwork::runtime::{
        randomness, ring_manager, run_time_settings, service_core, strays, telemetry, time,
    };

    fn named<T: ?Sized>() -> &'static str {
        std::any::type_name::<T>()
    }
    let names = [
        named::<antientropy::Fingerprint>(),
        named::<antientropy::tree::Tree>(),
        named::<completeness::Completeness>(),
        named::<coverage::question::EveryItem>(),
        named::<coverage::page::PageBounds>(),
        named::<keyspace::Keyspace>(),
        named::<membership::Possession>(),
        named::<metadata::Metadata>(),
        named::<preflist::RingView>(),
        named::<store::memory::MemoryStore>(),
        named::<testing::Draw>(),
        named::<transfer::Amount>(),
        named::<dyn vnode::Host>(),
        named::<dyn administration::Administration>(),
        named::<administration::StrayStatus>(),
        named::<board::RepairBoard>(),
        named::<coordinator::Service<Chat>>(),
        named::<handoff::board::HandoffBoard>(),
        named::<handoff::generations::Generations>(),
        named::<messages::Asked>(),
        named::<node_core::NodeCore>(),
        named::<post::Permits>(),
        named::<randomness::Randomness>(),
        named::<ring_manager::Bequest>(),
        named::<run_time_settings::RunTimeSetting>(),
        named::<service_core::ServiceCore<Chat>>(),
        named::<strays::StrayTable>(),
        named::<telemetry::Telemetry>(),
        named::<time::Clock>(),
    ];
    assert!(names.iter().all(|name| name.contains("ringwork")));
}

/// Fields, methods and variants by their former names.
#[test]
fn a_preference_list_is_read_as_before() {
    use ringwork::core::preflist::Role;
    use ringwork::core::ring::KeyHash;

    actix_rt::System::new().block_on(async {
        let options = ringwork::server::trial_options(Placement::Here);
        let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await.unwrap();
        let view = node.core().ring.load_full();
        let entry = view.preflist("chat", &KeyHash::of("chat", b"ann"), 3)[0];
        assert_eq!(view.possession(entry.partition), Some(entry.possession));
        assert_eq!(view.state().strays().count(), 0);
        match entry.role {
            Role::Primary => {}
            Role::Fallback | Role::Stray => panic!("a node alone holds everything"),
        }
        node.stop(std::time::Duration::from_secs(5)).await.unwrap();
    });
}

#[test]
fn handlers_find_chat_in_the_shared_state() {
    actix_rt::System::new().block_on(async {
        let options = ringwork::server::trial_options(Placement::Here);
        let node = Node::builder(options).service::<Chat>(ChatConfig::default()).start().await.unwrap();
        let (_closing, closes) = tokio::sync::watch::channel(false);
        let address = ([127, 0, 0, 1], 8098).into();
        let state = ringwork::server::app_state(&Default::default(), &node, address, closes).unwrap();
        let state: actix_web::web::Data<ringwork::http::AppState> = actix_web::web::Data::new(state);

        assert_eq!(state.text_bytes_max, 16 * 1024);
        assert_eq!(state.chat.preflist(b"ann", 3).len(), 3);
        node.stop(std::time::Duration::from_secs(5)).await.unwrap();
    });
}

ringwork_node::section! {
    /// Settings that a later release adds to a released section.
    LaterSettings at "search" {
        /// A setting for which the released struct has no field.
        later_max: usize = 3, ringwork::settings::Kind::Count { min: 1, max: 9 };
    }
}
ringwork::declare!(ringwork::settings::SettingsOfModule::of::<LaterSettings>());

#[test]
fn new_setting_needs_no_new_field() {
    use ringwork::settings::{Override, Settings, Sources, reference};

    let load = |value| {
        let overrides = vec![Override::new("search.later_max", value, "--set")];
        Settings::load(&Sources { overrides, ..Sources::default() })
    };
    let of_node = ringwork_node::settings::Settings::from(&load("7").unwrap().settings);
    assert_eq!((of_node.section::<LaterSettings>().later_max, of_node.module.len()), (7, 0));
    assert!(load("10").is_err());
    assert_eq!(reference().parse::<toml::Table>().unwrap()["search"]["later_max"].as_integer(), Some(3));
}

#[test]
fn fields_take_released_types() {
    use ringwork::core::module::item::field::{Field, FromLeast, Max, Min};
    use ringwork::core::module::item::order::Ordered;

    fn largest<T: FromLeast>(value: T) -> T {
        let mut field = Max::<T>::default();
        field.raise(value);
        field.join(Max::default());
        field.0
    }
    fn smallest<T: Ordered + Ord + Clone + std::fmt::Debug + Send + Sync + 'static>(value: T) -> Option<T> {
        let mut field = Min::default();
        field.join(Min(Some(value)));
        field.0
    }
    assert_eq!((largest(7_u8), smallest(7_i64)), (7, Some(7)));
}
