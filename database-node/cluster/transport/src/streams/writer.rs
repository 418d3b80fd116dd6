//! Writes envelopes to a stream.

use bytes::Bytes;
use pliantdb_cluster::wire::{Envelope, Peer};
use pliantdb_core::protocol::prefix;
use quinn::{Connection, SendStream};

use crate::connection::hello::Identity;
use crate::counters::{AtomicCounters, DropReason};
use crate::streams::framing::{MAX_ENVELOPE, StreamKind};
use crate::streams::outbox::{Class, Outbox};

/// Sends one class of queued messages on a dedicated stream until it fails, and returns the reason.
pub(crate) async fn write(
    connection: &Connection,
    outbox: &Outbox,
    class: Class,
    from: Identity,
    to: Peer,
    counters: &AtomicCounters,
) -> String {
    match write_all(connection, outbox, class, from, to, counters).await {
        Ok(never) => match never {},
        Err(reason) => reason,
    }
}

async fn write_all(
    connection: &Connection,
    outbox: &Outbox,
    class: Class,
    from: Identity,
    to: Peer,
    counters: &AtomicCounters,
) -> Result<std::convert::Infallible, String> {
    let mut stream = connection.open_uni().await.map_err(|error| error.to_string())?;
    // Higher priorities are sent first. Large requests and responses have priority 0.
    let priority = match class {
        Class::Control => 2,
        Class::Log => 1,
        Class::Bulk => -1,
    };
    stream.set_priority(priority).map_err(|error| error.to_string())?;
    stream
        .write_all(&[StreamKind::Envelopes as u8])
        .await
        .map_err(|error| error.to_string())?;
    loop {
        outbox.wait_for(class).await;
        let messages = outbox.take(class);
        let count = messages.len();
        let envelope = Envelope {
            cluster: from.cluster,
            from: from.peer,
            to,
            messages,
        };
        let bytes = envelope.encode().map_err(|error| error.to_string())?;
        drop(envelope);
        if bytes.len() > MAX_ENVELOPE {
            counters.dropped(DropReason::TooLarge, count);
            tracing::error!(
                bytes = bytes.len(),
                limit = MAX_ENVELOPE,
                ?to,
                "dropped an oversized message to a peer; its group cannot make progress"
            );
            continue;
        }
        let length = bytes.len();
        send(&mut stream, bytes).await?;
        counters.sent(count, length);
    }
}

async fn send(stream: &mut SendStream, bytes: Vec<u8>) -> Result<(), String> {
    let length = prefix(&bytes).map_err(|error| error.to_string())?;
    let mut framed = [Bytes::copy_from_slice(&length), Bytes::from(bytes)];
    let written = stream.write_all_chunks(&mut framed).await;
    written.map_err(|error| error.to_string())
}
