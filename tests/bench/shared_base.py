"""Benchmark six images on one base, deployed together as one stack on a lab with two workers.

    python tests/bench/shared_base.py [--quick] [--megabytes MB]

It runs twice: with images that only the cluster stores, and with images in a registry, which the workers fetch partly
from it and partly from each other. Figures are those of the worst worker, as ratios to the distinct layers: all bytes
that its network interface received, and the growth of its image store at the end and at the peak. The layers are random
bytes, so compression does not matter. Needs root.
"""

import argparse
import json
import os
import random
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.oci_images import entry, folder, layer_tar, make_image, oci_layout
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY
from pyswarm.proto.paths import NodePaths

IMAGES = 6
TOP_SHARE = 0.02
"""The size of each image's own layer, as a share of the base."""
RATIO_MAX = 1.1
SAMPLE_SECONDS = 0.05
_DEPLOY_SECONDS = 300.0


def measure(megabytes: int) -> dict[str, float]:
    figures: dict[str, float] = {}
    with formed_lab(managers=1, workers=2) as lab:
        for origin in ("cluster", "registry"):
            names, wire_bytes, tar_bytes = _add_images(lab, origin, megabytes)
            received, used, peak = _deploy(lab, origin, names)
            figures[f"{origin}_received"] = round(received / wire_bytes, 3)
            figures[f"{origin}_disk"] = round(used / tar_bytes, 3)
            figures[f"{origin}_disk_peak"] = round(peak / tar_bytes, 3)
    return figures


def _add_images(lab: Lab, origin: str, megabytes: int) -> tuple[list[str], int, int]:
    """Return the images' names, and the size of their distinct layers: compressed, and as archives."""
    chance, manager = random.Random(origin), lab.host("m1")
    program = entry("bin/sleep", BUSYBOX.read_bytes(), mode=0o755)
    base = layer_tar(folder("bin"), program, *(entry(f"base-{n}", chance.randbytes(10**6)) for n in range(megabytes)))
    tops = [layer_tar(entry("top", chance.randbytes(int(TOP_SHARE * megabytes * 1e6)))) for _ in range(IMAGES)]
    names, blob_sizes, archive = [], set[tuple[int, int]](), lab.directory / "image.tar"
    for number, top in enumerate(tops):
        image = make_image(base, top, compression="zstd", config={"Cmd": ["/bin/sleep", "9999"]})
        blob_sizes |= {(0, len(image.layers[0])), (1 + number, len(image.layers[1]))}
        names.append(f"{REGISTRY}/{origin}-{number}:1")
        archive.write_bytes(oci_layout((names[-1], image)))
        manager.run("pyswarm", "image", "load", "-i", str(archive))
        if origin == "registry":
            manager.run("pyswarm", "image", "push", names[-1])
    return names, sum(size for _, size in blob_sizes), len(base) + sum(map(len, tops))


def _deploy(lab: Lab, stack: str, images: Sequence[str]) -> tuple[int, int, int]:
    """Run every image on every worker. Return the most that a worker received, stores, and stored at any time."""
    workers = [host for host in lab.hosts.values() if not host.plan.is_manager]
    on_workers = {"mode": "global", "placement": {"constraints": ["node.role == worker"]}}
    services = {f"s{n}": {"image": image, "deploy": on_workers} for n, image in enumerate(images)}
    file = lab.directory / "stack.yml"
    file.write_text(json.dumps({"services": services}))
    received = {host.name: _received_bytes(host) for host in workers}
    stored = {host.name: _disk_bytes(host) for host in workers}

    def growth() -> int:
        return max(_disk_bytes(host) - stored[host.name] for host in workers)

    peak, deadline = 0, time.monotonic() + _DEPLOY_SECONDS
    with lab.host("m1").popen("pyswarm", "stack", "deploy", "--detach=false", "-q", "-c", str(file), stack) as deploy:
        while deploy.poll() is None and time.monotonic() < deadline:
            peak = max(peak, growth())
            time.sleep(SAMPLE_SECONDS)
        deploy.kill()
        output = deploy.communicate()
    for host in workers:
        running = host.run("pyswarm", "ps", "-q", "--filter", f"label=com.docker.stack.namespace={stack}").stdout
        assert len(running.split()) == IMAGES, f"{host.name} does not run every image: {output}"
    return max(_received_bytes(host) - received[host.name] for host in workers), growth(), peak


def _received_bytes(host: LabHost) -> int:
    assert host.init is not None
    return int(Path(f"/proc/{host.init.pid}/net/dev").read_text().partition(" eth0:")[2].split()[0])


def _disk_bytes(host: LabHost) -> int:
    total = 0
    for part in ("content", "layers", "recipes"):
        for directory, _, names in os.walk(NodePaths(host.state).runtime / part):
            for name in names:
                with suppress(FileNotFoundError):  # a transfer has just ended
                    total += os.lstat(os.path.join(directory, name)).st_blocks * 512
    return total


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a base of 30 MB")
    parser.add_argument("--megabytes", type=int, default=120)
    options = parser.parse_args()
    figures = measure(30 if options.quick else options.megabytes)
    for name, figure in figures.items():
        is_missed = figure > RATIO_MAX and not name.endswith("_peak")
        print(f"{name:<30}{figure}{f'  above the target of {RATIO_MAX}' if is_missed else ''}")
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
