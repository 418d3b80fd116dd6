//! A UDP relay that simulates limited bandwidth and partitions.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::testbed::any_port;

/// The queue length per direction, in packets, as in a router.
const QUEUE: usize = 128;
/// The largest UDP payload on Ethernet. Larger ones are dropped, which path MTU discovery must tolerate.
const MAX_PAYLOAD: usize = 1472;

/// Forwards packets to a target, and its responses back to each sender.
pub struct Relay {
    pub address: SocketAddr,
    is_cut: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Relay {
    /// Relays to `to`, at up to `bytes_per_second` in each direction.
    pub async fn new(to: SocketAddr, bytes_per_second: u64) -> Self {
        let front = Arc::new(UdpSocket::bind(any_port()).await.unwrap());
        let address = front.local_addr().unwrap();
        let is_cut = Arc::new(AtomicBool::new(false));
        let task = tokio::spawn(relay(front, to, bytes_per_second, Arc::clone(&is_cut)));
        Self {
            address,
            is_cut,
            task,
        }
    }

    /// Starts or ends a partition.
    pub fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn relay(front: Arc<UdpSocket>, to: SocketAddr, bytes_per_second: u64, is_cut: Arc<AtomicBool>) {
    let mut paths: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut buffer = vec![0; 65_536];
    loop {
        let Ok((length, from)) = front.recv_from(&mut buffer).await else {
            continue;
        };
        let packet = buffer[..length].to_vec();
        if is_cut.load(Ordering::Relaxed) || length > MAX_PAYLOAD {
            continue;
        }
        let path = match paths.entry(from) {
            Entry::Occupied(path) => path.into_mut(),
            Entry::Vacant(path) => path.insert(open(&front, from, to, bytes_per_second, &is_cut).await),
        };
        // A full queue drops the packet.
        let _ = path.try_send(packet);
    }
}

/// Opens the forward and return paths for one sender.
async fn open(
    front: &Arc<UdpSocket>,
    from: SocketAddr,
    to: SocketAddr,
    bytes_per_second: u64,
    is_cut: &Arc<AtomicBool>,
) -> mpsc::Sender<Vec<u8>> {
    let back = Arc::new(UdpSocket::bind(any_port()).await.unwrap());
    back.connect(to).await.unwrap();
    let outbound = paced(Arc::clone(&back), None, bytes_per_second);
    let inbound = paced(Arc::clone(front), Some(from), bytes_per_second);
    let is_cut = Arc::clone(is_cut);
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(length) = back.recv(&mut buffer).await {
            if !is_cut.load(Ordering::Relaxed) && length <= MAX_PAYLOAD {
                let _ = inbound.try_send(buffer[..length].to_vec());
            }
        }
    });
    outbound
}

/// A rate-limited packet queue.
fn paced(socket: Arc<UdpSocket>, to: Option<SocketAddr>, bytes_per_second: u64) -> mpsc::Sender<Vec<u8>> {
    let (sender, mut packets) = mpsc::channel::<Vec<u8>>(QUEUE);
    tokio::spawn(async move {
        let mut free_at = Instant::now();
        while let Some(packet) = packets.recv().await {
            // Timers have millisecond resolution, so packets may leave slightly early.
            if free_at > Instant::now() + Duration::from_millis(2) {
                tokio::time::sleep_until(free_at).await;
            }
            let transmit_time = Duration::from_nanos(packet.len() as u64 * 1_000_000_000 / bytes_per_second);
            free_at = free_at.max(Instant::now()) + transmit_time;
            let _ = match to {
                Some(to) => socket.send_to(&packet, to).await,
                None => socket.send(&packet).await,
            };
        }
    });
    sender
}
