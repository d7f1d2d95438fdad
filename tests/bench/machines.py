"""Machines in network namespaces, each with its own link to one switch. It needs root."""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

# One plain transfer over TCP. Its receiver answers when it has all bytes.
RECEIVER = """
import socket
with socket.create_server(("", 9000)) as server:
    print(flush=True)
    with server.accept()[0] as sender:
        while sender.recv(1 << 20): pass
"""
SENDER = """
import socket, sys, time
with socket.create_connection((sys.argv[1], 9000)) as receiver, open(sys.argv[2], "rb") as file:
    begun = time.monotonic()
    receiver.sendfile(file), receiver.shutdown(socket.SHUT_WR), receiver.recv(1)
    print(time.monotonic() - begun)
"""


def run(line: str) -> None:
    subprocess.run(line.split(), check=True)


class Machine:
    def __init__(self, switch: str, number: int) -> None:
        self.switch, self.port = switch, f"to-{number}"
        self.namespace, self.address = f"{switch}-{number}", f"10.77.0.{number}"

    def plug_in(self) -> None:
        run(f"ip -n {self.switch} link add {self.port} type veth peer eth0 netns {self.namespace}")
        run(f"ip -n {self.switch} link set {self.port} master bridge0 up")
        run(f"ip -n {self.namespace} address add {self.address}/24 dev eth0")
        for device in ["lo", "eth0"]:
            run(f"ip -n {self.namespace} link set {device} up")

    def limit(self, mbit: int) -> None:
        """Limits each direction. A queue holds 50 ms."""
        for namespace, device in [(self.namespace, "eth0"), (self.switch, self.port)]:
            run(f"tc -n {namespace} qdisc replace dev {device} root tbf rate {mbit}mbit burst 128kb latency 50ms")

    def command(self, *arguments: object) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.namespace}", *map(str, arguments)]

    def sent_bytes(self) -> int:
        lines = subprocess.check_output(self.command("cat", "/proc/net/dev"), text=True).splitlines()
        return next(int(line.split(":")[1].split()[8]) for line in lines if "eth0:" in line)

    def seconds_to_send(self, file: Path, to: "Machine") -> float:
        with subprocess.Popen(to.command(sys.executable, "-c", RECEIVER), stdout=subprocess.PIPE) as receiver:
            assert receiver.stdout and receiver.stdout.readline()
            return float(subprocess.check_output(self.command(sys.executable, "-c", SENDER, to.address, file)))


@contextlib.contextmanager
def machines(count: int) -> Iterator[list[Machine]]:
    switch = f"ciro-{os.getpid()}-{time.monotonic_ns() % 10**9}"
    made = [Machine(switch, number) for number in range(1, count + 1)]
    with contextlib.ExitStack() as namespaces:
        for name in [switch, *(machine.namespace for machine in made)]:
            run(f"ip netns add {name}")
            namespaces.callback(run, f"ip netns delete {name}")
        run(f"ip -n {switch} link add bridge0 up type bridge")
        for machine in made:
            machine.plug_in()
        yield made
