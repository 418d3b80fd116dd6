//! Limits how many bytes a client may send before it has authenticated.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const UNLIMITED: usize = usize::MAX;

/// The bytes that a connection may still send. Clones share the counter. It starts unlimited, because HTTP has its own
/// limits.
#[derive(Debug, Clone)]
pub(crate) struct ReadBudget(Arc<AtomicUsize>);

impl Default for ReadBudget {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(UNLIMITED)))
    }
}

impl ReadBudget {
    pub(crate) fn limit(&self, bytes: usize) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Removes the limit.
    pub(crate) fn lift(&self) {
        self.limit(UNLIMITED);
    }

    fn take(&self, bytes: usize) -> io::Result<()> {
        match self.0.load(Ordering::Relaxed) {
            UNLIMITED => Ok(()),
            left if bytes <= left => {
                // Fails if the limit was lifted concurrently.
                let _ = self
                    .0
                    .compare_exchange(left, left - bytes, Ordering::Relaxed, Ordering::Relaxed);
                Ok(())
            }
            _ => Err(io::Error::other(
                "the client sent too much data before authenticating",
            )),
        }
    }
}

/// A stream whose reads fail once its budget is exhausted.
#[derive(Debug)]
pub(crate) struct LimitedStream<S> {
    stream: S,
    budget: ReadBudget,
}

impl<S> LimitedStream<S> {
    pub(crate) fn new(stream: S, budget: ReadBudget) -> Self {
        Self { stream, budget }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Poll::Ready(Ok(())) = &read {
            self.budget.take(buffer.filled().len() - before)?;
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn budget_applies_until_lifted() {
        let (mut client, server) = tokio::io::duplex(1000);
        let budget = ReadBudget::default();
        let mut server = LimitedStream::new(server, budget.clone());
        let mut read = [0; 100];
        client.write_all(&[1; 600]).await.unwrap();
        server.read_exact(&mut read).await.unwrap();
        budget.limit(250);
        server.read_exact(&mut read).await.unwrap();
        server.read_exact(&mut read).await.unwrap();
        assert!(server.read_exact(&mut read).await.is_err());
        budget.lift();
        server.read_exact(&mut read).await.unwrap();
    }
}
