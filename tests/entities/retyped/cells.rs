//! The entity of each side. A key is named `PLACE.ROW`, and keeps the sample of that row in that place.

use super::table::{Outcome, WAITING, rendered, with_rows};
use super::{Crossing, own_side};
use ringwork::entities::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

fn place_and_row(key: &str) -> (&str, &str) {
    key.split_once('.').unwrap_or_default()
}

/// A job fails at the side that has stored it. So it is still there after the deploy, however long that takes.
fn require_deploy(writer: usize) -> Result<(), String> {
    if writer == own_side() { Err(WAITING.to_owned()) } else { Ok(()) }
}

async fn recorded<E: Entity, T: Serialize + DeserializeOwned + 'static>(
    flow: &Flow<E>,
    sample: fn() -> T,
    call: FlowCall<T>,
) -> String {
    let value: T = match place_and_row(flow.key()).0 {
        "step" => flow.step("value", async move |_| Ok(sample())).await,
        "read" => flow.read("value", move |_| sample()).await,
        _ => flow.call("value", call).await,
    };
    rendered(&value)
}

async fn replied<T: Serialize + DeserializeOwned + 'static>(
    request: Request<T>,
    is_kept: bool,
) -> Result<String, EntityError> {
    let request = if is_kept { request.once("the only one") } else { request };
    Ok(rendered(&request.await?))
}

macro_rules! cells {
    ($side:ident [$($row:ident $_row:tt)+] [$($ordered:ident $_ordered:tt)+]) => {
        pub(super) mod $side {
            use super::super::table::$side::{self as types, AnyRow};
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            struct Cell {
                state: Option<AnyRow>,
                map: Map<u8, AnyRow>,
                $($row: Log<types::$row>,)+
                $($ordered: Map<types::$ordered, bool>,)+
                is_indexed: bool,
                is_resumed: bool,
                /// What a job or a run has received.
                noted: Option<String>,
            }

            #[derive(Serialize, Deserialize)]
            struct Deliver {
                writer: usize,
                value: AnyRow,
            }

            impl Effect for Deliver {
                const NAME: &'static str = "deliver";
            }

            #[ringwork::entity("cells")]
            impl Cell {
                fn write(&mut self, context: &mut Context) {
                    let key = context.key().to_owned();
                    let writer = own_side();

                    match place_and_row(&key) {
                        ("state", row) => self.state = Some(AnyRow::of(row)),
                        ("map-value", row) => self.map.set(0, AnyRow::of(row)),
                        $(("log", stringify!($row)) => _ = self.$row.push(types::$row()),)+
                        $(("map-key", stringify!($ordered)) => self.$ordered.set(types::$ordered(), true),)+
                        ("index", _) => self.is_indexed = true,
                        ("timer", row) => {
                            context.set_timer("cell", Duration::ZERO, Self::later().receive(writer, AnyRow::of(row)))
                        }
                        ("message", row) => context.send(Self::to(&key).receive(writer, AnyRow::of(row))),
                        ("effect", row) => context.start(Deliver { writer, value: AnyRow::of(row) }),
                        ("workflow", row) => context.run("cell", Self::later().carry(Some(AnyRow::of(row)))),
                        ("step" | "read" | "call", _) => context.run("cell", Self::later().carry(None)),
                        _ => panic!("there is no cell {key}"),
                    }
                }

                /// Returns an empty text if there is no value.
                fn read(&self, context: &Context) -> String {
                    let found = match place_and_row(context.key()) {
                        ("state", _) => self.state.as_ref().map(AnyRow::rendered),
                        ("map-value", _) => self.map.get(&0_u8).map(|value| value.rendered()),
                        $(("log", stringify!($row)) => self.$row.get(0).map(|value| rendered(&value)),)+
                        $(("map-key", stringify!($ordered)) => self.$ordered.keys().next().map(|key| rendered(&key)),)+
                        _ => self.noted.clone(),
                    };
                    found.unwrap_or_default()
                }

                fn receive(&mut self, writer: usize, value: AnyRow) -> Result<(), String> {
                    require_deploy(writer)?;
                    self.note(value.rendered());
                    Ok(())
                }

                fn note(&mut self, value: String) {
                    self.noted = Some(value);
                }

                /// Carries its argument, or else the result of an await, across the deploy.
                #[workflow]
                async fn carry(flow: &Flow<Self>, argument: Option<AnyRow>) -> Result<(), Cancelled> {
                    let value = match (argument, place_and_row(flow.key()).1) {
                        (Some(argument), _) => argument.rendered(),
                        $((None, stringify!($row)) => recorded(flow, types::$row, flow.own().$row()).await,)+
                        (None, row) => panic!("there is no row {row}"),
                    };

                    flow.until("deploy", DAY, |cell| cell.is_resumed).await?;
                    flow.call("note", flow.own().note(value)).await;
                    Ok(())
                }

                fn resume(&mut self) {
                    self.is_resumed = true;
                }

                fn side(&mut self) -> String {
                    own_side().to_string()
                }

                fn render(&mut self, value: AnyRow) -> String {
                    value.rendered()
                }

                $(fn $row(&mut self) -> types::$row {
                    types::$row()
                })+

                // Both sides spell the type of a term alike.
                $(#[index]
                #[route]
                fn $ordered(&self) -> Option<types::$ordered> {
                    self.is_indexed.then(types::$ordered)
                })+
            }

            async fn cross(cells: Entities<Cell>, path: Crossing) -> web::Json<Outcome> {
                let (action, row, key) = path.into_inner();
                let cell = cells.at(key);

                let outcome = match (action.as_str(), row.as_str()) {
                    ("write", _) => cell.write().await.map(|()| String::new()),
                    ("resume", _) => cell.resume().await.map(|()| String::new()),
                    ("read", _) => cell.read().await,
                    ("side", _) => cell.side().await,
                    ("argument", row) => cell.render(AnyRow::of(row)).await,
                    $(("reply" | "kept", stringify!($row)) => replied(cell.$row(), action == "kept").await,)+
                    _ => panic!("there is no action {action} for {row}"),
                };
                web::Json(outcome.map_err(|error| error.to_string()))
            }

            async fn deliver(effect: Deliver, _: CallId) -> Outcome {
                require_deploy(effect.writer).map(|()| effect.value.rendered())
            }

            pub(crate) fn add(modules: Modules) -> Modules {
                modules
                    .entity::<Cell>()
                    .effect_with_answer(deliver, |key, _: Deliver, outcome: Outcome| {
                        Cell::to(key).note(outcome.unwrap_or_default())
                    })
                    .routes(|app| _ = app.route("/cross/entity/{action}/{row}/{key}", web::post().to(cross)))
            }
        }
    };
}

with_rows!(cells, before);
with_rows!(cells, after);
