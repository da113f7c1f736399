//! Loopback ports for servers that a test starts later, or starts again.
//!
//! Port 0 does not do for those: between two binds the kernel may give the port to any outgoing connection.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

/// Below the ephemeral ports of Linux (from 32768) and macOS (from 49152).
const PORTS: Range<u16> = 20_000..32_000;
/// How many consecutive ports [`free_ports`] gives.
const COUNT: u16 = 9;

/// A listener on the port before each block that was given out. It keeps other threads and test runs off the block.
static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

/// The first of nine consecutive free ports. No other test gets them while this process lives.
///
/// # Panics
/// When none are left.
pub fn free_ports() -> u16 {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let mut claims = CLAIMS.lock().expect("no allocation has panicked");
    for block in PORTS.step_by(usize::from(COUNT) + 1) {
        if let Some(claim) = bind(block)
            && (block + 1..=block + COUNT).all(|port| bind(port).is_some())
        {
            claims.push(claim);
            return block + 1;
        }
    }
    panic!("no {COUNT} consecutive ports are free in {PORTS:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_do_not_overlap_while_nobody_listens_on_them() {
        let threads = [(); 8].map(|()| std::thread::spawn(free_ports));
        let mut firsts = threads.map(|thread| thread.join().unwrap());
        firsts.sort_unstable();
        assert!(firsts.is_sorted_by(|a, b| a + COUNT <= *b), "{firsts:?}");
    }
}
