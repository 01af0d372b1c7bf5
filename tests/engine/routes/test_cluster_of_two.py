"""Two real nodes, made a cluster and driven by Docker's command alone."""

import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import docker
import pytest
from lib.runtime.own_node import IMAGE, busybox_image
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.kernel, pytest.mark.long]

STACK = f"""
version: "3.8"
services:
  web:
    image: {IMAGE}
    command: sleep 999
    stop_grace_period: 0s
    environment: {{PASSWORD: sesame}}
    deploy: {{labels: {{route: here}}, placement: {{constraints: [node.role==manager]}}}}
"""


class TwoNodeCluster:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab

    def attempt(self, host: str, *words: str, input: str = "") -> subprocess.CompletedProcess[str]:
        socket = NodePaths(self.lab.host(host).state).docker_socket
        own = ("--host", f"unix://{socket}", "--config", str(self.lab.directory / "docker"))
        return self.lab.host(host).run(
            "docker", *own, *words, input=input, check=False, timeout_seconds=TIMEOUT_SECONDS
        )

    def docker(self, host: str, *words: str, input: str = "") -> str:
        # The client reads an object and writes it back, and the cluster itself may change it in between.
        while "out of sequence" in (done := self.attempt(host, *words, input=input)).stderr:
            pass
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def until(self, host: str, expected: str, *words: str) -> None:
        self.lab.wait_until(
            lambda: expected in self.attempt(host, *words).stdout, expected, timeout_seconds=TIMEOUT_SECONDS
        )

    def until_state(self, host: str, state: str) -> None:
        self.until(host, f"<{state}>", "info", "--format", "<{{.Swarm.LocalNodeState}}>")


@pytest.fixture
def two() -> Iterator[TwoNodeCluster]:
    # Not pytest's directory: a unix socket's path has at most 107 characters.
    with tempfile.TemporaryDirectory(prefix="two") as labs:
        lab = Lab.create(f"t{os.getpid():x}", managers=1, workers=1, labs=Path(labs))
        try:
            lab.switch.start()
            lab.save()
            images.write_layout(busybox_image(), lab.directory / "image.tar", IMAGE)
            two = TwoNodeCluster(lab)
            for host in [lab.boot(name).name for name in ("m1", "w1")]:
                two.until_state(host, "inactive")
            two.docker("m1", "load", "--input", str(lab.directory / "image.tar"))
            yield two
        finally:
            lab.down()


