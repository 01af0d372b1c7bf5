"""Real containers in user namespaces: their IDs on the node, and the owners of their files inside and on disk."""

import io
import os
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.container.user_namespaces import choose_first_id
from pyswarm.agent_runtime.kernel.syscalls import mount, unmount
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

BIND_SERVICE = bytes.fromhex("01000002" + "00040000" + "00000000" * 3)
"""The attribute that `setcap cap_net_bind_service=ep` writes."""
CAPABILITY = "SCHILY.xattr.security.capability"


@pytest.fixture
def host(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


@pytest.fixture
def unmappable(tmp_path: Path) -> Iterator[Path]:
    """A file system without ID-mapped mounts, as NFS is."""
    mount("ramfs", tmp_path, "ramfs", 0)
    yield tmp_path
    unmount(tmp_path)


def owner(path: Path) -> tuple[int, int]:
    return path.lstat().st_uid, path.lstat().st_gid


def mounted(kind: MountType, source: object, target: str, **options) -> types.Mount:
    return to_message(Mount(kind, str(source), target, **options), types.Mount)


async def output(host: RuntimeHost, script: str, *mounts: types.Mount, name: str = "c", **config) -> list[str]:
    await host.start(name, "sh", "-ec", script, mounts=mounts, **{"user_namespace": "shop", **config})
    ended, lines = await host.wait(name), await host.lines(name)
    assert ended.exit_code == 0, lines
    return [" ".join(line.split()) for line in lines]


async def sleeper(host: RuntimeHost, name: str, user_namespace: str = "shop", **config) -> int:
    """Start a container, and return its user on the node."""
    container = await host.start(name, "sleep", "1000", user_namespace=user_namespace, **config)
    return Path(f"/proc/{container.pid}").stat().st_uid


async def execute(host: RuntimeHost, script: str, **config) -> list[str]:
    start = pb.ExecConfig(container="c", args=("sh", "-ec", script), **config)
    answers = [answer async for answer in host.stub.ExecContainer(iter([pb.ExecInput(start=start)]))]
    text = b"".join(answer.stdout + answer.stderr for answer in answers).decode()
    assert answers[-1].end.exit_code == 0, (text, answers[-1].end)
    return [" ".join(line.split()) for line in text.splitlines()]


async def test_each_stack_has_its_own_unprivileged_ids_also_after_a_restart(host: RuntimeHost) -> None:
    shop, blog, plain = await sleeper(host, "a"), await sleeper(host, "b", "blog"), await sleeper(host, "p", "")
    await host.kill_daemon()
    await host.start_daemon()
    assert await sleeper(host, "c", user="web") == shop + 1000
    assert plain == 0
    assert min(shop, blog) > 1 << 30
    assert abs(shop - blog) >= 65536
    assert await execute(host, "cat /proc/self/uid_map") == [f"0 {shop} 65536"]


async def test_names_that_prefer_one_range_get_two_until_all_are_taken() -> None:
    def record(name: str, first_id: int) -> ContainerRecord:
        return ContainerRecord(name, pb.ContainerConfig(user_namespace=name), Created(0, "", (), {}, first_id=first_id))

    preferred = choose_first_id("shop", [])
    other = choose_first_id("shop", [record("blog", preferred)])
    assert other != preferred
    assert choose_first_id("shop", [record("shop", other)]) == other
    with pytest.raises(ResourceExhausted, match="all 4094 ID ranges"):
        choose_first_id("shop", [record(str(first), first) for first in range(0x7000_0000, 0x8000_0000, 65536)])


async def test_root_owns_its_files_and_they_keep_their_owners_on_disk(host: RuntimeHost, tmp_path: Path) -> None:
    script = """
        echo more >> /etc/passwd; echo 1.2.3.4 x >> /etc/hosts; rm /bin/vi; rm -r /home; mkdir /home; ln -s x /dev/log
        for at in / /data /host /memory /dev/shm; do touch $at/root $at/web; chown web:logs $at/web; done
        stat -c %u:%g / /bin/busybox /etc/hosts /dev /dev/null /data /memory /owned /host/web
        echo reopened > /dev/stdout
    """
    mounts = (
        mounted(MountType.VOLUME, "kept", "/data"),
        mounted(MountType.BIND, tmp_path, "/host"),
        mounted(MountType.TMPFS, "", "/memory"),
        mounted(MountType.TMPFS, "", "/owned", tmpfs_options=("uid=7", "gid=8")),
    )
    assert await output(host, script, *mounts) == [*["0:0"] * 7, "7:8", "1000:2000", "reopened"]
    upper = host.paths.containers / "c/upper"
    for directory in (upper, host.paths.volumes / "kept/_data", tmp_path):
        assert (owner(directory / "root"), owner(directory / "web")) == ((0, 0), (1000, 2000))
    assert owner(upper / "etc/passwd") == owner(upper / "data") == (0, 0)
    plain = await output(host, "stat -c %u:%g /data/root /data/web", mounts[0], name="plain", user_namespace="")
    assert plain == ["0:0", "1000:2000"]


async def test_a_new_volume_gets_the_images_files_with_their_owners(
    host: RuntimeHost, layer: Path, tmp_path: Path
) -> None:
    (tmp_path / "srv").mkdir()
    (tmp_path / "srv/file").touch()
    os.chown(tmp_path / "srv/file", 33, 34)
    volume = mounted(MountType.VOLUME, "filled", "/srv")
    assert await output(host, "stat -c %u:%g /srv/file", volume, image=f"layers:{layer}:{tmp_path}") == ["33:34"]
    assert owner(host.paths.volumes / "filled/_data/file") == (33, 34)


async def test_shipped_files_go_to_their_writer_and_take_nested_mounts(host: RuntimeHost, tmp_path: Path) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site/index").write_text("old\n")
    mounts = (
        mounted(MountType.IMAGE, f"layers:{tmp_path}", "/site", subpath="site", writable=True),
        mounted(MountType.IMAGE, f"layers:{tmp_path}", "/fixed"),
        mounted(MountType.TMPFS, "", "/fixed/cache"),
    )
    script = "echo new >> /site/index; touch /site/added /fixed/cache/x; stat -c %u /site/index /fixed/site/index"
    assert await output(host, script, *mounts, user="web") == ["1000", "0"]
    assert [owner(path) for path in host.paths.containers.glob("c/image-mounts/*/upper/site/added")] == [(1000, 1000)]


async def test_root_has_no_power_over_the_node_but_listens_on_low_ports(host: RuntimeHost) -> None:
    script = """
        mknod /disk b 8 0 2>&- || echo no device
        stat -c %u /proc/sys/kernel/core_pattern
        httpd -p 80 -h /etc; wget -qO- 127.0.0.1/group | head -1
        su web -c 'id -u'
    """
    assert await output(host, script, init=True) == ["no device", "65534", "root:x:0:", "1000"]


@pytest.mark.parametrize("tty", [False, True])
async def test_an_exec_is_in_the_namespace_and_owns_its_streams(host: RuntimeHost, tty: bool) -> None:
    first_id = await sleeper(host, "c", tty=tty)
    script = "cat /proc/self/uid_map > /dev/stdout; id -u; touch /tmp/$(id -u); grep CapBnd /proc/self/status"
    for user, number in (("", "0"), ("web", "1000")):
        lines = await execute(host, script, user=user, tty=tty)
        assert lines == [f"0 {first_id} 65536", number, *await execute(host, "grep CapBnd /proc/1/status")]
    with pytest.raises(InvalidArgument, match="only the IDs below 65536"):
        await execute(host, "true", user="70000")


async def test_a_sidecar_sees_the_processes_and_memory_that_it_shares(host: RuntimeHost) -> None:
    await sleeper(host, "c", confinement=types.Confinement(ipc_namespace="shareable"))
    shared = types.Confinement(pid_namespace="container:c", ipc_namespace="container:c")
    script = "touch /dev/shm/x; stat -c %u /proc/1/root/dev/shm/x"
    assert await output(host, script, name="sidecar", confinement=shared) == ["0"]


@pytest.mark.parametrize("is_running", [True, False])
async def test_copies_have_the_containers_owners_and_file_capabilities(host: RuntimeHost, is_running: bool) -> None:
    await sleeper(host, "c")
    if not is_running:
        await host.stop("c", 0)
    entry, archive = tarfile.TarInfo("new/file"), io.BytesIO()
    entry.uid, entry.gid, entry.pax_headers = 33, 34, {CAPABILITY: BIND_SERVICE.decode()}
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry)
    await host.stub.WriteFiles(iter([pb.WriteFilesRequest(id="c", path="/tmp", data=archive.getvalue())]))

    on_disk = host.paths.containers / "c/upper/tmp/new/file"
    assert (owner(on_disk.parent), owner(on_disk)) == ((0, 0), (33, 34))
    assert os.getxattr(on_disk, "security.capability") == BIND_SERVICE
    chunks = [chunk.data async for chunk in host.stub.ReadFiles(pb.FileRequest(id="c", path="/tmp/new"))]
    with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
        assert [(item.uid, item.gid) for item in tar] == [(0, 0), (33, 34)]
        assert tar.getmember("new/file").pax_headers[CAPABILITY] == BIND_SERVICE.decode()


