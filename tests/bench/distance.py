"""Delays the packets between the processes of a network namespace, which all use 127.0.0.1. It needs root.

A routing rule sends them through a TUN device, so this works on kernels without netem.
"""

import collections
import contextlib
import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

DEVICE = "far"
_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
_RULE = "pref 1 iif lo lookup 1"


def _ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


class Distance:
    """Make one in a new namespace."""

    def __init__(self) -> None:
        self._device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self._device, _TUNSETIFF, struct.pack("16sH", DEVICE.encode(), _TUN_WITHOUT_HEADER))
        for name, value in {"route_localnet": 1, "accept_local": 1, "rp_filter": 0}.items():
            for device in ["all", DEVICE]:
                Path(f"/proc/sys/net/ipv4/conf/{device}/{name}").write_text(str(value))
        _ip("link set lo up")
        _ip(f"link set {DEVICE} up")
        _ip(f"route add 127.0.0.1 dev {DEVICE} src 127.0.0.1 table 1")
        _ip("rule add pref 2 lookup local")
        _ip("rule delete pref 0")
        self._one_way_secs = 0.0
        self._are_apart: Callable[[int, int], bool] = lambda *_: False
        threading.Thread(target=self._forward, daemon=True).start()

    @contextlib.contextmanager
    def of(self, round_trip_secs: float, are_apart: Callable[[int, int], bool]) -> Iterator[None]:
        """`are_apart` gets the two ports of a packet. The other packets take the same way, without a delay."""
        self._one_way_secs, self._are_apart = round_trip_secs / 2, are_apart
        _ip(f"rule add {_RULE}")
        try:
            yield
        finally:
            _ip(f"rule delete {_RULE}")

    def _forward(self) -> None:
        delayed = collections.deque[tuple[float, bytes]]()
        while True:
            wait = max(delayed[0][0] - time.monotonic(), 0) if delayed else None
            if select.select([self._device], [], [], wait)[0]:
                packet = os.read(self._device, 1 << 16)
                if self._are_apart(*struct.unpack_from("!HH", packet, (packet[0] & 15) * 4)):
                    delayed.append((time.monotonic() + self._one_way_secs, packet))
                else:
                    os.write(self._device, packet)
            while delayed and delayed[0][0] <= time.monotonic():
                os.write(self._device, delayed.popleft()[1])
