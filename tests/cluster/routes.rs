//! What a module of items has beside its items: settings and the user in its routes, and commands that gain a field.

use crate::harness::{Machine, become_one, simulate};
use crate::{eventually, run, stop};
use actix_web::HttpMessage;
use ringwork::prelude::*;
use ringwork_core::cluster::metadata::features;
use ringwork_node::settings::{Override, Settings, Sources};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Item)]
struct Nothing {
    #[item(key)]
    key: String,
}

/// Defines a release of the module, whose command and reply have these fields.
macro_rules! release {
    ($module:ident, $command:ident { $($field:ident: $type:ty),+ }) => {
        struct $module;

        impl ItemModule for $module {
            const SERVICE: &str = "echo";
            type Item = Nothing;
            const COMMANDS: &[Runs<Self>] = &[Runs::command::<$command>()];
        }

        #[derive(Serialize, Deserialize)]
        struct $command {
            $($field: $type),+
        }

        impl Command<$module> for $command {
            const NAME: &str = "echo";
            type Reply = Self;

            fn run(self, _: &mut SavedItems<$module>) -> Result<Self, ItemsError> {
                Ok(self)
            }
        }
    };
}

release!(Earlier, Short { price: u64 });
release!(Later, Long { note: Option<String>, price: u64 });

#[test]
fn a_command_gains_a_field_while_both_releases_run() {
    simulate(async {
        let (mut one, mut other) = (Machine::new(1), Machine::new(2));
        let earlier = one.start_with::<OfItems<Earlier>>(None, features::own()).await;
        let nodes = [earlier, other.start_with::<OfItems<Later>>(Some(one.listen), features::own()).await];
        become_one(&nodes).await;
        let is_settled = async || nodes.iter().all(|node| node.administration().cluster_status().settled);
        eventually("both have their partitions", is_settled).await;

        let (earlier, later) = (nodes[0].service::<OfItems<Earlier>>(), nodes[1].service::<OfItems<Later>>());
        let (earlier, later, mut notes_kept) = (earlier.unwrap(), later.unwrap(), 0);
        for price in 0..40 {
            assert_eq!(earlier.at(price.to_string()).run(Short { price }).await.unwrap().price, price);
            let reply =
                later.at(price.to_string()).run(Long { note: Some("new".into()), price }).await.unwrap();
            assert_eq!(reply.price, price);
            notes_kept += usize::from(reply.note.is_some());
        }
        assert!((1..40).contains(&notes_kept), "each release has run some of them");

        for node in nodes {
            stop(node).await;
        }
    });
}

#[derive(Deserialize)]
struct Greeting {
    word: String,
}

async fn greet(greeting: web::Data<Greeting>, user: LoggedIn, _: Calls<Later>) -> String {
    format!("{} {:?}", greeting.word, user.name())
}

#[test]
fn a_route_gets_the_settings_and_the_user() {
    run(async {
        let set = [
            "http.address=127.0.0.1:0",
            "cluster.address=127.0.0.1:0",
            "store.engine=memory",
            "module.echo.word=hi",
        ];
        let overrides = set.map(|setting| Override::from_assignment(setting).unwrap()).into();
        let settings = Settings::load(&Sources { file: None, environment: Default::default(), overrides });
        let modules = Modules::default().configured_items::<Later, Greeting>(|app| {
            app.route("/echo", web::get().to(greet));
        });
        let served = ringwork_node::server::serve(&settings.unwrap().settings, modules).await.unwrap();

        let mut answer =
            awc::Client::new().get(format!("http://{}/echo", served.address())).send().await.unwrap();
        assert_eq!(answer.body().await.unwrap(), "hi None");
        served.stop().await.unwrap();

        let request = actix_web::test::TestRequest::default().to_http_request();
        request.extensions_mut().insert(ringwork::security::Login("ann".into()));
        assert_eq!(
            <LoggedIn as actix_web::FromRequest>::extract(&request).await.unwrap().name(),
            Some("ann")
        );
    });
}
