//! The interface that gives pods a fixed address of the proxy. It is managed through rtnetlink(7), so the node does
//! not need the `ip` command.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netdevice};

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_NEWADDR: u16 = 20;
const REQUEST_WITH_ACK: u16 = 0x1 | 0x4;
const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_CREATE: u16 = 0x400;
const IFLA_IFNAME: u16 = 3;
const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_KIND: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
const IFA_F_NODAD: u8 = 2;
const IFF_UP: u32 = 1;

/// An interface with the proxy's addresses. Dropping it removes the interface, if this process created it.
#[derive(Debug)]
pub(crate) struct Interface {
    name: String,
    socket: OwnedFd,
    created: bool,
}

impl Interface {
    /// Uses the existing interface with this name, whatever its type, or creates it.
    pub(crate) fn open(name: &str, ip: IpAddr) -> io::Result<Self> {
        let mut interface = Self {
            name: name.to_owned(),
            socket: rustix::net::socket(AddressFamily::NETLINK, SocketType::RAW, None)?,
            created: false,
        };
        interface.ensure(ip)?;
        Ok(interface)
    }

    /// Adds an address, and recreates the interface if it was removed.
    pub(crate) fn ensure(&mut self, ip: IpAddr) -> io::Result<()> {
        if self.index().is_err() {
            // A bridge without ports also works if the kernel lacks the dummy driver.
            match self.create("dummy") {
                Err(Errno::OPNOTSUPP) => self.create("bridge"),
                outcome => outcome,
            }?;
            self.created = true;
        }
        let index = self.index()?;
        self.send_request(RTM_NEWLINK, 0, &link_message(index, IFF_UP))?;
        // 2 is `AF_INET`, and 10 is `AF_INET6`.
        let (family, prefix, octets) = match ip {
            IpAddr::V4(ip) => (2, 32, ip.octets().to_vec()),
            IpAddr::V6(ip) => (10, 128, ip.octets().to_vec()),
        };
        let header = [[family, prefix, IFA_F_NODAD, 0], index.to_ne_bytes()].concat();
        let mut address = [header, attribute(IFA_LOCAL, &octets)].concat();
        if ip.is_ipv6() {
            // With a preferred lifetime of 0, the kernel does not pick the address as the source of other connections.
            let lifetimes = [0, u32::MAX, 0, 0].map(u32::to_ne_bytes).concat();
            address.extend(attribute(IFA_CACHEINFO, &lifetimes));
        }
        Ok(self.send_request(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, &address)?)
    }

    fn index(&self) -> Result<u32, Errno> {
        netdevice::name_to_index(&self.socket, &self.name)
    }

    fn create(&self, kind: &str) -> Result<(), Errno> {
        let name = attribute(IFLA_IFNAME, format!("{}\0", self.name).as_bytes());
        let info = attribute(IFLA_LINKINFO, &attribute(IFLA_INFO_KIND, kind.as_bytes()));
        self.send_request(
            RTM_NEWLINK,
            NLM_F_CREATE,
            &[link_message(0, 0), name, info].concat(),
        )
    }

    /// Sends a netlink request. The kernel replies before `send` returns, so this does not block.
    fn send_request(&self, kind: u16, flags: u16, payload: &[u8]) -> Result<(), Errno> {
        let length = u32::try_from(16 + payload.len()).map_err(|_| Errno::MSGSIZE)?;
        let flags = flags | REQUEST_WITH_ACK;
        let message = [
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            &[0; 8],
            payload,
        ];
        rustix::net::send(&self.socket, &message.concat(), SendFlags::empty())?;
        let mut reply = [0; 512];
        rustix::net::recv(&self.socket, &mut reply, RecvFlags::empty())?;
        match i32::from_ne_bytes([reply[16], reply[17], reply[18], reply[19]]) {
            0 => Ok(()),
            error => Err(Errno::from_raw_os_error(-error)),
        }
    }
}

impl Drop for Interface {
    fn drop(&mut self) {
        let remove = |index| self.send_request(RTM_DELLINK, 0, &link_message(index, 0));
        if self.created
            && let Err(error) = self.index().and_then(remove)
        {
            tracing::warn!(%error, name = self.name, "cannot remove the dummy interface");
        }
    }
}

/// An `ifinfomsg` that sets `flags`.
fn link_message(index: u32, flags: u32) -> Vec<u8> {
    [0, index, flags, flags].map(u32::to_ne_bytes).concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("a name or an address is short");
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
