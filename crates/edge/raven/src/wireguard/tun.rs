//! Batched I/O on the TUN device: large TCP and UDP packets are split when read, and coalesced when written.

use std::io;

use raven_plan::network::{MTU_RANGE, TUNNEL_LINK};
use rustix::io::Errno;
use tun_rs::{DeviceBuilder, GROTable, IDEAL_BATCH_SIZE, SyncDevice, VIRTIO_NET_HDR_LEN};

/// The largest IP packet plus the headroom that coalescing needs.
const COALESCED_BYTES: usize = 65_535 + 2 * VIRTIO_NET_HDR_LEN;
/// The number of packets that one socket read can return.
const WRITE_BATCH: usize = 64;

pub(super) fn open() -> io::Result<SyncDevice> {
    let device = DeviceBuilder::new()
        .name(TUNNEL_LINK)
        .offload(true)
        .build_sync()?;
    device.set_nonblocking(true)?;
    device.persist()?;
    Ok(device)
}

pub(super) struct Reader<'a> {
    device: &'a SyncDevice,
    raw: Vec<u8>,
    packets: Vec<Vec<u8>>,
    sizes: Vec<usize>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(device: &'a SyncDevice) -> Self {
        let packet = || vec![0; *MTU_RANGE.end() as usize];
        Self {
            device,
            raw: vec![0; COALESCED_BYTES],
            packets: std::iter::repeat_with(packet).take(IDEAL_BATCH_SIZE).collect(),
            sizes: vec![0; IDEAL_BATCH_SIZE],
        }
    }

    /// The next packets, if any are waiting. Fails if the device is gone.
    pub(super) fn read(&mut self) -> io::Result<Option<impl Iterator<Item = &[u8]>>> {
        let count = match self
            .device
            .recv_multiple(&mut self.raw, &mut self.packets, &mut self.sizes, 0)
        {
            Ok(count) => count,
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::AGAIN | Errno::INTR) => return Ok(None),
                Some(Errno::BADFD | Errno::FAULT) => return Err(error),
                // Drop a packet that cannot be split.
                _ => 0,
            },
        };
        let packets = self.packets.iter().zip(&self.sizes).take(count);
        Ok(Some(packets.map(|(packet, size)| &packet[..*size])))
    }
}

pub(super) struct Writer<'a> {
    device: &'a SyncDevice,
    gro_table: GROTable,
    packets: Vec<Vec<u8>>,
    buffered_packets: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(device: &'a SyncDevice) -> Self {
        // Each buffer reserves room for a coalesced packet. Only the first buffer of each flow grows that large, so
        // most of this memory never becomes resident.
        let packet = || Vec::with_capacity(COALESCED_BYTES);
        Self {
            device,
            gro_table: GROTable::new(),
            packets: std::iter::repeat_with(packet).take(WRITE_BATCH).collect(),
            buffered_packets: 0,
        }
    }

    pub(super) fn push(&mut self, packet: &[u8]) {
        let buffer = &mut self.packets[self.buffered_packets];
        buffer.clear();
        buffer.resize(VIRTIO_NET_HDR_LEN, 0);
        buffer.extend_from_slice(packet);
        self.buffered_packets += 1;
        if self.buffered_packets == WRITE_BATCH {
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        let packets = &mut self.packets[..std::mem::take(&mut self.buffered_packets)];
        if !packets.is_empty() {
            // Errors are ignored here. If the device was deleted, the next read reports that.
            let _dropped_on_error =
                self.device
                    .send_multiple(&mut self.gro_table, packets, VIRTIO_NET_HDR_LEN);
        }
    }
}
