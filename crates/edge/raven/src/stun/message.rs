//! STUN Binding requests and responses (RFC 8489), with the attributes of NAT behavior discovery (RFC 5780).

use std::net::{Ipv4Addr, SocketAddrV4};

const MAGIC_COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const REQUEST: [u8; 2] = [0x00, 0x01];
const SUCCESS: [u8; 2] = [0x01, 0x01];
const HEADER_BYTES: usize = 20;

const MAPPED_ADDRESS: u16 = 0x0001;
const CHANGE_REQUEST: u8 = 0x03;
const CHANGED_ADDRESS: u16 = 0x0005;
const XOR_MAPPED_ADDRESS: u16 = 0x0020;
const OTHER_ADDRESS: u16 = 0x802c;

pub(crate) type TransactionId = [u8; 12];

/// The CHANGE-REQUEST value: the address and port from which the server should respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeRequest {
    Nothing = 0,
    Port = 2,
    AddressAndPort = 6,
}

/// Whether a datagram is a Binding message. The second byte of a WireGuard message is zero.
pub(crate) fn is_stun(datagram: &[u8]) -> bool {
    datagram.len() >= HEADER_BYTES && datagram[1] == 0x01 && datagram[4..8] == MAGIC_COOKIE
}

pub(super) fn request(id: TransactionId, change: ChangeRequest) -> Vec<u8> {
    let attribute = [0, CHANGE_REQUEST, 0, 4, 0, 0, 0, change as u8];
    let length = if change == ChangeRequest::Nothing { 0 } else { 8 };
    [
        &REQUEST[..],
        &[0, length],
        &MAGIC_COOKIE,
        &id,
        &attribute[..length.into()],
    ]
    .concat()
}

/// The response to a Binding request without attributes.
pub(crate) fn binding_response(request: &[u8], from: SocketAddrV4) -> Option<Vec<u8>> {
    let xor_mapped = xor_with_cookie(from);
    (request.len() == HEADER_BYTES && request.starts_with(&REQUEST)).then(|| {
        let attribute = [&XOR_MAPPED_ADDRESS.to_be_bytes()[..], &[0, 8, 0, 1]].concat();
        let (port, ip) = (xor_mapped.port().to_be_bytes(), xor_mapped.ip().octets());
        [&SUCCESS[..], &[0, 12], &request[4..], &attribute, &port, &ip].concat()
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Response {
    pub(super) id: TransactionId,
    /// The request's source address as the server saw it.
    pub(super) mapped: SocketAddrV4,
    /// The server's second address, if it has one.
    pub(super) other_address: Option<SocketAddrV4>,
}

impl Response {
    pub(crate) fn parse(datagram: &[u8]) -> Option<Self> {
        let (header, mut rest) = datagram.split_first_chunk::<HEADER_BYTES>()?;
        if !header.starts_with(&SUCCESS) {
            return None;
        }
        let (mut mapped, mut other_address) = (None, None);
        while let Some((&[a, b, c, d], tail)) = rest.split_first_chunk() {
            let length = usize::from(u16::from_be_bytes([c, d]));
            let address = parse_address(tail.get(..length)?);
            match u16::from_be_bytes([a, b]) {
                XOR_MAPPED_ADDRESS => mapped = address.map(xor_with_cookie),
                MAPPED_ADDRESS => mapped = mapped.or(address),
                OTHER_ADDRESS | CHANGED_ADDRESS => other_address = address,
                _ => {}
            }
            rest = tail.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        Some(Self {
            id: *header.last_chunk()?,
            mapped: mapped?,
            other_address,
        })
    }
}

fn parse_address(value: &[u8]) -> Option<SocketAddrV4> {
    let &[_, 1, high, low, a, b, c, d] = value else {
        return None;
    };
    Some(SocketAddrV4::new(
        Ipv4Addr::new(a, b, c, d),
        u16::from_be_bytes([high, low]),
    ))
}

fn xor_with_cookie(address: SocketAddrV4) -> SocketAddrV4 {
    let ip = address.ip().to_bits() ^ u32::from_be_bytes(MAGIC_COOKIE);
    SocketAddrV4::new(
        ip.into(),
        address.port() ^ u16::from_be_bytes([MAGIC_COOKIE[0], MAGIC_COOKIE[1]]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 5769, section 2.2.
    const SAMPLE: &[u8] = b"\x01\x01\x00\x3c\x21\x12\xa4\x42\xb7\xe7\xa7\x01\xbc\x34\xd6\x86\xfa\x87\xdf\xae\
        \x80\x22\x00\x0btest vector \x00\x20\x00\x08\x00\x01\xa1\x47\xe1\x12\xa6\x43\
        \x00\x08\x00\x14\x2b\x91\xf5\x99\xfd\x9e\x90\xc3\x8c\x74\x89\xf9\x2a\xf9\xba\x53\xf0\x6b\xe7\xd7\
        \x80\x28\x00\x04\xc0\x7d\x4c\x96";

    #[test]
    fn parses_the_rfc_sample_and_tolerates_corruption() {
        assert!(is_stun(SAMPLE));
        assert_eq!(
            Response::parse(SAMPLE).unwrap().mapped.to_string(),
            "192.0.2.1:32853"
        );
        for at in 0..SAMPLE.len() {
            assert!(at >= 48 || Response::parse(&SAMPLE[..at]).is_none(), "{at}");
            let mut damaged = SAMPLE.to_vec();
            damaged[at] = 0xff;
            Response::parse(&damaged);
        }
    }

    #[test]
    fn responds_only_to_requests_without_attributes() {
        let from = "198.51.100.7:4500".parse().unwrap();
        let response = binding_response(&request([7; 12], ChangeRequest::Nothing), from).unwrap();
        let expected = Response {
            id: [7; 12],
            mapped: from,
            other_address: None,
        };
        assert_eq!(Response::parse(&response), Some(expected));
        assert_eq!(
            binding_response(&request([7; 12], ChangeRequest::Port), from),
            None
        );
        assert_eq!(binding_response(&response, from), None);
    }
}
