//! Loopback proxies that hold all traffic after a number of bytes, so that a test can act in the middle of a transfer.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{sleep, spawn};

use super::{POLL_INTERVAL, urls};

pub(super) struct Gate {
    addresses: Vec<SocketAddr>,
    /// The bytes that may still pass, in both directions of all connections together.
    budget: Arc<AtomicUsize>,
}

impl Gate {
    /// Starts one open proxy for each server.
    pub(super) fn new(servers: &[SocketAddr]) -> Self {
        let budget = Arc::new(AtomicUsize::new(usize::MAX));
        let addresses = servers
            .iter()
            .map(|server| proxy(*server, Arc::clone(&budget)))
            .collect();
        Self { addresses, budget }
    }

    pub(super) fn urls(&self) -> String {
        urls(&self.addresses)
    }

    pub(super) fn close_after(&self, bytes: usize) {
        self.budget.store(bytes, Ordering::SeqCst);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.budget.load(Ordering::SeqCst) == 0
    }

    pub(super) fn open(&self) {
        self.close_after(usize::MAX);
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.open();
    }
}

fn proxy(server: SocketAddr, budget: Arc<AtomicUsize>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(server) else {
                continue;
            };
            for (from, to) in [
                (client.try_clone().unwrap(), server.try_clone().unwrap()),
                (server, client),
            ] {
                let budget = Arc::clone(&budget);
                spawn(move || forward(from, to, &budget));
            }
        }
    });
    address
}

fn forward(mut from: TcpStream, mut to: TcpStream, budget: &AtomicUsize) {
    let _ = to.set_nodelay(true);
    let mut buffer = [0; 16 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let charge = |left: usize| (left > 0).then_some(left.saturating_sub(length));
        while budget
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, charge)
            .is_err()
        {
            sleep(POLL_INTERVAL);
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
