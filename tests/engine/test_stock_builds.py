"""`pyswarm build` and Docker's own clients build, commit and import on a real node, with its network."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import docker
import pytest
from lib.images.build_host import tar_of, write_files
from lib.runtime.own_node import IMAGE, StandaloneNode
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = [pytest.mark.kernel, pytest.mark.long]

Docker = Callable[..., subprocess.CompletedProcess[str]]
FILES = {
    "Dockerfile": f"FROM {IMAGE}\nARG A\nCOPY . /c\nRUN echo $A $(ls /c) $(ls /sys/class/net) | tee /output\n"
    "CMD cat /output",
    ".dockerignore": "Dockerfile\nignored",
    "ignored": "",
    "kept": "",
}


@pytest.fixture
def stock(own_node: StandaloneNode, tmp_path: Path) -> Iterator[Docker]:
    host = f"unix://{own_node.socket('docker.sock')}"
    env = {"PATH": os.environ["PATH"], "DOCKER_HOST": host, "DOCKER_CONFIG": str(tmp_path), "DOCKER_BUILDKIT": "0"}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(["docker", *words], env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    before = set(run("images", "-q").stdout.split())
    yield run
    run("rm", "-f", "changed")
    run("rmi", "-f", *set(run("images", "-q").stdout.split()) - before)
    assert run("builder", "prune", "-af").returncode == 0


def test_pyswarm_builds_with_buildkit_style_output(own_node: StandaloneNode, stock: Docker) -> None:
    context = write_files(own_node.lab.directory / "context", FILES)
    words = ("pyswarm", "build", "--build-arg", "A=a", str(context))
    output = own_node.host.run(*words, "-t", "ours", "--iidfile", f"{context}.id").stderr
    assert "#4 [2/3] COPY . /c" in output
    assert " a kept eth0 lo\n#5 DONE " in output
    assert "#5 CACHED\n" in own_node.host.run(*words, "-o", f"{context}.out").stderr
    assert Path(f"{context}.out/output").read_text() == own_node.pyswarm("run", "--rm", "ours") == "a kept eth0 lo\n"
    assert own_node.host.run(*words, "-q").stdout.strip() == Path(f"{context}.id").read_text()
    write_files(
        context, {"hosts": f"FROM {IMAGE}\nRUN grep -x $(ip route | awk '/default/ {{print $3}}').node /etc/hosts"}
    )
    own_node.host.run(*words, "-f", str(context / "hosts"), "--add-host", "node=host-gateway")
    assert "source.local" in own_node.pyswarm("builder", "du")
    assert "Build Cache" in own_node.pyswarm("system", "df")

    own_node.pyswarm("run", "--name", "changed", "--expose", "81", "ours", "rm", "/output")
    assert own_node.pyswarm("diff", "changed") == "D /output\n"
    own_node.pyswarm("commit", "-c", "CMD ls /c", "changed", "ours:2")
    assert json.loads(stock("inspect", "ours:2").stdout)[0]["Config"]["ExposedPorts"] == {"81/tcp": {}}
    own_node.pyswarm("export", "-o", f"{context}.tar", "changed")
    own_node.pyswarm("import", f"{context}.tar", "ours:3")
    assert own_node.pyswarm("run", "--rm", "ours:3", "ls", "/c") == "kept\n"


def test_docker_cli_builds_with_classic_output(stock: Docker, tmp_path: Path) -> None:
    context = write_files(tmp_path / "context", FILES)
    built = stock("build", "--build-arg", "A=b", "-t", "theirs", str(context))
    assert "\nStep 4/5 : RUN echo" in built.stdout, built.stderr
    assert re.search(r"Running in (\w{12})\nb kept eth0 lo\n ---> Removed intermediate container \1\n", built.stdout)
    assert built.stdout.endswith("Successfully tagged theirs:latest\n")
    assert stock("build", "--build-arg", "A=b", str(context)).stdout.count(" ---> Using cache\n") == 2

    assert stock("run", "--name", "changed", "theirs", "touch", "/c/new").returncode == 0
    assert stock("diff", "changed").stdout == "C /c\nA /c/new\n"
    image = stock("commit", "-c", "CMD ls /c", "changed").stdout.strip()
    assert stock("run", "--rm", image).stdout == "kept\nnew\n"
    assert stock("export", "-o", str(tmp_path / "tar"), "changed").returncode == 0
    assert stock("import", str(tmp_path / "tar"), "flat:1").stdout.startswith("sha256:")

    write_files(context, {"Dockerfile": f"FROM {IMAGE}\nRUN exit 7"})
    assert stock("build", str(context)).returncode == 7
    write_files(context, {"Dockerfile": f"FROM {IMAGE}\nRNU x"})
    assert "Error response from daemon: Dockerfile:2:1: unknown instruction" in stock("build", str(context)).stderr


def test_docker_py_builds(own_node: StandaloneNode, stock: Docker) -> None:
    client = docker.DockerClient(base_url=f"unix://{own_node.socket('docker.sock')}", version="1.44")
    try:
        archive = tar_of(FILES, "w:gz")
        image, _ = client.images.build(
            fileobj=archive, custom_context=True, encoding="gzip", labels={"l": "1"}, use_config_proxy=False
        )
        assert image.labels == {"l": "1"}
        with pytest.raises(docker.errors.BuildError, match="not found"):
            client.images.build(fileobj=tar_of({"Dockerfile": "FROM scratch\nCOPY x /"}), custom_context=True)
    finally:
        client.close()
