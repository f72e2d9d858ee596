//! An axum server with a ringwork node in the same process. docs/embedding.md explains it.
//!
//! `DATABASE_URL` names a PostgreSQL database with the tables of `schema.sql`, and `PAYMENTS_URL` a payment service.
//! The server's port is 1000 above that of the node, so the three nodes of `dev` each have their own.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{post, put};
use axum::{Json, Router};
use box_office::shows::{Order, Report, Show, Stage, Wish};
use box_office::views::{View, Views};
use box_office::wallets::Wallet;
use ringwork::entities::*;
use ringwork::prelude::{OfActor, Service};
use ringwork::program::RunningNode;
use sqlx::PgPool;
use std::error::Error;
use std::process::ExitCode;
use tokio::net::TcpListener;
use uuid::Uuid;

#[tokio::main]
async fn main() -> Result<ExitCode, Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let pool = PgPool::connect_lazy(&std::env::var("DATABASE_URL").unwrap_or("postgres://".into()))?;
    let client = reqwest::Client::new();

    let modules = move || {
        let for_reports = pool.clone();
        let modules = Modules::default().entity::<Show>().entity::<Order>().entity::<Wallet>();
        let modules = modules.shared(move || pool.clone()).shared(move || client.clone());
        let modules = modules.effect(async move |report: Report, id| report.store(id, &for_reports).await);
        modules.actor(|_| Views::default(), |_| {})
    };
    Ok(ringwork::program::run_beside(modules, serve).await)
}

async fn serve(node: RunningNode) -> Result<(), Box<dyn Error>> {
    let router = Router::new()
        .route("/orders/{id}", put(place).get(stage).with_state(node.entities::<Order>()?))
        .route("/shows/{show}/views", post(view).with_state(node.actor::<Views>()?));

    let listener = TcpListener::bind((node.address().ip(), node.address().port() + 1000)).await?;
    axum::serve(listener, router).with_graceful_shutdown(node.stopping()).await?;
    tracing::info!("the box office has closed");
    Ok(())
}

type Answer<T> = Result<Json<T>, (StatusCode, String)>;

async fn place(
    State(orders): State<Entities<Order>>,
    Path(id): Path<Uuid>,
    Json(wish): Json<Wish>,
) -> Answer<Stage> {
    let stage = orders.at(id.to_string()).place(id, wish).await.map_err(answer_for)?;
    Ok(Json(stage))
}

async fn stage(State(orders): State<Entities<Order>>, Path(id): Path<Uuid>) -> Answer<Stage> {
    let stage = orders.existing(id.to_string()).stage().await.map_err(answer_for)?;
    stage.map(Json).ok_or((StatusCode::NOT_FOUND, "there is no such order".to_owned()))
}

async fn view(State(views): State<Service<OfActor<Views>>>, Path(show): Path<String>) -> Answer<u64> {
    Ok(Json(views.at(show).send(View).await.map_err(answer_for)?))
}

/// Answers as the node's own routes do: 503 if nothing was done, and 504 if the outcome is unknown.
fn answer_for(error: impl Into<Problem>) -> (StatusCode, String) {
    let problem = error.into();
    let status = StatusCode::from_u16(problem.status().as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    (status, problem.detail().to_owned())
}
