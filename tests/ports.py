"""Allocates loopback ports to test processes that run at the same time."""

import random
import socket

# Linux takes the ports of outgoing connections from 32768 upwards.
FIRST, END = 20_000, 32_768

_reservations: list[socket.socket] = []


def reserve(port: int) -> bool:
    """Reserves an unused port until this process ends. Returns False if it is in use or reserved.

    The reservation is the UDP port of the same number, so it also holds before a server starts and while it restarts.
    The Rust tests, the browser tests and the load harness reserve their ports in the same way.
    """
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    try:
        reservation.bind(("127.0.0.1", port))
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    return True


def free_port(companion_offset: int = 0) -> int:
    """Reserves a port and, if an offset is given, also the port that far above it."""
    candidates = range(FIRST, END - companion_offset)
    for port in random.sample(candidates, len(candidates)):
        if reserve(port) and (not companion_offset or reserve(port + companion_offset)):
            return port
    raise OSError(f"no free port between {FIRST} and {END}")


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]
