//! Chooses the service and the workload for a seed.

use crate::services::chat::ChatService;
use crate::services::counter::CounterService;
use crate::services::kv::KvService;
use crate::services::presence::PresenceService;
use ringwork_core::module::testing::Draw;
use ringwork_runtime::storage::Durability;
use ringwork_sim::plan::{Plan, hash_of};
use ringwork_sim::service::Service;
use ringwork_sim::world::{self, Report};
use std::rc::Rc;

/// The service of that name.
fn service_named(name: &str) -> Rc<dyn Service> {
    match name {
        "counter" => Rc::new(CounterService),
        "presence" => Rc::new(PresenceService),
        "kv" => Rc::new(KvService::default()),
        _ => Rc::new(ChatService),
    }
}

/// Runs one plan.
pub fn run(plan: Plan, readable: bool) -> Report {
    let service = service_named(plan.service);
    world::run(plan, service, readable)
}

/// Three nodes without faults, except that one clock is an hour ahead, or behind for odd seeds.
pub fn with_one_wrong_clock(seed: u64) -> Plan {
    let wrong_ms = if seed.is_multiple_of(2) { 3_600_000 } else { -3_600_000 };
    Plan {
        service: "chat",
        founders: 3,
        spares: 0,
        faults: Vec::new(),
        churn: false,
        skews_ms: vec![0, 0, wrong_ms],
        ..plan_of(seed)
    }
}

/// A mutant, and the module of the history check that must find it, if any.
#[cfg(feature = "mutants")]
pub type Sought = (ringwork_core::mutant::Mutant, Option<&'static str>);

/// The run of a seed when searching for a mutant.
#[cfg(feature = "mutants")]
pub fn run_for((mutant, history): Sought, seed: u64, readable: bool) -> Report {
    match history {
        Some(module) => crate::histories::run(module, seed, readable),
        None => run(plan_for(mutant, seed), readable),
    }
}

/// The plan of a seed when searching for a mutant. Some mutants show only under one kind of fault.
#[cfg(feature = "mutants")]
fn plan_for(mutant: ringwork_core::mutant::Mutant, seed: u64) -> Plan {
    use ringwork_core::mutant::Mutant;
    use std::time::Duration;
    let only = |fault: &'static str, pause_seconds_max: u64| Plan {
        faults: vec![fault],
        fault_pause_max: Duration::from_secs(pause_seconds_max),
        spares: 0,
        ..plan_of(seed)
    };
    match mutant {
        // Few requests, because a stalled node is detected as down as soon as requests wait for it. The pauses between
        // faults give them time to write something that can be transferred.
        Mutant::IgnoreHeirsOffer => {
            Plan { spares: 2, clients: 1, pause_max: Duration::from_secs(1), ..only("to-and-fro", 8) }
        }
        // Slow transfers that are cut often, so that some resume after writes to keys that they have sent.
        Mutant::ForgetDirty => Plan {
            founders: 3,
            spares: 2,
            skews_ms: Vec::new(),
            forgets: 0,
            batch_items_max: 1,
            transfer_bytes_per_second: Some(2000),
            faults: vec!["membership", "reset", "reset", "reset", "reset", "reset"],
            ..only("reset", 1)
        },
        // The order of writes is guaranteed only while the clocks are correct.
        Mutant::ForgetRequestTime => Plan {
            skews_ms: Vec::new(),
            clients: 1,
            pause_max: Duration::from_millis(40),
            ..only("late-packets", 8)
        },
        // Slow rebuilds, so that listings overlap with them.
        Mutant::ListIncomplete => {
            Plan { service: "chat", forgets: 0, transfer_bytes_per_second: Some(4000), ..only("wipe", 5) }
        }
        // Two nodes stay to take writes. Long pauses, because degraded reads are checked only while no node is cut off.
        Mutant::NeverAskStrays => Plan {
            service: "chat",
            founders: 5,
            skews_ms: Vec::new(),
            forgets: 0,
            probes: false,
            churn: false,
            faults_for: Duration::from_secs(45),
            ..only("replicas-away", 30)
        },
        Mutant::IgnoreOldCopy => Plan { service: "chat", ..only("set-back", 5) },
        Mutant::TrustOwnClock => with_one_wrong_clock(seed),
        _ => plan_of(seed),
    }
}

/// Derives the plan from a seed.
pub fn plan_of(seed: u64) -> Plan {
    let mut plan = Plan::of(seed, |draw| if draw.one_in(3) { "counter" } else { "chat" });
    // Use a separate random generator, so that adding a service does not affect the other runs.
    if plan.service == "chat" && Draw::from_seed(seed ^ hash_of("presence")).one_in(6) {
        plan.service = "presence";
    }
    if plan.service == "chat" && Draw::from_seed(seed ^ hash_of("objects")).one_in(5) {
        plan.service = "kv";
    }
    if plan.service == "counter" {
        plan.keys += 8;
        // Read repair would hide the bugs that this service is meant to find.
        plan.reads /= 3;
    }
    // Only services with dots can reveal an actor that keeps counting after it has lost state.
    if ["counter", "kv"].contains(&plan.service)
        && plan.durability != Durability::Os
        && !plan.faults.contains(&"power-loss")
    {
        plan.faults.push("power-loss");
    }
    plan
}
