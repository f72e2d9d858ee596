//! Shares the writes of one event to many sockets with a thread of the pool. They are most of its time.
//!
//! The worker takes from the same queue, so a busy pool delays nothing.

use crate::front::RawStream;
use bytes::{Buf, BytesMut};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::{Spawner, spawn};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use tokio::io::AsyncWrite;

/// The pool is asked when so many writes wait. The worker lets other tasks run after as many.
const BATCH_WRITES: usize = 32;

/// A connection that any thread can write to.
pub(super) struct SharedStream {
    pub(super) stream: Box<dyn RawStream + Send>,
    /// These come before all other output. The socket's own task can take them back at any time.
    pub(super) queued: BytesMut,
    pub(super) needs_flush: bool,
    /// Of that task, while the socket is in the queue. So the queue has each socket at most once.
    waker: Option<Waker>,
}

impl SharedStream {
    pub(super) fn new(stream: Box<dyn RawStream + Send>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { stream, queued: BytesMut::new(), needs_flush: false, waker: None }))
    }

    /// Tries once. The socket's own task deals with a rest or an error.
    fn write_queued(&mut self) {
        let Some(waker) = self.waker.take().filter(|_| !self.queued.is_empty()) else { return };
        let (mut stream, context) = (Pin::new(&mut self.stream), &mut Context::from_waker(&waker));
        if let Poll::Ready(Ok(written)) = stream.as_mut().poll_write(context, &self.queued) {
            self.queued.advance(written);
        }

        self.needs_flush =
            !self.queued.is_empty() || !matches!(stream.poll_flush(context), Poll::Ready(Ok(())));
        if self.needs_flush { waker.wake() } else { self.queued = BytesMut::new() }
    }
}

#[derive(Default)]
struct Queue {
    streams: VecDeque<Weak<Mutex<SharedStream>>>,
    /// Whether the worker, and whether the pool, will look at it again.
    is_served: [bool; 2],
}

const WORKER: usize = 0;
const POOL: usize = 1;

thread_local! {
    static QUEUE: Arc<Mutex<Queue>> = Arc::default();
}

/// Returns false if the queue is empty.
fn write_next(queue: &Mutex<Queue>, writer: usize) -> bool {
    let next = {
        let mut queue = locked(queue);
        queue.is_served[writer] = !queue.streams.is_empty();
        queue.streams.pop_front()
    };
    next.as_ref().and_then(Weak::upgrade).inspect(|stream| locked(stream).write_queued());
    next.is_some()
}

/// Has the `queued` bytes of a stream written soon.
pub(super) fn enqueue(stream: &Arc<Mutex<SharedStream>>, waker: &Waker, spawner: &Spawner) {
    if locked(stream).waker.replace(waker.clone()).is_some() {
        return;
    }

    let queue = QUEUE.with(Arc::clone);
    let [needs_worker, needs_pool] = {
        let Queue { streams, is_served } = &mut *locked(&queue);
        streams.push_back(Arc::downgrade(stream));
        [(WORKER, 1), (POOL, BATCH_WRITES)]
            .map(|(writer, least)| streams.len() >= least && !std::mem::replace(&mut is_served[writer], true))
    };

    if needs_pool {
        let shared = queue.clone();
        if spawner.on_pool(move || while write_next(&shared, POOL) {}).is_err() {
            locked(&queue).is_served[POOL] = false;
        }
    }
    if needs_worker {
        spawn(async move {
            while (0..BATCH_WRITES).all(|_| write_next(&queue, WORKER)) {
                tokio::task::yield_now().await;
            }
        });
    }
}
