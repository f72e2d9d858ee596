//! Several nodes on one machine, run as an operator would. Tests cluster formation, service while nodes are killed,
//! paused or cut off, and the stored data afterwards.

mod automation;
mod backup;
mod by_hand;
mod changes;
mod cut;
#[allow(dead_code)] // shared with tests/long
mod disks;
mod founding;
mod half_broken;
mod identities;
mod late_copies;
mod losses;
mod namespaces;
mod new_owners;
mod objects;
mod planned_stops;
mod quorums;
mod replacement;
mod safety;
mod search;
mod security;
mod settings;
mod stored;
mod upgrade;
mod versions;
