//! Writes that must not run twice: updates of counters and data types, and writes to buckets that keep siblings. Only
//! one replica is asked for each. This file chooses it, and uses the [receipt] of an idempotency
//! key so that all attempts choose the same one.

use super::receipt::{self, Receipt};
use super::{
    Kv, KvCommand, KvFailure, KvItem, KvReply, KvStore, Object, ObjectName, Operation, OperationKey, Outcome,
    Outline, PutDone, Request, Stored, outcome, unexpected_reply,
};
use ringwork_cluster::request::{Degraded, KeyRequest, Objections, Runner, WriteResult, is_supported};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::features::KEY_LOOKUPS;
use ringwork_core::knobs;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::coordination::moving;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::{Count, QuorumOptions, Refusal, Verdict};
use ringwork_platform::time::Moment;
use std::time::Duration;

/// How often a request claims its key. After each conflict it pauses for up to twice as long as before.
const CLAIMS_MAX: usize = 8;
const CLAIM_PAUSE_MS_MIN: u64 = 8;
/// How long a request waits before it goes on without a majority. A node that is only slow is back by then.
const MAJORITY_AWAITED: Duration = Duration::from_secs(1);
/// The time limit for withdrawing a claim. It is also done when the request has no time left.
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(1);

/// How long a replica is waited for that is busy with a large set, on a node that is not silent.
const BUSY_AWAITED: Duration = Duration::from_secs(5);

const UNKNOWN: KvFailure = KvFailure::Unknown { acks: 0 };

/// The requests of one write.
#[derive(Clone, Copy)]
pub(super) struct Once<'a> {
    pub(super) store: &'a KvStore,
    pub(super) request: &'a Request<'a>,
    pub(super) options: QuorumOptions,
    pub(super) ends: Moment,
}

/// An update with an idempotency key.
pub(super) struct KeyedUpdate<F> {
    pub(super) key: OperationKey,
    /// Whether a second run changes nothing. Only then may it go to another replica if the first one is down.
    pub(super) is_repeatable: bool,
    /// Builds the command for the name of the object or of its receipt.
    pub(super) command: F,
}

pub(super) fn preferring(replica: Option<PreflistEntry>) -> Runner {
    Runner::Preferred(replica.map(|replica| replica.partition))
}

