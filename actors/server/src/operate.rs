//! The routes for operators: health, metrics, the dashboard, and all below `/admin`.

pub(crate) mod activity;
mod admin;
pub(crate) mod automation;
pub mod backup;
pub mod compact;
mod dashboard;
mod described;
pub mod disk;
pub(crate) mod health;
pub mod history;
pub(crate) mod metrics;
mod outbox;
pub mod overview;
pub mod programs;
pub mod quarantine;
pub mod replication;
pub mod runs;
pub mod safety;
pub mod time_zones;
pub mod unreadable;

use actix_web::web;
use ringwork_http::front::only_get;

/// Adds the routes of operators.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/ping", web::get().to(health::ping)).route(web::head().to(health::ping)))
        .service(only_get("/health/live", web::get().to(health::live)))
        .service(only_get("/health/ready", web::get().to(health::ready)))
        .service(only_get("/health/safe", web::get().to(health::safe)))
        .service(only_get("/metrics", web::get().to(metrics::answer)))
        .service(only_get("/admin/status", web::get().to(health::status)))
        .service(only_get("/admin/overview", web::get().to(overview::answer)))
        .service(only_get(programs::PROGRAMS, web::get().to(programs::answer)))
        .service(only_get("/admin/history", web::get().to(history::answer)))
        .service(only_get("/openapi.json", web::get().to(ringwork_http::front::openapi::answer)))
        .configure(activity::routes)
        .configure(backup::routes::routes)
        .configure(compact::routes)
        .configure(safety::routes)
        .configure(dashboard::routes)
        .configure(outbox::routes)
        .configure(quarantine::routes)
        .configure(unreadable::routes)
        .configure(replication::routes::routes)
        .configure(admin::routes);
}
