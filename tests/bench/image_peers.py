"""Benchmark peer-to-peer image distribution to twenty nodes against twenty pulls from a registry.

    python tests/bench/image_peers.py [--quick] [--nodes N] [--megabytes MB] [--mbit RATE]

Each node is a process with the real image store, servicer and fetcher, in its own network namespace, and so is the
registry. tbf shapes each link both ways, and byte counts come from the links. The leader's real distribution tree
assigns the sources. Only one pull is timed: the registry's link must carry twenty times the image's bytes for twenty
pulls, and the nodes are compared with that bound. Needs root.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from aiohttp import web
from lib.images.oci_images import entry, layer_tar, make_image
from lib.images.peer_nodes import assigned, layer_node
from lib.pki.certificates import CertificateMaker

from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.manager.core.dispatcher.image_sources import SourceTree
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import LAYERS_PORT, NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb

REGISTRY = "10.99.0.1:5000"
SHARES = (0.7, 0.15, 0.1, 0.04, 0.01)
"""Layer sizes: most images have one large layer and some small ones."""


def measure(*, nodes: int = 20, megabytes: int = 200, mbit: int = 100) -> dict[str, float]:
    """Return the figures. All of it happens in a network namespace that ends with it."""
    sizes = ["--nodes", str(nodes), "--megabytes", str(megabytes), "--mbit", str(mbit)]
    command = ["unshare", "--net", sys.executable, __file__, "--inside", *sizes]
    figures: dict[str, float] = json.loads(
        subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=900).stdout
    )
    return figures


def _inside(count: int, megabytes: int, mbit: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="peers-") as name, ExitStack() as stack:
        folder, maker, tree = Path(name), CertificateMaker(), SourceTree()
        tars = [layer_tar(entry(f"f{n}", os.urandom(int(share * megabytes * 1e6)))) for n, share in enumerate(SHARES)]
        image = make_image(*tars, compression="zstd")
        for digest, blob in {**image.blobs, image.digest: image.manifest}.items():
            (folder / digest).write_bytes(blob)
        size, reference = sum(map(len, image.layers)), f"{REGISTRY}/app:1@{image.digest}"
        _run("ip link add name lan type bridge", "ip link set lan up")
        addresses = {"registry": "10.99.0.1", **{f"n{n}": f"10.99.0.{10 + n}" for n in range(count + 1)}}
        machines = {}
        for machine, address in addresses.items():
            maker.issue(NodePaths(folder / machine).certificates, machine, role=Role.WORKER)
            command = ["unshare", "--net", sys.executable, __file__, "--machine", str(folder / machine), address]
            machines[machine] = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(machines[machine].kill)
        for machine, process in machines.items():
            _read_line(process)
            shaped = f"root tbf rate {mbit}mbit burst 256k latency 50ms"
            there = f"nsenter --target {process.pid} --net"
            _run(
                f"ip link add name {machine} type veth peer name eth0 netns {process.pid}",
                f"ip link set {machine} master lan up",
                f"tc qdisc add dev {machine} {shaped}",
                f"{there} ip address add {addresses[machine]}/24 dev eth0",
                f"{there} ip link set eth0 up",
                f"{there} tc qdisc add dev eth0 {shaped}",
            )
            _write_line(process, "")
        for process in machines.values():
            _read_line(process)

        def seconds_of(names: list[str]) -> float:
            begun = time.monotonic()
            for node in names:
                source_nodes = tree.assign_sources(node, serves=True) if len(names) > 1 else ()
                sources = [
                    pb.ImageSource(node_id=n, name=n, host=addresses[n], port=LAYERS_PORT, is_new=True)
                    for n in source_nodes
                ]
                _write_line(machines[node], assigned(node, reference, sources).SerializeToString().hex())
            for node in names:
                if remark := _read_line(machines[node]):
                    print(f"{node}: {remark}", file=sys.stderr)
            return time.monotonic() - begun

        one_pull, before, used = seconds_of([f"n{count}"]), _sent(), _processor_seconds(machines.values())
        together = seconds_of([f"n{n}" for n in range(count)])
        sent = {machine: (total - before[machine]) / size for machine, total in _sent().items()}
        pulls = count * size * 8 / (mbit * 1e6)
        return {
            "peers20_vs_registry": round(together / pulls, 3),
            "peers_seconds": round(together, 1),
            "peers_processor_seconds": round(_processor_seconds(machines.values()) - used, 1),
            "one_pull_seconds": round(one_pull, 1),
            "all_pulls_seconds_at_least": round(pulls, 1),
            "registry_sent_images": round(sent["registry"], 2),
            "busiest_node_sent_images": round(max(sent[f"n{n}"] for n in range(count)), 2),
        }


def _run(*commands: str) -> None:
    for command in commands:
        subprocess.run(command.split(), check=True)


def _sent() -> dict[str, int]:
    links = json.loads(subprocess.run(["ip", "-s", "-j", "link"], check=True, capture_output=True).stdout)
    return {link["ifname"]: link["stats64"]["rx"]["bytes"] for link in links}


def _processor_seconds(processes: Iterable["subprocess.Popen[str]"]) -> float:
    stats = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def _write_line(process: "subprocess.Popen[str]", line: str) -> None:
    print(line, file=process.stdin, flush=True)


def _read_line(process: "subprocess.Popen[str]") -> str:
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line, "a machine has ended"
    return line.strip()


async def _machine(root: Path, address: str) -> None:
    """Print a line once the namespace exists, once up, and once the image is here; read one before the last two."""

    async def turn(line: str = "") -> str:
        print(line, flush=True)
        return await asyncio.to_thread(sys.stdin.readline)

    async def document(request: web.Request) -> web.StreamResponse:
        return web.FileResponse(root.parent / request.match_info["digest"])

    await turn()
    if root.name == "registry":
        app = web.Application()
        app.router.add_get("/v2/app/{kind}/{digest}", document)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, address, 5000).start()
        await turn()
        return
    async with layer_node(root, address, LAYERS_PORT, insecure=[REGISTRY]) as node:
        await turn(await node.fetch(pb.AssignedImage.FromString(bytes.fromhex(await turn()))))


def main() -> None:
    parser = argparse.ArgumentParser(description="images from node to node, beside pulls from a registry")
    parser.add_argument("--quick", action="store_true", help="an image of 20 MB")
    parser.add_argument("--nodes", type=int, default=20)
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--mbit", type=int, default=100)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--machine", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.machine:
        repair_timeouts()
        asyncio.run(_machine(Path(given.machine[0]), given.machine[1]))
    elif given.inside:
        print(json.dumps(_inside(given.nodes, given.megabytes, given.mbit)))
    else:
        figures = measure(nodes=given.nodes, megabytes=20 if given.quick else given.megabytes, mbit=given.mbit)
        for name, figure in figures.items():
            print(f"{name:<30}{figure}")
        print(json.dumps(figures))


if __name__ == "__main__":
    main()
