"""`EngineRuntime` against Debian's dockerd in a lab host. The cases share it; those that restart it are last."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api import docker_hosts
from lib.docker_api.docker_hosts import DEBIANS_CLIENT, IMAGE, SOCKET, WORK, inside
from lib.fakes.windows_engine import windows_engine
from lib.images import registry
from lib.runtime.port_suite import SERVER, ProgramSuite, Subject, take, until, watching
from lib.util.timeouts import eventually

from pyswarm.common.values.logins import password_login
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, NotFound, PermissionDenied, Unavailable
from pyswarm.proto.model.spec import ConfigReference, ContainerSpec, FileTarget, SecretReference
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.types_pb2 import BIND, VOLUME, Mount
from pyswarm.worker.docker.engine import execs, volume_adoption
from pyswarm.worker.docker.engine.client import EngineClient
from pyswarm.worker.docker.engine.runtime import EngineRuntime, container_address
from pyswarm.worker.docker.engine.windows_files import WindowsFiles
from pyswarm.worker.secrets.files import SecretFiles

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@dataclass(frozen=True)
class Dockerd:
    lab: Lab
    host: LabHost

    def docker(self, *words: str) -> str:
        return self.host.run(DEBIANS_CLIENT, "--config", f"{WORK}/config", "-H", f"unix://{SOCKET}", *words).stdout

    def inspect(self, name: str) -> Any:
        return json.loads(self.docker("inspect", name))[0]

    async def stop(self) -> None:
        await asyncio.to_thread(docker_hosts.stop_dockerd, self.lab, self.host)

    async def start_with_live_restore(self) -> None:
        await asyncio.to_thread(docker_hosts.start_dockerd, self.lab, self.host, live_restore=True)


@pytest.fixture(scope="module")
def dockerd() -> Iterator[Dockerd]:
    with docker_hosts.lab_with_image() as lab:
        dockerd = Dockerd(lab, docker_hosts.boot_dockerd(lab, "m1"))
        dockerd.docker("pull", IMAGE)
        yield dockerd


@pytest.fixture
async def client(dockerd: Dockerd) -> AsyncIterator[EngineClient]:
    async with EngineClient(f"unix://{inside(dockerd.host, SOCKET)}") as client:
        yield client


@pytest.fixture
async def subject(client: EngineClient) -> AsyncIterator[Subject]:
    ports = {"published": [("tcp", 8080, 80), ("udp", 8053, 53)]}
    runtime = EngineRuntime(client, await client.check(), node_id="n1", port_bindings=lambda id: ports.get(id, ()))
    subject = Subject(runtime, IMAGE, network_namespace="none")  # which starts faster
    yield subject
    await subject.clear()


class TestEngineRuntime(ProgramSuite):
    """The suite that the native runtime passes."""


async def test_foreign_containers_are_invisible_even_with_inherited_labels(subject: Subject, dockerd: Dockerd) -> None:
    runtime = subject.runtime
    await runtime.create("ours", subject.config())
    dockerd.docker("commit", "ours", f"{REGISTRY}/committed:1")
    dockerd.docker("create", "--name", "theirs", f"{REGISTRY}/committed:1")
    assert dockerd.inspect("theirs")["Config"]["Labels"]["pyswarm.node"] == "n1"

    assert [each.id for each in await runtime.containers()] == ["ours"]
    with pytest.raises(AlreadyExists, match="this node does not manage"):
        await runtime.create("theirs", subject.config())
    for name in ("theirs", dockerd.inspect("theirs")["Id"][:12]):
        with pytest.raises(NotFound):
            await runtime.remove(name, force=True)
    dockerd.docker("rm", "theirs")


async def test_the_images_health_check_reaches_the_agent_and_not_the_engine(subject: Subject, dockerd: Dockerd) -> None:
    await subject.runtime.create("base", subject.config())
    changes = ("-c", "HEALTHCHECK --interval=2s --retries=5 CMD test -e /ok", "-c", "EXPOSE 80 53/udp")
    dockerd.docker("commit", *changes, "base", name := f"{REGISTRY}/checked:1")
    (image,) = (each for each in await subject.runtime.images() if name in each.references)
    assert image.healthcheck == types_pb2.HealthConfig(test=["CMD-SHELL", "test -e /ok"], interval_seconds=2, retries=5)
    assert image.exposed_tcp_ports == [80]

    assert (await subject.runtime.create("box", pb.ContainerConfig(image=name))).image_id == image.id
    inspection = dockerd.inspect("box")
    assert inspection["Config"]["Healthcheck"]["Test"] == ["NONE"]
    assert inspection["HostConfig"]["RestartPolicy"]["Name"] == "no"


async def test_an_adopted_volume_outlives_its_container(
    subject: Subject, dockerd: Dockerd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(volume_adoption, "Path", lambda path: inside(dockerd.host, Path(path)))
    dockerd.docker("run", "--rm", "-v", "db:/data", IMAGE, "sh", "-c", "echo older > /data/rows")
    runtime, mounts = subject.runtime, [Mount(type=VOLUME, target="/data")]
    await runtime.create("box", subject.config("echo before >> /data/rows; sleep 600", mounts=mounts))
    await runtime.start("box")

    for _ in range(2):
        assert await runtime.adopt_volume(pb.AdoptVolumeRequest(task_id="box", target="/data", name="db"))
    assert not await runtime.adopt_volume(pb.AdoptVolumeRequest(task_id="box", target="/none", name="none"))
    await runtime.execute("box", ["sh", "-c", "echo after >> /data/rows"], timeout_seconds=30)
    await runtime.remove("box", force=True)

    mounted = ("-v", "db:/db", "-v", "db.other-box:/other")
    rows = dockerd.docker("run", "--rm", *mounted, IMAGE, "cat", "/db/rows", "/other/rows")
    assert rows.split() == ["before", "after", "older"]
    dockerd.docker("volume", "rm", "db", "db.other-box")
    assert not dockerd.docker("volume", "ls", "-q").split()


async def test_anonymous_volumes_go_with_the_container_and_named_ones_stay(subject: Subject, dockerd: Dockerd) -> None:
    mounts = [
        Mount(type=VOLUME, target="/anonymous"),
        Mount(type=VOLUME, source="data", target="/data", volume=types_pb2.VolumeSpec(labels={"a": "b"})),
        Mount(type=BIND, source=str(WORK), target="/work", read_only=True),
        Mount(type=BIND, source=f"{WORK}/created", target="/created", create_source=True),
    ]
    ended = await subject.run("box", "touch /created/x /data/x && ! touch /work/x", mounts=mounts)
    assert ended.exit_code == 0
    assert inside(dockerd.host, WORK / "created/x").exists()
    mounts[-1].create_source = False  # the inspection does not show it
    assert list(ended.config.mounts) == mounts
    assert len(dockerd.docker("volume", "ls", "-q").split()) == 2
    await subject.runtime.remove("box")
    assert dockerd.docker("volume", "ls", "--format", "{{.Name}} {{.Labels}}") == "data a=b\n"


async def test_ports_limits_and_confinement_take_effect(
    subject: Subject, client: EngineClient, dockerd: Dockerd
) -> None:
    script = (
        "cd /sys/fs/cgroup; cat pids.max pids/pids.max memory.max memory/memory.limit_in_bytes 2>/dev/null;"
        "grep -E 'NoNewPrivs|Seccomp:' /proc/self/status | tr -d '\\t'; id -G; cat /proc/sys/net/core/somaxconn;"
        "cat /proc/self/oom_score_adj; grep -c /proc/ /proc/mounts; ls /dev/other; httpd -p 80 -h /etc; echo ready;"
        "sleep 1000"
    )
    device = types_pb2.Device(source="/dev/null", target="/dev/other")
    await subject.runtime.create(
        "published",
        subject.config(
            script,
            network_namespace="",
            limits=types_pb2.Resources(memory_bytes=64 << 20, nano_cpus=1000 * 10**9),
            tuning=types_pb2.Tuning(cpu_shares=512, memory_reservation_bytes=32 << 20),
            confinement=types_pb2.Confinement(seccomp="unconfined", own_paths=True, devices=[device]),
            new_privileges=True,
            groups=["2000"],
            sysctls={"net.core.somaxconn": "777"},
            oom_score_adj=500,
        ),
    )
    assert await container_address(client, "published") == ""
    await subject.runtime.start("published")
    log = subject.runtime.logs("published", follow=True, tail=-1, since=0)
    await take(log, lambda record: record.pieces[-1].data == b"ready")
    output = await subject.output("published")
    assert [line for line in output if not line.startswith("Seccomp")] == [
        *("4096", str(64 << 20), "NoNewPrivs:0", "0 2000", "777", "500", "0", "/dev/other", "ready")
    ]
    for address in ("127.0.0.1:8080", await container_address(client, "published")):
        assert "nobody" in dockerd.host.run("busybox", "wget", "-qO-", f"http://{address}/passwd").stdout
    assert dockerd.inspect("published")["NetworkSettings"]["Ports"]["53/udp"][0]["HostPort"] == "8053"
    assert await container_address(client, "nobody") == ""


async def test_a_command_that_hangs_is_not_started_again_until_it_ends(subject: Subject) -> None:
    await subject.serve("box")
    probe = ["sh", "-c", "echo >>/runs; until test -e /go; do usleep 20000; done"]
    assert (await subject.runtime.execute("box", probe, timeout_seconds=5)).timed_out
    assert (await subject.runtime.execute("box", probe, timeout_seconds=30)).timed_out
    release = ["sh", "-c", "wc -l </runs; touch /go"]
    assert (await subject.runtime.execute("box", release, timeout_seconds=30)).output == b"1\n"
    while (result := await subject.runtime.execute("box", probe, timeout_seconds=30)).timed_out:
        pass
    assert result.exit_code == 0


async def test_pulls_use_the_managers_login_or_the_nodes_own(
    subject: Subject, dockerd: Dockerd, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, private = dockerd.host, "127.0.0.1:5001/private:1"
    inside(host, WORK / "htpasswd").write_text(registry._PASSWORDS)
    settings = registry._CONFIG.format(storage=WORK / "storage", port=5001)
    inside(host, WORK / "registry.yml").write_text(settings + registry._HTPASSWD.format(passwords=WORK / "htpasswd"))
    host.run("sh", "-c", 'setsid docker-registry serve "$0" >/dev/null 2>&1 &', f"{WORK}/registry.yml")
    await eventually(lambda: f":{5001:04X} " in host.run("cat", "/proc/net/tcp").stdout)
    dockerd.docker("login", "-u", "me", "-p", "secret", "127.0.0.1:5001")
    # dockerd drops progress messages that are not read at once, which for a small layer may be all of them.
    await subject.run("box", "head -c 20000000 /dev/urandom >/layer")
    dockerd.docker("commit", "box", private)
    dockerd.docker("push", private)
    dockerd.docker("rmi", private)

    async def pull(reference: str, password: str = "") -> list[pb.PullProgress]:
        login = [password_login("me", password)] if password else []
        return [message async for message in subject.runtime.pull(reference, *login)]

    monkeypatch.setenv("DOCKER_CONFIG", str(inside(host, WORK / "empty")))
    for password in ("", "wrong"):
        with pytest.raises(PermissionDenied):
            await pull(private, password)
    with pytest.raises(NotFound):
        await pull("127.0.0.1:5001/private:2", "secret")
    with pytest.raises(Unavailable, match="connection refused"):
        await pull("127.0.0.1:5002/private:1")
    *progress, last = await pull(private, "secret")
    assert private in last.image.references
    assert max(each.image_current_bytes for each in progress) > 20_000_000

    # A pinned image that is already there needs no login, and no registry.
    pinned = f"{private}@{last.image.digest}"
    assert [each.image.id for each in await pull(pinned)] == [last.image.id]
    dockerd.docker("rmi", private)
    monkeypatch.setenv("DOCKER_CONFIG", str(inside(host, WORK / "config")))
    assert (await pull(pinned))[-1].image.id == last.image.id
    assert (await subject.runtime.create("pinned", pb.ContainerConfig(image=pinned))).image_id == last.image.id


async def test_a_secret_is_replaced_in_place_and_signalled(subject: Subject, dockerd: Dockerd) -> None:
    files = SecretFiles(dockerd.host.state / "secrets")
    files._is_ready = True  # the tmpfs would be mounted here, and not on the lab host
    files.take({"v1": b"hunter1\n", "v2": b"hunter2\n"})
    target = FileTarget(in_place=True, signal="SIGHUP", uid="65534", mode=0o400)
    old, new = (ContainerSpec(secrets=(SecretReference(id, "password", target),)) for id in ("v1", "v2"))
    mounts = [to_message(mount, Mount) for mount in await files.write("box", old, {})]
    script = "cd /run/secrets; trap 'cat password; exit' HUP; cat password; sleep 1000 & wait"
    await subject.serve("box", script, mounts=mounts, user="nobody")
    assert "hunter" not in dockerd.docker("inspect", "box")
    (signal,) = files.replace("box", new, {})
    await subject.runtime.kill("box", signal)
    assert await subject.output("box", follow=True) == ["hunter1", "hunter2"]


async def test_a_windows_container_gets_its_secrets_and_configs(dockerd: Dockerd, tmp_path: Path) -> None:
    """Through the fake Windows Engine, so the container is really a Linux one."""
    files = WindowsFiles(dockerd.host.state / "files", make_private=lambda _: None)
    files.take({"s": b"hunter2\n", "c": b"port=80\n"})
    spec = ContainerSpec(
        secrets=(SecretReference("s", "password"),),
        configs=(ConfigReference("c", "settings", FileTarget(r"C:\app\conf\app.ini")),),
    )
    async with (
        windows_engine(inside(dockerd.host, SOCKET), tmp_path / "s"),
        EngineClient(f"unix://{tmp_path}/s") as client,
    ):
        subject = Subject(EngineRuntime(client, await client.check(), node_id="n2", staged_files=files), IMAGE)
        mounts = [to_message(mount, Mount) for mount in await files.write("box", spec, {})]
        script = "cat /ProgramData/Docker/secrets/password conf/app.ini"
        await subject.run("box", script, mounts=mounts, dir=r"C:\app", isolation="hyperv", network_namespace="none")
        assert await subject.output("box") == ["hunter2", "port=80"]
        assert "hunter2" not in dockerd.docker("inspect", "box")
        await subject.clear()


async def test_a_hang_fails_no_probe_and_loses_no_exit(
    subject: Subject, client: EngineClient, dockerd: Dockerd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(execs, "STALL_SECONDS", 0.2)
    runtime = subject.runtime
    await subject.serve("box", mounts=[Mount(type=BIND, source=str(WORK), target="/work")])
    pid = dockerd.inspect("box")["State"]["Pid"]
    async with watching(runtime) as changes:
        await anext(changes)
        probe = asyncio.create_task(
            runtime.execute("box", ["sh", "-c", "touch /work/probe; sleep 99"], timeout_seconds=2)
        )
        await eventually(inside(dockerd.host, WORK / "probe").exists)
        docker_hosts.signal_dockerd(dockerd.host, "STOP")
        try:
            with pytest.raises(Unavailable):
                await probe
            with monkeypatch.context() as patch, pytest.raises(Unavailable, match="did not respond"):  # noqa: PT012
                patch.setattr(client, "request_seconds", 0.2)
                await runtime.containers()
            dockerd.host.run("sh", "-c", f"kill -s USR1 {pid}")
        finally:
            docker_hosts.signal_dockerd(dockerd.host, "CONT")
        assert (await until(changes, lambda each: each.state == pb.STOPPED)).exit_code == 3


async def test_restarts_of_dockerd_lose_no_exit_and_with_live_restore_no_container(
    subject: Subject, dockerd: Dockerd
) -> None:
    runtime = subject.runtime
    await subject.serve("stopped", SERVER.replace("exit 143", "exit 0"))
    async with watching(runtime) as changes:
        await anext(changes)
        ending = asyncio.create_task(until(changes, lambda each: each.state == pb.STOPPED))
        await dockerd.stop()
        with pytest.raises(Unavailable, match="cannot connect"):
            await runtime.containers()
        await dockerd.start_with_live_restore()
        interrupted = await ending
        assert interrupted.exit_code == 0
        assert "shutdown" in interrupted.error, "a job must not count as complete"
        await runtime.remove("stopped")
        await until(changes, lambda each: each.removed)

        survivor = await subject.serve("survivor")
        await subject.serve("exits")
        await until(changes, lambda each: (each.id, each.state) == ("exits", pb.CONTAINER_RUNNING))
        pid = dockerd.inspect("exits")["State"]["Pid"]
        async with aclosing(runtime.logs("survivor", follow=True, tail=-1, since=0)) as log:
            await anext(log)
            await dockerd.stop()
            with pytest.raises(Unavailable):
                await anext(log)
        dockerd.host.run("sh", "-c", f"kill -s USR1 {pid}")
        await dockerd.start_with_live_restore()
        ended = await until(changes, lambda each: each.state == pb.STOPPED or each.removed)
        assert (ended.id, ended.exit_code) == ("exits", 3)

        assert survivor in await runtime.containers()
        assert (await runtime.execute("survivor", ["true"], timeout_seconds=30)).exit_code == 0
        await subject.fail("survivor")
        assert (await until(changes, lambda each: each.state == pb.STOPPED)).id == "survivor"
