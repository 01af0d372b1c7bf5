"""Benchmark image pull, push, save, and cached and uncached builds against Debian 13's Docker.

Each measurement is the whole command as a user types it, in interleaved rounds; figures are ratios of median wall
times. The image has 240 MB in five layers, made of this machine's programs and libraries. It is pushed to an empty
registry, so that every tool has to compress it. Builds use Docker's CLI on both daemons: the cached one with the
classic builder, the other with BuildKit. The latter is also timed with `pyswarm build`, and compared with a floor:
dockerd's time when everything is cached, plus `cp`, `tar` and `sha256sum` for the largest layer.
`image_peers.py` (twenty nodes) and `shared_base.py` (six images on one base) run afterwards.

    python tests/bench/images.py            # at most nine minutes; the table, and one line of JSON at the end
    python tests/bench/images.py --quick    # a minute: one round, a tenth of the image
    python tests/bench/images.py --only pull builds --no-peers

Needs root, and the packages that `make bench-images` installs. Everything it creates is removed again.
"""

import argparse
import io
import json
import os
import random
import shutil
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.docker_api.docker_programs import DOCKER, use_debian_13
from lib.images.build_host import write_files
from lib.images.oci_images import make_image, oci_layout
from lib.images.third_party_tools import ImageTools, Tool, image_makers

ROUNDS = 3
ROUNDS_SECONDS = 270.0
"""No round begins that would end later; the rest of the time is for the benchmarks of several nodes."""
PARTS = ("pull", "save", "push", "builds")
LAYERS_MB = (80, 70, 50, 30, 10)
_PYTHON_LIBRARY = f"/usr/lib/{Path('/usr/bin/python3').resolve().name}"
_SOURCES = ("/usr/lib/python3", _PYTHON_LIBRARY, "/usr/share/perl", "/usr/bin", "/usr/lib", "/usr/share")
_FILE_BYTES_MAX = 1 << 20
"""Larger ones are left out, which gives about as many files as a Debian image of that size has."""

_CACHED = "FROM busybox\nWORKDIR /app\n" + "".join(
    f"ENV STEP={n}\nCOPY part{n} part{n}\nRUN echo {n} > /app/{n}\n" for n in range(6)
)
_UNCACHED = """FROM busybox AS first
COPY . /src
RUN cat /src/part0/* > /first
FROM busybox AS second
COPY part1 /src
RUN cat /src/* > /second
RUN sha256sum /second > /sum
FROM busybox
COPY --from=first /first /
COPY --from=second /sum /
RUN test -s /first
"""
_BY_HAND = Tool("by hand", ["sh", "-ec", 'cp -a "$0" "$1"; tar -cC "$1" . | sha256sum'], "")


class Times:
    """Wall and CPU seconds (of the command and its daemon), by (operation, tool)."""

    def __init__(self) -> None:
        self.clock = defaultdict[tuple[str, str], list[float]](list)
        self.processor = defaultdict[tuple[str, str], list[float]](list)

    def take(self, what: str, tool: Tool, *words: str | Path, **environment: str) -> None:
        os.sync()  # no tool should wait for another's dirty pages
        began, used = time.perf_counter(), _processor_seconds(tool)
        tool(*words, **environment)
        key = what, "pyswarm" if tool.name == "docker on ours" else tool.name
        self.clock[key].append(time.perf_counter() - began)
        self.processor[key].append(_processor_seconds(tool) - used)

    def ratio(self, what: str, *parts: tuple[str, str]) -> float:
        """Return our time, or that of these `parts` together, in units of Docker's."""
        seconds = sum(statistics.median(self.clock[part]) for part in parts or [(what, "pyswarm")])
        return round(seconds / statistics.median(self.clock[what, "docker"]), 3)

    def table(self) -> Iterator[str]:
        yield f"{'':18}{'':10}{'rounds':>7}{'seconds':>9}{'processor':>11}"
        for key, seconds in sorted(self.clock.items()):
            figures = f"{statistics.median(seconds):9.3f}{statistics.median(self.processor[key]):11.2f}"
            yield f"{key[0]:18}{key[1]:10}{len(seconds):7}{figures}"


def _processor_seconds(tool: Tool) -> float:
    own = os.times()
    ticks = sum(
        sum(map(int, (daemon / "stat").read_text().rpartition(")")[2].split()[11:15])) for daemon in tool.daemons()
    )
    return own.children_user + own.children_system + ticks / os.sysconf("SC_CLK_TCK")


def _layers(megabytes: list[float]) -> Iterator[bytes]:
    files = (path for top in _SOURCES for path in sorted(Path(top).rglob("*")) if path.is_file())
    for size in megabytes:
        layer = io.BytesIO()
        with tarfile.open(fileobj=layer, mode="w", format=tarfile.GNU_FORMAT) as tar:
            while layer.tell() < size * 1e6:
                if (path := next(files)).lstat().st_size <= _FILE_BYTES_MAX:
                    tar.add(path, recursive=False)
        yield layer.getvalue()


def _prepare_image(makers: ImageTools, share: float) -> None:
    """Give the registry the image."""
    file, skopeo = makers.folder / "image.tar", makers.skopeo
    # skopeo compresses the layers.
    image = make_image(*_layers([size * share for size in LAYERS_MB]), compression="plain")
    file.write_bytes(oci_layout(("big", image)))
    skopeo("copy", "--dest-tls-verify=false", f"oci-archive:{file}", f"docker://{skopeo.registry}/big")