async def test_a_restartable_container_keeps_its_files(host: RuntimeHost) -> None:
    await host.create_standalone("c", "sh", "-c", "echo x >> /runs; stat -c %u:%s /runs", user_namespace="shop")
    for _ in range(2):
        await host.live("c")
    assert await host.lines("c") == ["0:2", "0:4"]


async def test_a_file_system_without_id_mapping_is_mounted_only_for_reading(
    host: RuntimeHost, unmappable: Path
) -> None:
    (unmappable / "file").write_text("text\n")
    read_only = mounted(MountType.BIND, unmappable, "/nfs", read_only=True)
    assert await output(host, "cat /nfs/file; stat -c %u /nfs/file", read_only) == ["text", "65534"]
    with pytest.raises(FailedPrecondition, match="cannot mount /nfs for writing in a user namespace"):
        await output(host, "true", mounted(MountType.BIND, unmappable, "/nfs"), name="writer")
    assert owner(unmappable / "file") == (0, 0)


async def test_dev_null_can_hide_a_file(host: RuntimeHost) -> None:
    hidden = mounted(MountType.BIND, Path("/dev/null"), "/hidden")
    assert await output(host, "echo text > /hidden && wc -c < /hidden", hidden) == ["0"]


async def test_what_needs_the_nodes_root_is_refused(host: RuntimeHost) -> None:
    for config in (
        {"confinement": types.Confinement(privileged=True)},
        {"confinement": types.Confinement(pid_namespace="host")},
        {"network_namespace": "host"},
    ):
        with pytest.raises(InvalidArgument, match="a user namespace cannot be combined with"):
            await sleeper(host, "c", **config)


async def test_no_descriptor_or_process_outlives_the_containers(host: RuntimeHost) -> None:
    async def descriptors_after(name: str) -> int:
        await host.run(name, "true", user_namespace=name)
        links = (os.path.realpath(path) for path in Path(f"/proc/{host.daemon.pid}/fd").iterdir())
        return sum("user:[" in link for link in links)

    assert [await descriptors_after(name) for name in "abc"] == [0, 0, 0]
    threads = Path(f"/proc/{host.daemon.pid}/task").glob("*/children")
    assert {int(pid) for path in threads for pid in path.read_text().split()} <= {host.spawner_pid()}