def test_a_cluster_is_created_listed_from_a_worker_locked_and_left(two: TwoNodeCluster) -> None:
    two.docker("m1", "swarm", "init", "--listen-addr", "0.0.0.0:4000")
    join = two.docker("m1", "swarm", "join-token", "worker").split()[-5:]
    assert join[-1] == f"{two.lab.host('m1').address}:4000"
    two.docker("w1", "swarm", *join[-4:])
    assert "already part of a swarm" in two.attempt("w1", "swarm", "init").stderr

    job = ("--mode", "replicated-job", "--replicas", "2", "--constraint", "node.role==manager", "--no-resolve-image")
    assert "job complete" in two.docker("m1", "service", "create", "--name", "job", *job, IMAGE, "echo", "done")
    assert two.docker("m1", "service", "logs", "--raw", "job") == "done\ndone"

    deploy = ("stack", "deploy", "--resolve-image", "never", "--compose-file", "-", "s")
    two.docker("m1", *deploy, input=STACK)
    two.until("w1", "1/1", "service", "ls", "--filter", "label=route=here")
    before = two.docker("m1", "service", "inspect", "s_web")
    tasks = two.docker("m1", "service", "ps", "--quiet", "s_web")
    two.docker("m1", *deploy, input=STACK)
    (old,), (new,) = json.loads(before), json.loads(two.docker("m1", "service", "inspect", "s_web"))
    assert new.pop("Version")["Index"] > old.pop("Version")["Index"]
    assert new.pop("UpdatedAt") != old.pop("UpdatedAt")
    assert new == old | {"PreviousSpec": old["Spec"]}
    assert two.docker("m1", "service", "ps", "--quiet", "s_web") == tasks
    output = two.docker("w1", "inspect", "--type", "task", two.docker("w1", "service", "ps", "--quiet", "s_web"))
    assert json.loads(output)[0]["NetworksAttachments"][0]["Addresses"]
    output += two.docker("w1", "service", "inspect", "s_web")
    assert [word for word in ("sesame", "sleep", "StopGracePeriod") if word in output or word not in before] == []
    two.lab.host("m1").run("pyswarm", "update", "--worker-reads=false")
    assert "Worker nodes can't be used" in two.attempt("w1", "service", "ls").stderr

    two.docker("m1", "node", "promote", "w1")
    two.until("w1", "Reachable", "node", "ls", "--format", "{{.ManagerStatus}}")
    two.docker("w1", "secret", "create", "word", "-", input="hush")
    two.docker("m1", "node", "demote", "w1")
    two.until("m1", "<1>", "info", "--format", "<{{.Swarm.Managers}}>")
    two.until("w1", "<false>", "info", "--format", "<{{.Swarm.ControlAvailable}}>")
    assert "Worker nodes can't be used" in two.attempt("w1", "secret", "ls").stderr
    two.docker("w1", "swarm", "leave")

    two.docker("m1", "swarm", "update", "--autolock")
    key = two.docker("m1", "swarm", "unlock-key", "--quiet")
    two.docker("m1", "swarm", "init", "--force-new-cluster")
    two.lab.kill("m1")
    two.lab.boot("m1")
    two.until_state("m1", "locked")
    assert "needs to be unlocked" in two.attempt("m1", "node", "ls").stderr
    assert "invalid key" in two.attempt("m1", "swarm", "unlock", input=f"SWMKEY-1-{'A' * 43}\n").stderr
    two.docker("m1", "swarm", "unlock", input=f"{key}\n")
    assert "s_web" in two.docker("m1", "service", "ls")

    assert "participating as a manager" in two.attempt("m1", "swarm", "leave").stderr
    two.docker("m1", "swarm", "leave", "--force")
    two.docker("m1", "swarm", "init", "--advertise-addr", "127.0.0.1")
    assert two.docker("m1", "service", "ls", "--quiet") == ""


def test_what_was_built_on_the_manager_runs_on_the_worker_once_its_port_is_open(two: TwoNodeCluster) -> None:
    manager, name = two.lab.host("m1"), "127.0.0.1:1/own:1"
    two.docker("m1", "swarm", "init")
    two.docker("w1", "swarm", *two.docker("m1", "swarm", "join-token", "worker").split()[-4:])
    stack = STACK.replace(IMAGE, name).replace("==manager", "==worker")

    def build_and_deploy(version: str) -> None:
        manager.run("pyswarm", "build", "-t", name, "-", input=f"FROM {IMAGE}\nRUN echo {version} > /version\n")
        done = two.attempt("m1", "stack", "deploy", "-c", "-", "s", input=stack)
        assert done.returncode == 0, done.stderr

    def version() -> str:
        return two.attempt("w1", "exec", two.docker("w1", "ps", "--quiet"), "cat", "/version").stdout.strip()

    def until(holds: Callable[[], bool], what: str) -> None:
        two.lab.wait_until(holds, what, timeout_seconds=TIMEOUT_SECONDS)

    wall = "table inet wall { chain in { type filter hook input priority 0; tcp dport 7947 drop; }; }"
    manager.run("nft", "-f", "-", input=wall)
    build_and_deploy("first")
    until(
        lambda: "m1 cannot be reached on port 7947" in manager.run("pyswarm", "why", "s_web").stdout, "the port's name"
    )
    manager.run("nft", "delete", "table", "inet", "wall")
    until(lambda: version() == "first", "the image to run on the worker")
    build_and_deploy("second")
    until(lambda: version() == "second", "the next image to run there")
    assert "1 (former)" in manager.run("pyswarm", "image", "ls", "--cluster").stdout


