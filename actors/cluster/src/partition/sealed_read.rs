//! Reads of partitions that have sealed generations on this node. The data in these was acknowledged, and no other node
//! has it until it has been sent to the holder. Each generation replies like a replica of its own, and the replies are
//! joined like those of replicas. This module decides nothing about quorums: the coordinator gets one reply.

use crate::context::node_core::NodeCore;
use crate::partition::messages::{ReplyTo, Request, Sink, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use ringwork_core::clock::hybrid::{HybridTime, Stamp};
use ringwork_core::handoff::GenerationId;
use ringwork_core::ids::{Dot, Partition, ReplicaId};
use ringwork_core::internal::Horizon;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::keyspace::{Keyspace, Snapshot};
use ringwork_core::module::vnode::{After, Host, Outcome, Turn, TurnPlace, Vnode};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

/// Collects the reply of the serving vnode, then reads the sealed generations, and joins all replies.
struct SealedRead<V: Vnode> {
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    sealed: Vec<GenerationId>,
    command: V::Command,
    reply: Mutex<Option<ReplyTo<V>>>,
}

/// Wraps a read so that both the vnode and the sealed generations answer it. Any other request, and one for a partition
/// without sealed generations, stays unchanged.
pub(crate) fn with_sealed<V: Vnode>(
    service: &Arc<ServiceCore<V>>,
    partition: Partition,
    request: &mut Request<V>,
) {
    let Task::Read(command) = &request.task else { return };
    let sealed = service.node.generations.sealed(partition);
    if sealed.is_empty() {
        return;
    }
    let command = command.clone();
    let reply = Mutex::new(Some(std::mem::replace(&mut request.reply, ReplyTo::nobody())));
    let joined = Arc::new(SealedRead { service: service.clone(), partition, sealed, command, reply });
    request.reply = ReplyTo::new(joined, 0);
}

impl<V: Vnode> Sink<V> for SealedRead<V> {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let Some(reply) = locked(&self.reply).take() else { return };
        let VnodeAnswer::Reply { reply: live, complete } = answer else { return reply.answer(answer) };

        let service = self.service.clone();
        let partition = self.partition;
        let sealed = self.sealed.clone();
        let command = self.command.clone();
        let spawner = service.node.spawner.clone();
        let holder = Arc::new(Mutex::new(Some(reply)));
        let inner = holder.clone();
        let take = |slot: &Mutex<Option<ReplyTo<V>>>| locked(slot).take();

        let queued = spawner.on_pool(move || {
            let Some(reply) = take(&inner) else { return };
            let read = AssertUnwindSafe(|| read_all(&service, partition, &sealed, &command, live));
            reply.answer(match catch_unwind(read) {
                Ok(Ok(joined)) => VnodeAnswer::Reply { reply: joined, complete },
                Ok(Err(why)) => VnodeAnswer::Refused(Refusal::Unavailable(why)),
                Err(_) => VnodeAnswer::Refused(Refusal::Unavailable("a read of hints panicked".to_owned())),
            });
        });
        if queued.is_err()
            && let Some(reply) = take(&holder)
        {
            reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
        }
    }
}

fn read_all<V: Vnode>(
    service: &ServiceCore<V>,
    partition: Partition,
    sealed: &[GenerationId],
    command: &V::Command,
    live: V::Reply,
) -> Result<V::Reply, String> {
    let node = &service.node;
    let mut replies = vec![live];
    {
        // Sealed generations are not removed while they are read.
        let _stays = node.generations.reading();
        let still = node.generations.sealed(partition);
        for generation in sealed {
            if !still.contains(generation) {
                // The generation was sent to its holder or merged here after the vnode had replied. Its data may be
                // missing in all replies, so the read has to be repeated.
                return Err(Reason::HintsMoved.to_string());
            }
            if let Some(reply) = read_one(service, partition, *generation, command.clone())? {
                replies.push(reply);
            }
        }
    }
    let resolution = V::resolve(command, &replies);
    resolution.map(|resolution| resolution.reply).ok_or_else(|| "the answers cannot be joined".to_owned())
}

fn read_one<V: Vnode>(
    service: &ServiceCore<V>,
    partition: Partition,
    generation: GenerationId,
    command: V::Command,
) -> Result<Option<V::Reply>, String> {
    let node = &service.node;
    let opened = node.generations.open(V::SERVICE, partition, generation.number);
    let Some(opened) = opened.map_err(|error| error.to_string())? else { return Ok(None) };
    let snapshot = Snapshot::of(&opened.tree);
    let (handle, host) = Keyspace::new(opened);
    let mut vnode = V::init(partition, &service.config, handle).map_err(|error| error.to_string())?;
    let place = TurnPlace { now_ms: node.clock.wall_ms(), partition, ring_size: node.ring.load().size() };
    let mut reader = Reader(node);
    let mut turn = Turn::new(&mut reader, place);
    let outcome = vnode.handle_command(command, &mut turn).map_err(|error| error.to_string())?;
    // A read changes nothing. If it has staged writes nevertheless, they are discarded.
    host.discard();
    match outcome {
        Outcome::Reply(reply) => Ok(Some(reply)),
        Outcome::Offload(work) => match work(&snapshot).map_err(|error| error.to_string())? {
            After::Reply(reply) => Ok(Some(reply)),
            After::Command(_) => Err("a read asks for a further command".to_owned()),
        },
        Outcome::Nothing => Ok(None),
    }
}

/// The host for a turn that only reads.
struct Reader<'a>(&'a NodeCore);

impl Host for Reader<'_> {
    fn stamp_above(&mut self, above: HybridTime) -> Stamp {
        self.0.stamp_above(above)
    }

    fn horizon(&self) -> Option<Horizon> {
        Some(self.0.horizon())
    }

    fn dot(&mut self) -> Dot {
        // Nothing of this turn is kept, so no other vnode will see this dot.
        Dot { actor: ReplicaId(0), counter: 0 }
    }
}
