"""The engine under a real pyswarmd: over TCP, with cluster events, mounted in a container, and at Docker's path."""

import json
from pathlib import Path

import pytest
from lib.runtime.own_node import IMAGE, StandaloneNode, busybox_image, own_node

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.deploy.lab import images

pytestmark = [
    pytest.mark.kernel,
    pytest.mark.long,
]


def signal_pyswarmd(node: StandaloneNode, name: str) -> None:
    """The node's init starts the next one."""
    node.host.run("kill", f"-{name}", node.host.run("pgrep", "-f", "pyswarm[.]worker[.]node").stdout.strip())


def addresses(node: StandaloneNode) -> list[str]:
    done = node.host.run("pyswarm", "info", "--format", "json", check=False)
    return json.loads(done.stdout)["DockerAPI"] if done.returncode == 0 else []


def test_a_container_keeps_its_socket_and_a_certified_client_is_served(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    with own_node(tmp_path_factory.mktemp("e")) as node:
        socket, client = node.paths.docker_socket, Path(node.paths.root / "client")

        def docker(*words: str, host: str = f"unix://{socket}") -> str:
            return node.host.run("env", f"DOCKER_CONFIG={client}", "docker", "--host", host, *words).stdout

        # As /run/docker.sock is.
        (link := node.paths.root / "link.sock").symlink_to(socket)
        docker("run", "-d", "--name=proxy", "--network=none", f"-v={link}:/docker.sock", IMAGE, "sleep", "600")
        node.pyswarm("init", "--advertise-addr", node.host.address)
        node.pyswarm("docker-certificate", str(client))
        node.pyswarm("docker-certificate", "--server", "127.0.0.1", str(node.paths.config_file.parent / "docker-api"))
        settings = node.paths.config_file.read_text()

        for port, name in ((2376, "KILL"), (2379, "TERM")):
            node.paths.config_file.write_text(f'{settings}\n[docker-api]\nlisten = "127.0.0.1:{port}"\n')
            signal_pyswarmd(node, name)
            tcp = f"tcp://127.0.0.1:{port}"
            node.until(lambda tcp=tcp: addresses(node) == [f"unix://{socket}", tcp], "the port")
            node.until_served()
            inside = docker("--tlsverify", "exec", "proxy", "stat", "-c", "%h %i", "/docker.sock", host=tcp)
            assert inside.split() == ["1", str(node.socket("docker.sock").stat().st_ino)]
            if name == "KILL":
                docker("config", "create", "example", str(client / "ca.pem"))
                # The client would round a length of time down to a whole second, before the config was made.
                until = f"--until={SYSTEM_CLOCK.now():.6f}"
                events = docker("events", "--since=1", until, "--format={{.Type}} {{.Action}}").splitlines()
                assert events.index("container create") < events.index("config create")


AS_INSTALLED = """
set -eu
cd "$1"
mount -t tmpfs run /run
mount -t overlay -o "lowerdir=$1/etc:/etc" etc /etc
mount --bind lib /var/lib
mount --bind log /var/log
ip link set lo up
docker() { command docker --config "$PWD/client" --host unix:///run/docker.sock "$@"; }
start() {
  pyswarmd >>log/pyswarmd 2>&1 &
  until pyswarm info 2>/dev/null | grep 'unix://' >/dev/null; do sleep 0.05; done
}

start
until docker ps >/dev/null 2>&1; do sleep 0.05; done  # the socket is there before runtime and worker are
docker load --quiet --input busybox.tar >/dev/null
docker run --rm --network none -v /run/docker.sock:/mounted "$2" stat -c %F /mounted
kill $!; wait $! || true
echo "after its end: $(ls /run | grep docker)"

echo "another engine's" >/run/docker.sock
start
kill $!; wait $! || true
cat /run/docker.sock
"""
"""All that a node with the root `/` writes to is this script's own, and all that it starts ends with it."""


def test_as_real_root_the_socket_is_at_dockers_path_unless_that_is_taken(
    tmp_path_factory: pytest.TempPathFactory, tmp_path: Path
) -> None:
    for folder in ("etc/pyswarm", "lib", "log"):
        (tmp_path / folder).mkdir(parents=True)
    images.write_layout(busybox_image(), tmp_path / "busybox.tar", IMAGE)
    apart = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--net", "env", "PYSWARM_ROOT=/")
    with own_node(tmp_path_factory.mktemp("r")) as node:
        # Its cgroups lie below those of the lab's host, and go with them.
        before, found, after = node.paths.config_file.read_text().partition('/m1"')
        assert found
        (tmp_path / "etc/pyswarm/config.toml").write_text(f'{before}/m1/installed"{after}')
        # The script starts a node twice, beside the host's own, which is slow in the guest of `make test-cgroup2`.
        done = node.host.run(*apart, "sh", "-c", AS_INSTALLED, "sh", str(tmp_path), IMAGE, timeout_seconds=240)
    assert done.stdout.splitlines() == ["socket", "after its end: ", "another engine's"]
