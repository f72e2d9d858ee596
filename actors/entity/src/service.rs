//! Entities as part of a program: routes, commands and registration.
//!
//! Each module imports only from those before it: [`admin`], [`commands`], [`push`], [`routes`], [`registration`].

pub(crate) mod admin;
pub(crate) mod commands;
pub(crate) mod push;
pub(crate) mod registration;
pub(crate) mod routes;
