//! Batched UDP: many datagrams of one size and one remote address in one system call (`UDP_SEGMENT`, `UDP_GRO`).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::slice::Chunks;

use nix::errno::Errno;
use nix::sys::socket::sockopt::UdpGroSegment;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt,
};
use rustix::net::sockopt;

/// The kernel's `UDP_MAX_SEGMENTS` before Linux 6.9.
const MAX_SEGMENTS: usize = 64;
const MAX_PAYLOAD: usize = 65_507;
/// A datagram up to this size is never added to a batch of larger ones. A virtual link can drop a batch as a whole,
/// and the tiny control probe must not be lost together with the large [MTU probe](super::mtu) before it.
const TINY_BYTES: usize = 48;
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

pub(super) fn bind(address: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    // Clear the "don't fragment" bit. If a path has a smaller MTU than expected, packets are then fragmented, which is
    // slow, rather than dropped.
    sockopt::set_ip_mtu_discover(&socket, sockopt::Ipv4PathMtuDiscovery::DONT)?;
    let _optional_tuning = (
        sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER_BYTES),
        sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER_BYTES),
        setsockopt(&socket, UdpGroSegment, &true),
    );
    Ok(socket)
}

pub(super) struct Reader<'a> {
    socket: &'a UdpSocket,
    buffer: Vec<u8>,
    control: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(socket: &'a UdpSocket) -> Self {
        Self {
            socket,
            buffer: vec![0; 1 << 16],
            control: vec![0; 64],
        }
    }

    /// The next datagrams of one sender, if any are waiting.
    pub(super) fn read(&mut self) -> Option<(SocketAddrV4, Chunks<'_, u8>)> {
        let mut buffers = [IoSliceMut::new(&mut self.buffer)];
        let (socket, control) = (self.socket.as_raw_fd(), Some(&mut self.control[..]));
        let message = recvmsg::<SockaddrIn>(socket, &mut buffers, control, MsgFlags::empty()).ok()?;
        let (from, length) = (message.address?.into(), message.bytes);
        let mut size = length;
        for control in message.cmsgs().ok()? {
            if let ControlMessageOwned::UdpGroSegments(segment) = control {
                size = usize::try_from(segment).ok()?;
            }
        }
        Some((from, self.buffer[..length].chunks(size.max(1))))
    }
}

/// Collects datagrams. One that cannot be sent is lost, as on any link.
pub(super) struct Writer<'a> {
    socket: &'a UdpSocket,
    buffer: Vec<u8>,
    /// The destination and the segment size of the buffered datagrams.
    batch: Option<(SocketAddrV4, usize)>,
    supports_gso: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(socket: &'a UdpSocket) -> Self {
        Self {
            socket,
            buffer: Vec::with_capacity(MAX_PAYLOAD),
            batch: None,
            // A kernel without GSO would ignore the control message and send one large datagram.
            supports_gso: setsockopt(socket, nix::sys::socket::sockopt::UdpGsoSegment, &0).is_ok(),
        }
    }

    pub(super) fn push(&mut self, to: SocketAddrV4, datagram: &[u8]) {
        let buffered_bytes = self.buffer.len();
        // Only the last segment may be shorter.
        let fits = self.batch.is_some_and(|(address, size)| {
            address == to
                && (size.min(TINY_BYTES + 1)..=size).contains(&datagram.len())
                && buffered_bytes.is_multiple_of(size)
                && buffered_bytes + datagram.len() <= MAX_PAYLOAD.min(size * MAX_SEGMENTS)
        });
        if !fits {
            self.flush();
            self.batch = Some((to, datagram.len()));
        }
        self.buffer.extend_from_slice(datagram);
    }

    pub(super) fn flush(&mut self) {
        let Some((to, size)) = self.batch.take() else {
            return;
        };
        if !(self.supports_gso && self.buffer.len() > size && self.send_segmented(to, size)) {
            for datagram in self.buffer.chunks(size) {
                let _dropped_on_error = self.socket.send_to(datagram, to);
            }
        }
        self.buffer.clear();
    }

    /// False if the datagrams must be sent one by one.
    fn send_segmented(&self, to: SocketAddrV4, size: usize) -> bool {
        let size = u16::try_from(size).unwrap_or(u16::MAX);
        let sent = sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(&self.buffer)],
            &[ControlMessage::UdpGsoSegments(&size)],
            MsgFlags::empty(),
            Some(&SockaddrIn::from(to)),
        );
        // The route's link has no checksum offload, or the segments need fragmenting.
        !matches!(sent, Err(Errno::EIO | Errno::EINVAL | Errno::EMSGSIZE))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_tiny_datagram_does_not_share_a_batch_with_a_large_one() {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let SocketAddr::V4(to) = socket.local_addr().unwrap() else {
            unreachable!()
        };
        for (second, batch) in [(TINY_BYTES, TINY_BYTES), (64, 1456)] {
            let mut writer = Writer::new(&socket);
            writer.push(to, &[0; 1456]);
            writer.push(to, &vec![0; second]);
            assert_eq!(writer.batch, Some((to, batch)));
        }
    }

    #[test]
    fn batches_keep_the_boundaries_and_the_order_of_datagrams() {
        let [sender, receiver] = [(); 2].map(|()| bind("127.0.0.1:0".parse().unwrap()).unwrap());
        let SocketAddr::V4(to) = receiver.local_addr().unwrap() else {
            unreachable!()
        };
        receiver.set_nonblocking(false).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let sizes = [&[1456; 50][..], &[100, 100, 1456, 32, 148], &[96; 70]].concat();
        let sent: Vec<Vec<u8>> = (0..).zip(sizes).map(|(index, size)| vec![index; size]).collect();
        let mut writer = Writer::new(&sender);
        sent.iter().for_each(|datagram| writer.push(to, datagram));
        writer.flush();
        let (mut reader, mut received) = (Reader::new(&receiver), Vec::new());
        while received.len() < sent.len() {
            received.extend(reader.read().expect("more datagrams").1.map(<[u8]>::to_vec));
        }
        assert_eq!(received, sent);
    }
}
