"""What Docker's API needs besides the lifecycle: archives, exact logs, detailed stats and process lists."""

import io
import tarfile
import time
from pathlib import Path
from random import Random
from typing import Any, Literal

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

Mode = Literal["w", "w:gz", "w:bz2", "w:xz"]


def tar_of(name: str, content: bytes, mode: Mode = "w") -> bytes:
    entry, whole = tarfile.TarInfo(name), io.BytesIO()
    entry.size, entry.mtime, entry.uid = len(content), 1000, 5
    with tarfile.open(fileobj=whole, mode=mode) as tar:
        tar.addfile(entry, io.BytesIO(content))
    return whole.getvalue()


async def put(host: RuntimeHost, path: str, archive: bytes, **how: Any) -> None:
    await host.stub.WriteFiles(
        iter([pb.WriteFilesRequest(id="c", path=path, **how), pb.WriteFilesRequest(data=archive)])
    )


async def test_compressed_archives_are_unpacked_in_a_container_that_has_never_run(shared_host: RuntimeHost) -> None:
    await shared_host.create_standalone("c", "sh", "-c", "cat /0 /1 /2")
    modes: tuple[Mode, ...] = ("w:gz", "w:bz2", "w:xz")
    for number, mode in enumerate(modes):
        await put(shared_host, "/", tar_of(str(number), f"{mode}\n".encode(), mode))
    with pytest.raises(InvalidArgument, match="cannot copy to /"):
        await put(shared_host, "/", tar_of("torn", bytes(range(256)) * 99, "w:xz")[:60])
    await shared_host.live("c")
    assert await shared_host.lines("c") == list(modes)


@pytest.mark.parametrize("mode", ["w", "w:gz"])
async def test_an_archive_that_ends_within_a_file_replaces_nothing(shared_host: RuntimeHost, mode: Mode) -> None:
    await shared_host.create_standalone("c", "cat", "/settings")
    await put(shared_host, "/", tar_of("settings", b"earlier\n"))
    archive = tar_of("settings", Random(0).randbytes(1 << 20), mode)
    with pytest.raises(InvalidArgument, match="cannot copy to /") as refusal:
        await put(shared_host, "/", archive[: len(archive) // 2])
    await shared_host.live("c")
    assert (await shared_host.stub.StatFile(pb.FileRequest(id="c", path="/settings"))).size_bytes == len("earlier\n")
    assert refusal.value.remedy.startswith("Nothing was copied")


async def test_files_are_copied_into_the_mounts_of_a_created_read_only_container(
    shared_host: RuntimeHost, tmp_path: Path
) -> None:
    mounts = [
        types.Mount(type=types.VOLUME, target="/new/volume"),
        types.Mount(type=types.BIND, source=str(tmp_path), target="/bound"),
    ]
    created = await shared_host.create_standalone("c", "true", mounts=mounts, read_only=True)
    for each in created.mounts:
        await put(shared_host, each.mount.target, tar_of("f", b"hi"))
        assert Path(each.directory, "f").read_bytes() == b"hi"
    with pytest.raises(FailedPrecondition, match="Read-only"):
        await put(shared_host, "/", tar_of("f", b"hi"))


async def test_a_directory_is_replaced_and_the_owner_changed_only_if_that_is_asked_for(
    shared_host: RuntimeHost,
) -> None:
    await shared_host.create_standalone("c", "stat", "-c", "%u:%g %F", "/kept", "/dir", user="7:8")
    await put(shared_host, "/", tar_of("kept", b"x"))
    await put(shared_host, "/", tar_of("dir/inner", b"x"))
    with pytest.raises(InvalidArgument, match="cannot overwrite directory"):
        await put(shared_host, "/", tar_of("dir", b"x"))
    await put(shared_host, "/", tar_of("dir", b"x"), replaces_kinds=True, as_its_user=True)
    await shared_host.live("c")
    assert await shared_host.lines("c") == ["5:0 regular file", "7:8 regular file"]


async def test_stat_reports_size_time_and_link_target(shared_host: RuntimeHost) -> None:
    await shared_host.create_standalone("c", "sh", "-c", "ln -s ../f /etc/near; ln -s etc/near /far; echo into the log")
    await put(shared_host, "/", tar_of("f", b"12345"))
    await shared_host.live("c")
    file, link = [await shared_host.stub.StatFile(pb.FileRequest(id="c", path=path)) for path in ("/f", "/far")]
    assert (file.name, file.size_bytes, file.modified_ns, file.link_target) == ("f", 5, 1000 * 10**9, "")
    assert (link.name, link.link, link.link_target) == ("far", "etc/near", "/f")
    await shared_host.create_standalone("other", "true")
    usage = await shared_host.stub.GetDiskUsage(pb.GetDiskUsageRequest(containers_only=True, ids=["c", "gone"]))
    assert dict(usage.written) == {"c": len("12345" + "../f" + "etc/near")}


@pytest.mark.parametrize("joined", [False, True])
async def test_a_log_marks_lines_without_a_newline(shared_host: RuntimeHost, joined: bool) -> None:
    await shared_host.create_standalone("c", "sh", "-c", "echo a; echo b; head -c 1500000 /dev/zero; echo; printf hi")
    await shared_host.live("c")

    async def read(tail: int) -> bytes:
        call = shared_host.stub.ReadLogs(pb.ReadLogsRequest(id="c", tail=tail, in_pieces=True, joined=joined))
        return b"".join([p.data + (b"" if p.unfinished else b"\n") async for record in call for p in record.pieces])

    assert await read(-1) == b"a\nb\n" + bytes(1500000) + b"\nhi"
    assert await read(1) == b"hi"


async def test_a_running_container_has_detailed_stats_and_processes(shared_host: RuntimeHost) -> None:
    await shared_host.start("c", "sleep", "1000", user="0:9")
    (stats,) = (await shared_host.stub.GetStats(pb.GetStatsRequest(ids=["c"], details=True))).stats
    assert stats.details.machine_cpu_ns > stats.cpu_ns
    assert stats.details.online_cpus >= 1
    assert "inactive_file" in stats.details.memory
    top = await shared_host.stub.TopContainer(pb.ContainerId(id="c"))
    (row,) = top.processes
    assert (row.name, row.user, row.gid, row.threads, row.state[1:].lstrip("<N"), row.session) == (
        "sleep",
        "root",
        9,
        1,
        "s",
        row.pid,
    )
    assert row.resident_bytes < row.virtual_bytes < top.machine_memory_bytes


async def test_a_privileged_exec_has_more_capabilities_and_its_events_have_its_id(shared_host: RuntimeHost) -> None:
    await shared_host.start("c", "sleep", "1000", capability_drop=["ALL"])
    since, held = time.time(), []
    for privileged in (False, True):
        config = pb.ExecConfig(
            container="c", args=["grep", "CapEff", "/proc/self/status"], privileged=privileged, id="e1"
        )
        chunks = [output.stdout async for output in shared_host.stub.ExecContainer(iter([pb.ExecInput(start=config)]))]
        held.append(int(b"".join(chunks).split()[1], 16))
    sys_admin = 1 << 21
    assert (held[0], held[1] & sys_admin) == (0, sys_admin)
    assert [event.attributes["execID"] for event in await shared_host.hear(since, "exec_die")] == ["e1", "e1"]
