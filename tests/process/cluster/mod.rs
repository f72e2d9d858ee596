//! Several nodes on one machine, run as an operator would. Tests cluster formation, service while nodes are killed,
//! paused or cut off, and the stored data afterwards.

mod by_hand;
mod changes;
mod cut;
mod deaths;
mod disks;
mod fill;
mod founding;
pub(crate) mod harness;
mod identities;
mod kv_client;
mod kv_listing;
mod large;
mod listing;
mod load;
mod moving;
mod namespaces;
mod objects;
mod quorums;
mod repair;
mod replacement;
mod restart;
mod searches;
mod settings;
mod stored;
mod upgrade;
mod versions;
