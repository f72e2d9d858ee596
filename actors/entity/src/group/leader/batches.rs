//! Runs a batch of ordered messages at their receiver. Each begins when the one before it has succeeded.

use super::Leader;
use super::calls::Invocation;
use super::mode::Work;
use crate::call::api::state::would_lose_a_field;
use crate::call::wire::protocol::{Answer, Call, Delivered, Fault, ReplyTo};
use crate::call::wire::requests::{Deliver, Question};
use crate::error::EntityError;
use ringwork_core::internal::reason::Reason;
use ringwork_platform::time::Moment;
use std::time::Duration;

/// After this time no further message begins, so that other keys get a turn.
const BATCH_WITHIN: Duration = Duration::from_millis(20);

/// What belongs to the message that runs.
pub(super) struct Batch {
    later: std::vec::IntoIter<Call>,
    delivered: usize,
    /// It counts from the end of the first message, which may have waited for its key.
    until: Option<Moment>,
    pub(super) bytes: usize,
}

impl Leader {
    pub(super) fn take_batch(&mut self, calls: Vec<Call>, arrived: Moment, deadline: Moment, reply: ReplyTo) {
        let bytes = calls.iter().skip(1).map(|call| size_of::<Call>() + call.arguments.len()).sum();
        let mut later = calls.into_iter();
        let Some(call) = later.next() else { return };

        let batch = Batch { later, delivered: 0, until: None, bytes };
        self.call(Invocation {
            batch: Some(Box::new(batch)),
            ..Invocation::new(call, arrived, deadline, reply)
        });
        self.run_next_messages();
    }

    /// The next message is only noted here. To run it would nest as deeply as the batch is long.
    pub(super) fn end_message(&mut self, ended: Invocation, mut batch: Box<Batch>, answer: Answer) {
        batch.delivered += usize::from(answer.is_ok());
        if answer.is_ok()
            && self.group.now() < *batch.until.get_or_insert(self.group.now() + BATCH_WITHIN)
            && self.group.may(Work::Request)
            && let Some(call) = batch.later.next()
        {
            return self.next_messages.push_back(Invocation { call, batch: Some(batch), ..ended });
        }

        // A later message that fails is the first one of the next batch.
        let delivered = match answer.err().filter(|_| batch.delivered == 0) {
            None => Delivered::First(batch.delivered),
            Some(Fault::ReceiptExpired(_)) => Delivered::Failed(Reason::MessageTooOld.to_string()),
            Some(Fault::Error(error)) if self.is_fault_of(&ended.call, &error) => {
                Delivered::Failed(error.to_string())
            }
            Some(fault) => return ended.reply.send(Err(fault)),
        };
        self.group.pending.reply(ended.reply, Deliver::answer(&delivered));
    }

    /// Whether another message to the key could succeed.
    fn is_fault_of(&self, call: &Call, error: &EntityError) -> bool {
        match error {
            EntityError::Refused(_) => {
                error.is_quarantined() || would_lose_a_field(error) || self.method(call).is_err()
            }
            _ => !error.is_of_the_store(),
        }
    }

    pub(super) fn run_next_messages(&mut self) {
        while let Some(next) = self.next_messages.pop_front() {
            self.call(next);
        }
    }
}
