//! The entities of the box office. They are a library, so that a client in another process can use their types.

pub mod shows;
pub mod views;
pub mod wallets;
