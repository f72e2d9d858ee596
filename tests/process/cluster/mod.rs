//! Several nodes on one machine, run as an operator would. Tests cluster formation, service while nodes are killed,
//! paused or cut off, and the stored data afterwards.

mod backup;
mod by_hand;
mod changes;
mod cut;
#[allow(dead_code)] // shared with tests/long
mod disks;
#[allow(dead_code)] // shared with tests/long
mod fill;
mod founding;
#[allow(dead_code)] // shared with tests/long
pub(crate) mod harness;
mod identities;
#[allow(dead_code)] // shared with tests/long
mod kv_client;
mod late_copies;
#[allow(dead_code)] // shared with tests/long
mod load;
mod namespaces;
mod objects;
mod quorums;
mod replacement;
mod restart;
mod search;
mod settings;
#[allow(dead_code)] // shared with tests/long
mod steps;
mod stored;
mod upgrade;
mod versions;
