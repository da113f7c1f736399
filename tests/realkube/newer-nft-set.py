"""Adds a named set as nft 1.1.2 and later write it, on which nft 1.0.6 crashes (kubernetes/kubernetes#136786)."""
import os, socket, struct, sys

if not os.path.exists("/run/realkube-site"):
    sys.exit("this changes the network: run it inside 'node.sh site'")

BEGIN, END, NEW_TABLE, NEW_SET, CREATE_AND_ACK = 16, 17, 0xA00, 0xA09, 0x405


def message(kind, flags, attributes):
    body = struct.pack("!BBH", socket.AF_INET, 0, 10)
    for number, value in attributes.items():
        body += struct.pack("HH", 4 + len(value), number) + value + bytes(-len(value) % 4)
    return struct.pack("IHHII", 16 + len(body), kind, flags, 0, 0) + body


# The key's expression is of the type "value", for which older versions have no parser.
user_data = struct.pack("=BBBBIBB", 3, 8, 0, 4, 4, 1, 0)
# Table, name, key type (ipv4_addr), key length, id, user data.
named_set = {1: b"newer\0", 2: b"s\0", 4: struct.pack("!I", 7), 5: struct.pack("!I", 4), 10: bytes(4), 13: user_data}
netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)
netlink.send(
    message(BEGIN, 1, {}) + message(NEW_TABLE, CREATE_AND_ACK, {1: b"newer\0"})
    + message(NEW_SET, CREATE_AND_ACK, named_set) + message(END, 1, {})
)
for _ in range(2):
    assert struct.unpack_from("i", netlink.recv(4096), 16) == (0,)