impl Once<'_> {
    pub(super) fn calls(&self) -> KeyRequest<'_, Kv> {
        self.store
            .calls
            .key(self.request.name.bytes())
            .quorum(self.options)
            .within(self.store.left(self.ends))
    }

    /// The replica on this node, if it has a complete one. That cannot hang or be cut off while this node goes on.
    pub(super) fn local(&self) -> Option<PreflistEntry> {
        let node = &self.store.calls.core().node;
        self.calls().replicas().ok()?.into_iter().find(|entry| {
            (entry.node, entry.role) == (node.id, Role::Primary)
                && !node.ring.load().incomplete().contains(&entry.partition)
        })
    }

    /// The first replica that is not late. In a healthy cluster that is the same one for all nodes.
    pub(super) async fn first(&self) -> Option<PreflistEntry> {
        let first = self.calls().replicas().ok()?.first().copied();
        if first == self.local() {
            return first;
        }
        Box::pin(self.calls().quickest(&KvCommand::Head(self.request.name.clone()))).await
    }

    /// The first replica that answers, even if it is late. A second one that updates a large set makes siblings.
    /// Joining those is slow, so replicas would be late from then on.
    pub(super) async fn first_even_if_late(&self) -> Option<PreflistEntry> {
        let head = KvCommand::Head(self.request.name.clone());
        for replica in self.calls().replicas().ok()?.into_iter().filter(|entry| entry.role == Role::Primary) {
            if Some(replica) == self.local() || self.ask_patiently(&replica, &head).await.is_some() {
                return Some(replica);
            }
        }
        None
    }

    /// Sends one replica a command that changes nothing. `None` if it fails, or its node is silent.
    pub(super) async fn ask_patiently(
        &self,
        replica: &PreflistEntry,
        command: &KvCommand,
    ) -> Option<KvReply> {
        let calls = &self.store.calls;
        let within = BUSY_AWAITED.min(self.store.left(self.ends) / 2);
        tokio::select! {
            biased;
            reply = calls.sync_command(replica, command, within) => reply.ok(),
            () = calls.core().node.until_silent(replica.node) => None,
        }
    }

    pub(super) async fn nearest(&self) -> Option<PreflistEntry> {
        match self.local() {
            None => self.first().await,
            local => local,
        }
    }

    /// Reads the object at as many replicas as the write needs, up to a majority.
    pub(super) async fn read_before(&self) -> Result<Object, KvFailure> {
        match self.calls().before_write()?.read(KvCommand::Get(self.request.name.clone())).await??.reply {
            KvReply::Object(item) => Ok(item.map(|item| item.object).unwrap_or_default()),
            _ => Err(unexpected_reply()),
        }
    }

    /// The same without the values, for the object or one of its receipts.
    pub(super) async fn outline_before(
        &self,
        name: &ObjectName,
        degraded: Degraded,
    ) -> Result<Outline, KvFailure> {
        match self.calls().before_write()?.read_unless(degraded, KvCommand::Head(name.clone())).await?? {
            KvReply::Outline(outline) => Ok(outline.unwrap_or_default()),
            _ => Err(unexpected_reply()),
        }
    }

    /// Runs an update at one replica, and has it replicated.
    pub(super) async fn run(&self, runner: Runner, command: KvCommand) -> Result<Outcome, KvFailure> {
        let mut objections = Objections::default();
        let outcome = outcome(self.calls().by(runner).run_checked(command, &mut objections).await?)?;
        let lacks_parts =
            objections.replies.contains(&KvReply::Object(None)) && !planted(Mutant::IgnoreMissingParts);
        let Some(replica) = objections.ran_at.filter(|_| lacks_parts) else { return Ok(outcome) };

        // A replica that has confirmed has stored nothing, because it needs the whole object.
        let resent = self.store.statistics.resends.run(
            self.request.name,
            (replica, self.options),
            self.resend(replica),
        );
        let resent = Box::pin(tokio::time::timeout(self.store.left(self.ends), resent)).await;
        resent.unwrap_or(Err(UNKNOWN)).map(|()| outcome)
    }

    /// Sends the replicas the whole object that one of them has.
    async fn resend(&self, from: PreflistEntry) -> Result<(), KvFailure> {
        let get = KvCommand::Get(self.request.name.clone());
        match self.store.calls.sync_command(&from, &get, self.store.left(self.ends)).await {
            Ok(KvReply::Object(Some(whole))) => self.replicate(whole.object).await.map(drop),
            _ => Err(UNKNOWN),
        }
    }

    /// Sends the replicas an object that includes the write.
    async fn replicate(&self, object: Object) -> Result<PutDone, KvFailure> {
        let item = KvItem { name: self.request.name.clone(), object: object.clone() };
        let WriteResult { verdict, acks, nodes, alone, .. } = self.calls().merge(item).await?;

        let (siblings, existed) = (object.len(), !object.is_dead());
        let stored = Stored { object: Some(object), siblings, many_siblings: false, existed };
        (verdict == Verdict::Done)
            .then_some(PutDone { stored, acks, nodes, alone })
            .ok_or(KvFailure::Unknown { acks })
    }

    /// The name of the key's receipt; `None` while a member does not know receipts.
    async fn receipt_name(&self, key: OperationKey) -> Option<ObjectName> {
        let is_known = is_supported(&self.store.calls.core().node, KEY_LOOKUPS, self.ends).await;
        self.request.name.receipt(key).filter(|_| is_known && !planted(Mutant::SkipReceipts))
    }

    /// Whether an earlier update with this key was done, or may have been.
    pub(super) async fn was_tried(&self, key: Option<OperationKey>) -> Result<bool, KvFailure> {
        let Some(key) = key else { return Ok(false) };
        let Some(name) = self.receipt_name(key).await else { return Ok(false) };
        let receipt = self.read_receipt(&name).await?;
        Ok(receipt.done.is_some() || !receipt.claimed.is_empty())
    }

    /// Runs an update unless that was done before.
    pub(super) async fn run_keyed(
        &self,
        update: KeyedUpdate<impl Fn(ObjectName) -> KvCommand>,
    ) -> Result<PutDone, KvFailure> {
        let Some(name) = self.receipt_name(update.key).await else {
            let command = (update.command)(self.request.name.clone());
            return self.run(preferring(self.first().await), command).await?.done();
        };

        for round in 0..knobs::bound("claims of a key", CLAIMS_MAX) {
            let attempt = Operation::of(self.store.calls.core().node.stamp_above(HybridTime::default()));
            let pause = match self.run_round(&update, &name, &attempt).await {
                Ok(Some(done)) => return Ok(done),
                Ok(None) => Duration::from_millis(attempt.name % (CLAIM_PAUSE_MS_MIN << round)),
                // The claims have lost their majority, which the client has not asked for.
                Err(KvFailure::Refused(Refusal::Primaries { .. })) if !self.needs_primaries()? => {
                    MAJORITY_AWAITED
                }
                Err(failure) => return Err(failure),
            };
            tokio::time::sleep(pause.min(self.store.left(self.ends))).await;
        }
        Err(UNKNOWN)
    }

    /// Reads the receipt `name`, and does what it allows. `None` if it has to be read again.
    async fn run_round(
        &self,
        update: &KeyedUpdate<impl Fn(ObjectName) -> KvCommand>,
        name: &ObjectName,
        attempt: &Operation,
    ) -> Result<Option<PutDone>, KvFailure> {
        let claims = self.for_claims()?;
        let receipt = claims.read_receipt(name).await?;
        if let Some(write) = &receipt.done {
            return self.confirm(write).await.map(Some);
        }

        let Some(replica) = self.replica_for(&receipt, update.is_repeatable).await? else { return Ok(None) };
        self.attempt(update, name, attempt, replica, &claims).await
    }

    /// Whether the client has asked for primaries.
    fn needs_primaries(&self) -> Result<bool, KvFailure> {
        Ok(self.request.quorums.write(self.request.props)?.pw.is_some_and(|pw| pw.of(1) > 0))
    }

    /// Claims exclude each other only at a majority of the primaries. So they need that whenever it seems to be up.
    fn for_claims(&self) -> Result<Self, KvFailure> {
        let primaries = self.calls().replicas()?.iter().filter(|entry| entry.role == Role::Primary).count();
        let (majority, n) = (Count::Quorum, self.request.props.n_val);
        let strict = QuorumOptions { w: Some(majority), pw: Some(majority), dw: None, ..self.options };
        Ok(if primaries >= majority.of(n) { Self { options: strict, ..*self } } else { *self })
    }

    /// The replicas with a claim that an update has to respect.
    fn claimed(&self, receipt: &Receipt, is_repeatable: bool) -> Result<Vec<PreflistEntry>, KvFailure> {
        let mut replicas = self.calls().replicas()?.into_vec();
        let has_primary = replicas.iter().any(|entry| entry.role == Role::Primary);
        replicas.retain(|entry| {
            receipt.claimed.contains(&entry.partition) && (entry.role == Role::Primary || !has_primary)
        });

        // Only the replica that is down knows whether it has done the update.
        if !is_repeatable && replicas.len() < receipt.claimed.len() { Err(UNKNOWN) } else { Ok(replicas) }
    }

    /// The replica to claim the key for; `None` while the claims of other attempts are in conflict.
    async fn replica_for(
        &self,
        receipt: &Receipt,
        is_repeatable: bool,
    ) -> Result<Option<PreflistEntry>, KvFailure> {
        Ok(match self.claimed(receipt, is_repeatable)?[..] {
            [] => self.nearest().await,
            [only] => Some(only),
            _ => None,
        })
    }

    /// Claims the key for a replica, and runs the update there. `None` if the receipt has to be read again.
    async fn attempt(
        &self,
        update: &KeyedUpdate<impl Fn(ObjectName) -> KvCommand>,
        name: &ObjectName,
        attempt: &Operation,
        replica: PreflistEntry,
        claims: &Self,
    ) -> Result<Option<PutDone>, KvFailure> {
        let [claim, withdrawal] = receipt::claim(name, attempt, &replica);
        let is_ours = |receipt: &Receipt| {
            let rivals = self.claimed(receipt, update.is_repeatable);
            receipt.done.is_none()
                && rivals.is_ok_and(|all| all.iter().all(|other| other.partition == replica.partition))
        };

        let result = match claims.write_claim(claim).await {
            Ok(receipt) if is_ours(&receipt) => {
                let may_run_twice = !update.is_repeatable && receipt.has_moved(&replica);
                let runner = if may_run_twice { Runner::OnlyComplete } else { Runner::Only };
                match self.run(runner(replica), (update.command)(name.clone())).await {
                    Err(KvFailure::Refused(why)) if why == Refusal::Incomplete || why == moving() => Ok(None),
                    ran => ran.map(|outcome| outcome.done().ok()),
                }
            }
            lost => lost.map(|_| None),
        };
        if !matches!(result, Ok(Some(_)) | Err(KvFailure::Unknown { .. })) {
            // If this fails, later attempts go to this replica, which is safe.
            let options = QuorumOptions { pw: None, ..claims.options };
            claims.calls().quorum(options).within(WITHDRAWN_WITHIN).merge(withdrawal).await?;
        }
        result
    }

    /// Writes a claim, and returns the receipt as it is afterwards.
    async fn write_claim(&self, claim: KvItem) -> Result<Receipt, KvFailure> {
        let (name, why) = (claim.name.clone(), "too few replicas have confirmed the idempotency key");
        match self.calls().merge(claim).await?.verdict {
            Verdict::Done => self.read_receipt(&name).await,
            Verdict::Refused(refusal) => Err(KvFailure::Refused(refusal)),
            Verdict::Declined | Verdict::Unknown => {
                Err(KvFailure::Refused(Refusal::Unavailable(why.to_owned())))
            }
        }
    }

    async fn read_receipt(&self, name: &ObjectName) -> Result<Receipt, KvFailure> {
        // A client that asks for primaries prefers a refusal to a doubt.
        let degraded = if self.needs_primaries()? { Degraded::Refused } else { Degraded::AllowedWhileDown };
        Ok(Receipt::of(&self.outline_before(name, degraded).await?.context()))
    }

    /// Acknowledges a write that an earlier attempt has done. That attempt may have left too few copies.
    async fn confirm(&self, write: &CausalContext) -> Result<PutDone, KvFailure> {
        let quorum = self.request.quorums.read(self.request.props)?.first;
        match self.store.read_observed(self.request, write, quorum, self.ends).await {
            Ok(object) if object.context().descends(write) => self.replicate(object).await,
            _ => Err(UNKNOWN),
        }
    }
}
