//! Entities as part of a program: routes, commands and registration.
//!
//! Each module imports only from those before it: [`admin`], [`runs`], [`history`], [`migrations`], [`archive`],
//! [`retire`], [`program`], [`parts`], [`push`], [`routes`], [`catalog`], [`typescript`], [`socket`], [`commands`],
//! [`registration`].

pub(crate) mod admin;
pub(crate) mod archive;
pub(crate) mod catalog;
pub(crate) mod commands;
pub(crate) mod history;
pub(crate) mod migrations;
pub(crate) mod parts;
pub(crate) mod program;
pub(crate) mod push;
pub(crate) mod registration;
pub(crate) mod retire;
pub(crate) mod routes;
pub(crate) mod runs;
pub(crate) mod socket;
pub(crate) mod typescript;