def _prepare_builds(makers: ImageTools) -> Path:
    """Give both daemons the base image and the build cache; return the build context."""
    file = makers.folder / "image.tar"
    makers.ours("save", "-o", file, "busybox:latest")
    makers.docker("load", "-i", file)
    chance = random.Random(0)
    files = {f"part{n % 6}/{n}": chance.randbytes(20_000) for n in range(300)}
    context = write_files(makers.folder / "context", {**files, "Dockerfile": _CACHED, "Stages": _UNCACHED})
    for tool in (makers.docker_on_ours, makers.docker):
        tool("build", "--network=none", context, DOCKER_BUILDKIT="0")
    return context


def _transfers(makers: ImageTools, tool: Tool, times: Times, parts: Collection[str]) -> None:
    pulled, pushed, file = f"{tool.registry}/big", f"{tool.registry}/pushed", makers.folder / "saved.tar"
    times.take("pull", tool, "pull", *tool.plain, pulled)
    if "save" in parts:
        times.take("save", tool, "save", "-o", file, pulled)
        file.unlink()
    tool("tag", pulled, pushed)
    if "push" in parts:
        moved_storage = makers.storage.rename(makers.storage.with_name("aside"))
        times.take("push", tool, "push", *tool.plain, pushed)
        shutil.rmtree(makers.storage)
        moved_storage.rename(makers.storage)
    tool("image", "rm", pulled, pushed)


def _builds(makers: ImageTools, context: Path, times: Times) -> None:
    for _ in range(3):
        for tool in (makers.docker_on_ours, makers.docker):
            times.take("build cached", tool, "build", "--network=none", context, DOCKER_BUILDKIT="0")
    words = ("build", "--network=none", "-f", context / "Stages", context)
    for _ in range(3):
        for tool in (makers.docker_on_ours, makers.docker):
            times.take("build uncached", tool, *words, "--no-cache", DOCKER_BUILDKIT="1")
        times.take("build by pyswarm", makers.ours, *words, "--no-cache")
        times.take("build floor", makers.docker, *words, DOCKER_BUILDKIT="1")
        times.take("build floor", _BY_HAND, context, makers.folder / "copy")
        shutil.rmtree(makers.folder / "copy")


def _build_figures(times: Times) -> dict[str, float]:
    return {
        "build_cached_vs_docker": times.ratio("build cached"),
        "build_uncached_vs_buildkit": times.ratio("build uncached"),
        "build_uncached_by_pyswarm": times.ratio("build uncached", ("build by pyswarm", "pyswarm")),
        "build_uncached_floor": times.ratio("build uncached", ("build floor", "docker"), ("build floor", "by hand")),
    }


def _peak_mib(makers: ImageTools) -> float:
    status = (makers.node.process_of("runtime") / "status").read_text()
    return round(int(status.partition("VmHWM:")[2].split()[0]) / 1024, 1)


def _figures_of(script: str, is_quick: bool) -> dict[str, float]:
    """Run another benchmark, print its table, and return its figures."""
    command = [sys.executable, str(Path(__file__).with_name(script)), *(["--quick"] if is_quick else [])]
    *table, last = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    print("", *table, sep="\n")
    figures: dict[str, float] = json.loads(last)
    return figures


def _distribution(is_quick: bool) -> dict[str, float]:
    peers, shared = _figures_of("image_peers.py", is_quick), _figures_of("shared_base.py", is_quick)
    return {
        "peers20_vs_registry": peers["peers20_vs_registry"],
        "shared_base_received": max(shared["cluster_received"], shared["registry_received"]),
        "shared_base_disk": max(shared["cluster_disk"], shared["registry_disk"]),
        "shared_base_disk_peak": max(shared["cluster_disk_peak"], shared["registry_disk_peak"]),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--no-peers", action="store_true", help="without the benchmarks of several nodes")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="save and push include the pull")
    options = parser.parse_args()
    use_debian_13(*DOCKER)
    times, began = Times(), time.monotonic()
    with tempfile.TemporaryDirectory(prefix="psw-") as folder, image_makers(Path(folder)) as makers:
        tools = [makers.ours, makers.docker] if {*options.only} != {"builds"} else []
        if tools:
            _prepare_image(makers, 0.1 if options.quick else 1.0)
        context = _prepare_builds(makers)
        for number in range(1 if options.quick else ROUNDS):
            round_began = time.monotonic()
            for tool in tools[number:] + tools[:number]:
                _transfers(makers, tool, times, options.only)
            if "builds" in options.only:
                _builds(makers, context, times)
            if 2 * time.monotonic() - round_began - began > ROUNDS_SECONDS:
                break
        peak = _peak_mib(makers)
    print(*times.table(), sep="\n", flush=True)
    figures = {
        **{
            f"{what}_vs_docker": times.ratio(what)
            for what in ("pull", "push", "save")
            if (what, "docker") in times.clock
        },
        **(_build_figures(times) if "builds" in options.only else {}),
        **({} if options.no_peers else _distribution(options.quick)),
        "runtime_peak_mib": peak,
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
