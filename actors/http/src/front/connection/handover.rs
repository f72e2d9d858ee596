//! Lets a handler take its connection away from the HTTP library, whose buffers are too large for an idle WebSocket.

use super::{ClientStream, Connection, Exchange};
use crate::front::Problem;
use actix_web::HttpRequest;
use futures_util::future::LocalBoxFuture;
use std::any::Any;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client's connection, after decryption.
pub trait RawStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> RawStream for T {}

pub(super) type Successor = Box<dyn FnOnce(Box<dyn RawStream + Send>) -> LocalBoxFuture<'static, ()>>;

/// Drops the request, and runs `serve`, which also writes the answer. It returns only if there is no connection.
pub async fn take_connection(
    request: &HttpRequest,
    serve: impl FnOnce(Box<dyn RawStream + Send>) -> LocalBoxFuture<'static, ()> + 'static,
) -> Problem {
    let Some(exchange) = request.conn_data::<Rc<Exchange>>() else {
        return Problem::failed("this connection cannot change its protocol");
    };
    exchange.successor.set(Some(Box::new(serve)));
    std::future::pending().await
}

/// A connection while the library has it.
pub(crate) struct Lent<Io>(pub(crate) Rc<RefCell<Connection<Io>>>);

impl<Io: RawStream + 'static> Connection<Io> {
    pub(crate) async fn lend<F: Future>(self, library: impl FnOnce(Lent<Io>) -> F) {
        let (exchange, shared) = (self.exchange(), Rc::new(RefCell::new(self)));
        let mut serving = Box::pin(library(Lent(shared.clone())));

        // The library polls its handlers itself, so nobody has to be woken.
        let successor = poll_fn(move |context| match serving.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => exchange.successor.take().map_or(Poll::Pending, |it| Poll::Ready(Some(it))),
        });
        let Some(successor) = successor.await else { return };

        let Some(stream) =
            Rc::into_inner(shared).and_then(|connection| connection.into_inner().into_stream())
        else {
            return;
        };
        successor(stream).await;
    }

    /// `None` for the streams of simulations.
    fn into_stream(self) -> Option<Box<dyn RawStream + Send>> {
        // A node that stops would wait for the dropped request.
        self.exchange.unflushed.take();
        <Box<dyn Any>>::downcast::<ClientStream>(Box::new(self.io)).ok()?.into_raw()
    }
}

impl<Io: RawStream> AsyncRead for Lent<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_read(context, into)
    }
}

impl<Io: RawStream> AsyncWrite for Lent<Io> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_shutdown(context)
    }
}
