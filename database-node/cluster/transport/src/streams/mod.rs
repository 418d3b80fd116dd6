//! The envelopes and requests that travel on the streams of a connection.

pub(crate) mod channel;
pub(crate) mod framing;
pub(crate) mod outbox;
pub(crate) mod pool;
pub(crate) mod reader;
pub(crate) mod requests;
pub(crate) mod response;
pub(crate) mod writer;
