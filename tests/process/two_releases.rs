//! Two releases of one program, for the rolling upgrade test. The later release adds one field to the item and removes
//! another. `RELEASE=2` selects it.

use ringwork::modules::Metric;
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Write;

#[derive(Clone, PartialEq, Debug, Item)]
struct Earlier {
    #[item(key)]
    user: String,
    visits: BTreeSet<u64>,
    last_page: Latest<String>,
}

#[derive(Clone, PartialEq, Debug, Item)]
struct Later {
    #[item(key)]
    user: String,
    visits: BTreeSet<u64>,
    browser: Latest<String>,
}

#[derive(Serialize, Deserialize)]
struct Visit {
    text: String,
    /// Identifies the visit, so that it counts once even if two replicas record it.
    number: u64,
}

struct Visits<I>(std::marker::PhantomData<fn() -> I>);

macro_rules! release {
    ($item:ty, $field:ident) => {
        impl ItemModule for Visits<$item> {
            const SERVICE: &'static str = "visits";
            type Item = $item;
            const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Visit>()];
        }

        impl Command<Visits<$item>> for Visit {
            const NAME: &'static str = "visit";
            type Reply = usize;
            const REPEATABLE: bool = true;

            fn run(self, items: &mut SavedItems<Visits<$item>>) -> Result<usize, ItemsError> {
                let mut user = items.load(())?;
                user.visits.insert(self.number);
                items.set(&mut user.$field, self.text);
                Ok(items.save(user)?.visits.len())
            }
        }

        impl Shown for Visits<$item> {
            fn shown(item: &$item) -> HttpResponse {
                let (visits, text) = (item.visits.len(), item.$field.value());
                HttpResponse::Ok().json(json!({ "visits": visits, stringify!($field): text }))
            }
        }
    };
}

trait Shown: ItemModule {
    fn shown(item: &Self::Item) -> HttpResponse;
}

release!(Earlier, last_page);
release!(Later, browser);

type Answer = Result<HttpResponse, Problem>;

async fn visit<M>(calls: Calls<M>, user: web::Path<String>, visit: web::Query<Visit>) -> Answer
where
    M: Shown,
    M::Item: ItemFields<Key = String, Id = ()>,
    Visit: Command<M, Reply = usize>,
{
    let visits = calls.at(user.into_inner()).run(visit.into_inner()).await?;
    Ok(HttpResponse::Ok().json(visits))
}

async fn show<M: Shown>(calls: Calls<M>, user: web::Path<String>) -> Answer
where
    M::Item: ItemFields<Key = String, Id = ()>,
{
    let item = calls.at(user.into_inner()).get(()).await?;
    Ok(item.map_or_else(|| HttpResponse::NotFound().finish(), |item| M::shown(&item)))
}

/// The `[module.visits]` section of the configuration file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VisitSettings {
    /// The value of the `visits_level` metric.
    #[serde(default)]
    level: f64,
}

/// Greets somebody.
#[derive(clap::Parser)]
#[command(name = "greet")]
struct Greet {
    whom: String,
}

fn modules<M: Shown>() -> Modules
where
    M::Item: ItemFields<Key = String, Id = ()>,
    Visit: Command<M, Reply = usize>,
{
    let module = |settings: VisitSettings| {
        Module::of_items::<M>()
            .routes_to::<OfItems<M>>(|app| {
                app.route("/visits/{user}", web::post().to(visit::<M>));
                app.route("/visits/{user}", web::get().to(show::<M>));
            })
            .metric(Metric::gauge("visits_level", "What is set.", move || settings.level))
            .on_start(|node| tracing::info!("visits are counted at {}", node.core().name))
            .on_stop(async || tracing::info!("visits are counted no more"))
    };
    let greet = async |Greet { whom }| match whom.as_str() {
        "nobody" => Err("there is nobody to greet".to_owned()),
        whom => writeln!(std::io::stdout(), "hello {whom}").map_err(|error| error.to_string()),
    };
    Modules::default().configured("visits", module).command::<Greet>(greet)
}

fn main() -> std::process::ExitCode {
    let is_later = std::env::var("RELEASE").is_ok_and(|release| release == "2");
    ringwork::program::run(if is_later { modules::<Visits<Later>>() } else { modules::<Visits<Earlier>>() })
}
