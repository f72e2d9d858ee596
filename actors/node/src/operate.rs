//! The operator interface: the routes (`health`, `admin`) and the commands that use them.

pub(crate) mod admin;
pub mod backup;
pub mod certificate;
pub mod cluster;
pub(crate) mod compact;
mod dashboard;
mod described;
mod disk;
pub(crate) mod doctor;
pub mod handoff;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod outbox;
pub(crate) mod overview;
pub(crate) mod quarantine;
pub mod repair;
#[doc(hidden)]
pub mod replication;
pub mod ring;
pub mod setting;
pub mod status;
pub mod user;

use crate::front::only_get;
use actix_web::web;

/// Adds the routes of operators.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get("/ping", web::get().to(health::ping)).route(web::head().to(health::ping)))
        .service(only_get("/health/live", web::get().to(health::live)))
        .service(only_get("/health/ready", web::get().to(health::ready)))
        .service(only_get("/metrics", web::get().to(metrics::answer)))
        .service(only_get("/admin/status", web::get().to(health::status)))
        .service(only_get("/admin/overview", web::get().to(overview::answer)))
        .service(only_get("/admin/history", web::get().to(history::answer)))
        .service(only_get("/openapi.json", web::get().to(crate::front::openapi::answer)))
        .configure(backup::routes::routes)
        .configure(compact::routes)
        .configure(dashboard::routes)
        .configure(outbox::routes)
        .configure(quarantine::routes)
        .configure(replication::routes::routes)
        .configure(admin::routes);
}
