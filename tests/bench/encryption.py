"""Benchmark throughput and latency between two nodes with and without encryption, beside a plain WireGuard tunnel.

    python tests/bench/encryption.py [--rounds 5] [--seconds 2] [--in-guest]

The nodes are network namespaces of this machine, whose kernel needs WireGuard, so both ends share its processors. Each
figure is the median over the rounds, for one TCP connection. Prints a table, and as its last line one JSON object.
"""

import argparse
import base64
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

import pytest
from lib.network.cluster import NetworkCluster
from lib.network.encrypted_pair import WAYS, EncryptedPair
from lib.network.overlay_nodes import Box, port_of
from lib.vm import vm_image
from lib.vm.pair import one_machine
from lib.vm.vm_node import TREE

from pyswarm.worker.network.datapath import keys
from pyswarm.worker.network.node.kernel_probe import missing_support

BLOCK = bytes(1 << 17)
TUNNEL_PORT = 51820
GUEST_SECONDS = 1500.0

Connection = tuple[socket.socket, socket.socket]
Figures = dict[str, float]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--in-guest", action="store_true", help="run in QEMU, whose emulated figures mean nothing")
    options = parser.parse_args()
    if options.in_guest:
        run_in_guest(f"--rounds={options.rounds}", f"--seconds={options.seconds}")
        return
    if reason := missing_support().wireguard:
        sys.exit(f"cannot measure: {reason}. Run `modprobe wireguard`, or try the benchmark with --in-guest.")

    results: dict[str, Figures] = {}
    for encrypts in (False, True):
        with tempfile.TemporaryDirectory(prefix="pyswarm-bench-") as folder:
            results |= measure_nodes(Path(folder), encrypts=encrypts, rounds=options.rounds, seconds=options.seconds)

    print(f"{'':24}{'Mbit/s':>10}{'round trip, µs':>18}")
    for name, figures in results.items():
        print(f"{name:24}{figures['megabits_per_second']:10.0f}{figures['round_trip_microseconds']:18.1f}")
    print(json.dumps(results))


def run_in_guest(*options: str) -> None:
    shown = sorted({TREE, Path(sys.base_prefix).resolve()} - {Path("/usr")})
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder,
        one_machine(Path(folder), shown, vm_image.DEBIAN_12_DRBD) as machine,
    ):
        print(machine.check(sys.executable, str(Path(__file__).resolve()), *options, seconds=GUEST_SECONDS), end="")


def measure_nodes(folder: Path, *, encrypts: bool, rounds: int, seconds: float) -> dict[str, Figures]:
    """Measure the overlay and the mesh, and beside them the link itself or a WireGuard tunnel over it."""
    with pytest.MonkeyPatch.context() as patch, closing(NetworkCluster(folder, 0)) as cluster:
        pair = EncryptedPair(cluster, has_wireguard=True, prefix="10.9.0.")
        pair.create_nodes(patch)
        # The nodes' repair loops, which tests run at short intervals, end with this block. The kernel keeps forwarding.
        with cluster.running():
            pair.start(encrypts=encrypts)
            connections = {f"{way}, {'encrypted' if encrypts else 'plain'}": pair.connect(way) for way in WAYS}
        assert all(pair.is_readable(*connection) != encrypts for connection in connections.values())

        hosts = pair[1].host, pair[2].host
        if encrypts:
            connections["WireGuard alone"] = connect(*hosts, create_wireguard_tunnel(*hosts, folder))
        else:
            connections["the link alone"] = connect(*hosts, pair[2].data_path.address)

        samples: dict[str, list[Figures]] = {name: [] for name in connections}
        for _ in range(rounds):
            for name, connection in connections.items():
                samples[name].append(measure(connection, seconds))
    return {
        name: {figure: statistics.median(each[figure] for each in series) for figure in series[0]}
        for name, series in samples.items()
    }


def create_wireguard_tunnel(first: Box, second: Box, folder: Path) -> str:
    """Connect two hosts with WireGuard's own program, and return the second one's address in the tunnel."""
    private_keys = {number: keys.new_private_key() for number in (1, 2)}
    for host, number, other in ((first, 1, 2), (second, 2, 1)):
        file = folder / f"wg{number}.conf"
        file.write_text(
            f"[Interface]\nPrivateKey={base64.b64encode(private_keys[number]).decode()}\nListenPort={TUNNEL_PORT}\n"
            f"[Peer]\nPublicKey={keys.public_key(private_keys[other])}\nAllowedIPs=10.8.0.{other}\n"
            f"Endpoint=10.9.0.{other}:{TUNNEL_PORT}\n"
        )
        host.ip("link", "add", "wg0", "mtu", "1440", "type", "wireguard")
        subprocess.run(["nsenter", f"--net={host.path}", "wg", "setconf", "wg0", file], check=True)
        host.ip("address", "add", f"10.8.0.{number}/24", "dev", "wg0")
        host.ip("link", "set", "wg0", "up")
    return "10.8.0.2"


def connect(client: Box, server: Box, address: str) -> Connection:
    listener = server.listen(address)
    return client.call(address, port_of(listener)), listener.accept()[0]


def measure(connection: Connection, seconds: float) -> Figures:
    for end in connection:
        end.settimeout(None)  # a timeout costs a poll for each call
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {
        "megabits_per_second": throughput(*connection, seconds) * 8 / 1e6,
        "round_trip_microseconds": round_trip_seconds(*connection, seconds) * 1e6,
    }


def throughput(near: socket.socket, far: socket.socket, seconds: float) -> float:
    """Return the bytes per second that arrive. A last byte of 1 ends the transfer."""

    def receive() -> int:
        total, buffer = 0, bytearray(len(BLOCK))
        while True:
            count = far.recv_into(buffer)
            assert count, "the connection has ended"
            total += count
            if buffer[count - 1]:
                return total

    with ThreadPoolExecutor(1) as thread:
        received, started = thread.submit(receive), time.perf_counter()
        while time.perf_counter() - started < seconds:
            near.sendall(BLOCK)
        near.sendall(b"\1")
        return received.result() / (time.perf_counter() - started)


def round_trip_seconds(near: socket.socket, far: socket.socket, seconds: float) -> float:
    durations: list[float] = []
    end = time.perf_counter() + seconds
    while (started := time.perf_counter()) < end:
        near.send(b"?")
        far.send(far.recv(1))
        near.recv(1)
        durations.append(time.perf_counter() - started)
    return statistics.median(durations)


if __name__ == "__main__":
    main()
