"""The SwarmKit baseline: its own scheduler benchmark, compiled from Debian's source package of docker.io.

No binary package has SwarmKit's source. apt fetches it from the machine's Debian mirrors with temporary package lists,
so the system's configuration stays as it is. Only the compiled benchmark is kept, in build/. `make bench-scheduler`
installs Go and the libraries.
"""

import os
import re
import subprocess
import tempfile
from pathlib import Path

GO_SOURCES = Path("/usr/share/gocode")
BINARY = Path(__file__).parents[2] / "build" / "swarmkit-scheduler.test"


def build() -> None:
    """Fetch and compile the benchmark, unless that was done before. Takes about a minute."""
    if BINARY.exists():
        return
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        sources = directory / "src" / "github.com" / "docker"
        sources.mkdir(parents=True)
        subprocess.run(["tar", "-xf", _download(directory), "-C", sources], check=True)
        environment = {**os.environ, "GO111MODULE": "off", "GOPATH": f"{directory}:{GO_SOURCES}"}
        command = ["go", "test", "-c", "-vet=off", "-o", str(BINARY), "github.com/docker/swarmkit/manager/scheduler"]
        subprocess.run(command, check=True, env=environment)


def _download(directory: Path) -> Path:
    """Download docker.io's source package into `directory`, and return the archive that holds SwarmKit."""
    debian = ["Origin: Debian", "Component: main", "Identifier: Packages"]
    query = ["apt-get", "indextargets", "--format", "deb-src $(REPO_URI) $(RELEASE) main", *debian]
    lines = subprocess.run(query, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    if not lines:
        raise SystemExit("Cannot fetch SwarmKit's source: apt knows no Debian mirror. Run `apt-get update` first.")
    (directory / "sources.list").write_text("".join(f"{line}\n" for line in sorted(set(lines))))
    for each in ("lists/partial", "cache", "sources.list.d"):
        (directory / each).mkdir(parents=True)
    apt = [
        "apt-get", "-qq",
        "-o", f"Dir::Etc::SourceList={directory}/sources.list",
        "-o", f"Dir::Etc::SourceParts={directory}/sources.list.d",
        "-o", f"Dir::State::Lists={directory}/lists",
        "-o", f"Dir::Cache={directory}/cache",
    ]  # fmt: skip
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "source", "--download-only", "docker.io"], check=True, cwd=directory)
    (archive,) = directory.glob("docker.io_*.orig-swarmkit.tar.*")
    return archive


def run_seconds(benchmark: str) -> float:
    """Run one iteration of a Go benchmark, such as `BenchmarkScheduler1kNodes10kTasks`; return the time it reports."""
    command = [str(BINARY), "-test.run=^$", f"-test.bench=^{benchmark}$", "-test.benchtime=1x"]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    result = re.search(r"(\d+) ns/op", output)
    assert result is not None, f"{benchmark} printed no time: {output}"
    return int(result[1]) / 1e9