def test_tuning_from_docker_py_and_the_cli_is_returned_with_a_warning(two: TwoNodeCluster) -> None:
    host = two.lab.host("m1")
    socket = host.manager_socket.with_name(NodePaths(host.state).docker_socket.name)
    with closing(docker.DockerClient(f"unix://{socket}")) as client:
        tuning = {"snapshot_interval": 5000, "election_tick": 20, "log_driver": {"Name": "local"}}
        client.swarm.init(advertise_addr=host.address, data_path_port=7789, ca_force_rotate=1, **tuning)
        root = client.swarm.attrs["TLSInfo"]["TrustRoot"]
        two.docker("m1", "swarm", "update", "--max-snapshots", "2")
        client.swarm.init(force_new_cluster=True, data_path_port=7790, heartbeat_tick=2, ca_force_rotate=1)
        swarm = client.swarm.attrs
        with pytest.raises(docker.errors.APIError, match="the root CA was not rotated"):
            client.swarm.init(force_new_cluster=True, ca_force_rotate=2)
    assert swarm["Spec"]["Raft"] == {
        "SnapshotInterval": 5000, "KeepOldSnapshots": 2, "LogEntriesForSlowFollowers": 500, "ElectionTick": 20,
        "HeartbeatTick": 2,
    }  # fmt: skip
    assert swarm["Spec"]["TaskDefaults"] == {"LogDriver": {"Name": "local"}}
    assert (swarm["TLSInfo"]["TrustRoot"], swarm["RootRotationInProgress"]) == (root, False)
    assert swarm["DataPathPort"] == 7789
    assert "Raft.KeepOldSnapshots is stored, but has no effect" in two.attempt("m1", "info").stderr
    assert "DataPathPort" in (host.state / "var/log/pyswarm/pyswarm-engine.log").read_text()


def test_options_of_a_recovery_take_effect_or_are_refused(two: TwoNodeCluster) -> None:
    refused = two.attempt("m1", "swarm", "init", "--external-ca", "protocol=cfssl,url=https://ca.test")
    assert "needs the CA's certificate" in refused.stderr
    two.until_state("m1", "inactive")
    two.docker("m1", "swarm", "init", "--listen-addr", "0.0.0.0:4000")
    recover = ("swarm", "init", "--force-new-cluster")
    assert "ListenAddr cannot be changed" in two.attempt("m1", *recover, "--listen-addr", "0.0.0.0:5000").stderr

    def settings() -> str:
        spec = json.loads(two.docker("m1", "info", "--format", "{{json .Swarm.Cluster.Spec}}"))
        history, lock = spec["Orchestration"]["TaskHistoryRetentionLimit"], spec["EncryptionConfig"]["AutoLockManagers"]
        return f"{history} {lock} {two.docker('m1', 'node', 'inspect', '-f', '{{.Spec.Availability}}', 'm1')}"

    assert "SWMKEY" in two.docker("m1", *recover, "--autolock", "--task-history-limit", "2", "--availability", "drain")
    assert settings() == "2 True drain"
    two.docker("m1", *recover)
    assert settings() == "2 True drain"

    two.docker("m1", "swarm", "update", "--autolock=false")
    two.docker("w1", "swarm", *two.docker("m1", "swarm", "join-token", "manager").split()[-4:])
    two.until("m1", "Reachable", "node", "ls", "--format", "{{.ManagerStatus}}")
    two.lab.kill("w1")
    two.lab.wait_until(
        lambda: two.lab.host("m1").run("pyswarm", "raft", "status", check=False).returncode != 0,
        "no quorum",
        timeout_seconds=TIMEOUT_SECONDS,
    )
    flags = ("--autolock", "--task-history-limit", "3", "--availability", "pause")
    assert "SWMKEY" in two.lab.host("m1").run("pyswarm", *recover, *flags).stdout
    assert settings() == "3 True pause"
