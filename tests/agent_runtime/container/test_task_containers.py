"""Real containers with task volumes, fs_group and secret variables, set up by the agent's own modules."""

import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.spec import (
    Companion,
    ConfigReference,
    ContainerSpec,
    FileTarget,
    Mount,
    SecretReference,
    TaskSpec,
    VolumeSpec,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types
from pyswarm.worker.runtime.client import RuntimeClient
from pyswarm.worker.secrets.files import SecretFiles
from pyswarm.worker.volumes.task_storage import add_task_storage
from pyswarm.worker.volumes.task_volumes import TaskVolumes

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

PASSWORD = b"correct $$horse\xff"
PAYLOADS = {"password": PASSWORD, "script": b"#!/bin/sh\necho script\n", "binary": b"a\0b", "large": b"x" * 140_000}


class Node:
    """Creates the containers of the task `t1`: `main`, and its companions by their names."""

    def __init__(self, host: RuntimeHost) -> None:
        self.host = host
        self.secrets = SecretFiles(host.paths.run / "secrets")
        self.secrets.take(PAYLOADS)
        self.volumes = TaskVolumes(host.paths.task_volumes)

    async def create(self, main: ContainerSpec, *companions: tuple[str, ContainerSpec], fs_group: str = "") -> None:
        task = TaskSpec(
            main, companions=tuple(Companion(n, container_spec=c) for n, c in companions), fs_group=fs_group
        )
        directory = await self.volumes.create("t1", task)
        for name, spec in (("", main), *companions):
            files = await self.secrets.write("t1", spec, {}, container=name)
            config = pb.ContainerConfig(
                image="rootfs",
                args=spec.args,
                env=spec.env,
                user=spec.user,
                mounts=[to_message(mount, types.Mount) for mount in (*spec.mounts, *files)],
                secret_variables=self.secrets.variables("t1", spec, container=name),
                expand_variables=spec.expand_variables,
                restartable=name == "sidecar",
                volatile=name == "sidecar",
            )
            add_task_storage(config, task, directory)
            await self.host.stub.CreateContainer(pb.CreateContainerRequest(id=name or "main", config=config))

    async def run(self, name: str) -> list[str]:
        await self.host.stub.StartContainer(pb.ContainerId(id=name))
        ended, lines = await self.host.wait(name), await self.host.lines(name)
        assert ended.exit_code == 0, lines
        return lines


@pytest_asyncio.fixture(loop_scope="module")
async def node(shared_host: RuntimeHost) -> AsyncIterator[Node]:
    node = Node(shared_host)
    yield node
    await node.volumes.keep_only(())
    await node.secrets.remove_everything()


def shell(script: str, *mounts: Mount, **spec: Any) -> ContainerSpec:
    return ContainerSpec(args=("sh", "-ec", script), mounts=mounts, **spec)


def task_volume(target: str, **options: Any) -> Mount:
    return Mount(MountType.TASK, "w", target, **options)


def variable(name: str, secret: str) -> SecretReference:
    return SecretReference(secret, secret, variable=name)


@pytest.mark.parametrize("in_memory", [False, True])
async def test_a_container_mounts_a_file_that_an_init_container_creates_later(node: Node, in_memory: bool) -> None:
    init = shell("ls -A /etc; echo 'echo made' > /etc/run; chmod +x /etc/run", task_volume("/etc", in_memory=in_memory))
    main = shell("/bin/run", task_volume("/bin/run", subpath="run", create_subpath=True), user="web")
    await node.create(main, ("init", init))
    assert "passwd" not in await node.run("init")
    assert await node.run("main") == ["made"]
    assert list((await node.host.stub.ListVolumes(pb.ListVolumesRequest())).volumes) == []


async def test_a_sidecar_finds_its_volume_and_shared_memory_again(node: Node) -> None:
    sidecar = shell("echo run >> /w/log; echo shm >> /dev/shm/log", task_volume("/w"), user="web")
    await node.create(shell("cat /w/log /dev/shm/log", task_volume("/w")), ("sidecar", sidecar))
    await node.run("sidecar")
    await node.run("sidecar")
    assert await node.run("main") == ["run", "run", "shm", "shm"]


async def test_mounts_are_nested_in_read_only_task_volumes_and_secret_directories(node: Node) -> None:
    configs = tuple(
        ConfigReference("script", "script", FileTarget(path, mode=0o555, in_place=in_place))
        for path, in_place in (("/w/a/one", False), ("/w/c/two", True), ("/w/c/d/three", True), ("/w/c/e/four", False))
    )
    script = "/w/a/one; /w/c/two; /w/c/d/three; /w/c/e/four; touch /w/c/tmp/x /w/c/own/x; ! touch /w/x /w/c/x 2>&-"
    mounts = (
        task_volume("/w", read_only=True, subpath="part", create_subpath=True),
        Mount(MountType.TMPFS, target="/w/c/tmp"),
        Mount(MountType.TASK, "own", "/w/c/own"),
    )
    await node.create(shell(f"{script}; test ! -e /w/x -a ! -e /w/c/x", *mounts, configs=configs, user="web"))
    assert await node.run("main") == ["script"] * 4


async def test_fs_group_is_applied_at_the_start_and_once_for_a_task(node: Node, tmp_path: Path) -> None:
    data, ro = (Mount(MountType.VOLUME, name, f"/{name}", read_only=name == "ro") for name in ("data", "ro"))
    bound = Mount(MountType.BIND, str(tmp_path), "/bound")
    options = {"type": "none", "o": "bind", "device": str(tmp_path)}
    host_volume = Mount(MountType.VOLUME, "host", "/host", volume=VolumeSpec(options=options), no_copy=True)
    part = Mount(MountType.VOLUME, "data", "/part", subpath="a/b", create_subpath=True)
    await node.host.shell("echo old > /data/file", mounts=[to_message(data, types.Mount)])
    file = node.host.paths.volumes / "data/_data/file"

    init = shell("echo new >> /data/file; touch /part/x; id -G", data, ro, bound, host_volume, part, user="web")
    await node.create(shell("stat -c '%g %a' /data /data/a/b", data), ("init", init), fs_group="7")
    assert file.stat().st_gid == 0
    assert sorted((await node.run("init"))[0].split()) == ["1000", "2000", "7"]
    assert [path.stat().st_gid for path in (file, tmp_path, node.host.paths.volumes / "ro/_data")] == [7, 0, 0]
    file.parent.chmod(0o700)
    assert await node.run("main") == ["7 700", "7 2775"]
    for name in ("main", "init"):
        await node.host.remove(name)
    for name in ("data", "ro", "host"):
        await node.host.stub.RemoveVolume(pb.RemoveVolumeRequest(name=name))


async def test_a_secret_variable_reaches_processes_and_is_stored_nowhere(node: Node) -> None:
    host = node.host
    main = ContainerSpec(
        args=("sh", "-c", "echo up; sleep 1000; true", "$(URL)"),
        env=("URL=db://$(PASSWORD)@$(HOSTNAME)",),
        secrets=(variable("PASSWORD", "password"),),
        expand_variables=True,
    )
    await node.create(main, ("other", shell('echo "[$PASSWORD]"; test ! -e /run/secrets')))
    started = await host.stub.StartContainer(pb.ContainerId(id="main"))
    await host.follow_until("main", "up")
    url = b"db://" + PASSWORD + b"@$(HOSTNAME)"
    assert Path(f"/proc/{started.pid}/cmdline").read_bytes().split(b"\0")[3] == url
    assert {b"PASSWORD=" + PASSWORD, b"URL=" + url} <= set(
        Path(f"/proc/{started.pid}/environ").read_bytes().split(b"\0")
    )
    assert await node.run("other") == ["[]"]

    client = RuntimeClient(host.paths.runtime_socket)
    script = 'test ! -e /run/secrets && printf "%s %s" "$PASSWORD" "$URL"'
    assert (await client.execute("main", ("sh", "-c", script), timeout_seconds=10)).output == PASSWORD + b" " + url
    await client.close()

    messages = [await host.get("main"), *await host.hear(started.created_at, "exec_die")]
    assert not any(b"horse" in message.SerializeToString() for message in messages)
    files = (Path(folder, name) for folder, _, names in os.walk(host.root) for name in names)
    holders = [file for file in files if file.is_file() and b"horse" in file.read_bytes()]
    assert holders == [host.paths.run / "secrets/t1/variable-0"]
    assert (host.paths.run / "secrets").is_mount()


async def test_a_bare_name_still_unsets_a_variable(node: Node) -> None:
    await node.create(shell('echo "${A-unset} $B"', env=("A=1", "B=$(A)", "A"), expand_variables=True))
    assert await node.run("main") == ["unset 1"]


async def test_the_error_for_a_missing_program_does_not_show_the_secret(node: Node) -> None:
    await node.create(ContainerSpec(args=("$(KEY)",), secrets=(variable("KEY", "password"),), expand_variables=True))
    with pytest.raises(FailedPrecondition, match=r'executable "\$\(KEY\)" not found'):
        await node.run("main")


@pytest.mark.parametrize(("secret", "cause"), [("binary", "contains a NUL byte"), ("large", "is larger than")])
async def test_a_secret_that_cannot_be_a_variable_is_refused(node: Node, secret: str, cause: str) -> None:
    with pytest.raises(InvalidArgument, match=f"variable KEY: secret {secret} {cause}.*as a file"):
        await node.create(shell("true", secrets=(variable("KEY", secret),)))


async def test_each_container_has_its_own_files_and_signals(node: Node) -> None:
    def reader(secret: str, signal: str) -> ContainerSpec:
        file = FileTarget("key", in_place=True, signal=signal)
        return shell("wc -c < /run/secrets/key", secrets=(SecretReference(secret, secret, file),))

    await node.create(reader("password", "HUP"), ("other", reader("script", "USR1")))
    assert node.secrets.replace("t1", reader("binary", "USR1"), {}, container="other") == ("USR1",)
    assert node.secrets.replace("t1", reader("password", "HUP"), {}) == ()
    assert (await node.run("main"), await node.run("other")) == ([str(len(PASSWORD))], ["3"])


@pytest.mark.parametrize(("user", "cause"), [("", "the image rootfs runs as root"), ("root:web", "root:web is root")])
async def test_run_as_non_root_refuses_root(node: Node, user: str, cause: str) -> None:
    with pytest.raises(FailedPrecondition, match=f"run_as_non_root, but .*{cause}. Set user"):
        await node.host.start("root", "true", user=user, run_as_non_root=True)
    assert await node.host.shell("id -u", user="web", run_as_non_root=True) == (0, ["1000"])
