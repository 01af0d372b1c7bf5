"""A container with `keeps_files` passes its writable layers and anonymous volumes on to its successor."""

from typing import Any

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

MOUNTS = (
    types.Mount(type=types.VOLUME, target="/data"),
    types.Mount(is_image=True, source="rootfs", target="/app", writable=True),
)
APPEND = "for file in /file /data/file /app/file; do echo -n $0 >> $file; cat $file; echo; done"


async def create(host: RuntimeHost, name: str, source: str = "", *, script: str = APPEND, **config: Any) -> None:
    config.setdefault("labels", {"pyswarm.service": "web", "pyswarm.task": name})
    await host.create(name, "sh", "-ec", script, name, keeps_files=True, files_from=source, mounts=MOUNTS, **config)


async def take(host: RuntimeHost, name: str) -> bool:
    return not (await host.stub.TakeFiles(pb.ContainerId(id=name))).is_source_running


async def run(host: RuntimeHost, name: str) -> list[str]:
    assert await take(host, name)
    await host.stub.StartContainer(pb.ContainerId(id=name))
    await host.wait(name)
    return await host.lines(name)


@pytest.mark.parametrize(
    "config",
    [{}, {"layer_limit_bytes": 16 << 20}, {"user_namespace": "stack:shop"}, {"restartable": True, "volatile": True}],
    ids=["plain", "limited", "user namespace", "sidecar"],
)
async def test_files_pass_on_and_logs_stay(shared_host: RuntimeHost, config: dict[str, Any]) -> None:
    await create(shared_host, "a", **config)
    await run(shared_host, "a")
    await create(shared_host, "b", "a", **config)
    assert await take(shared_host, "b")
    await shared_host.kill_daemon()
    await shared_host.start_daemon()
    assert await shared_host.lines("a") == ["a"] * 3
    await shared_host.remove("a")
    assert await run(shared_host, "b") == ["ab"] * 3


async def test_nothing_is_taken_from_a_running_container(shared_host: RuntimeHost) -> None:
    await create(shared_host, "a", script=f"{APPEND}; grep -c 'overlay.*volatile' /proc/mounts || sleep 600")
    await shared_host.stub.StartContainer(pb.ContainerId(id="a"))
    await shared_host.follow_until("a", "0")
    await create(shared_host, "b", "a")
    assert not await take(shared_host, "b")
    await shared_host.stop("a", 0)
    assert await run(shared_host, "b") == ["ab"] * 3


async def test_files_are_found_in_a_successor_that_the_managers_never_saw_start(shared_host: RuntimeHost) -> None:
    await create(shared_host, "a")
    await run(shared_host, "a")
    for name in "bcd":
        await create(shared_host, name, "a")
    await run(shared_host, "c")
    assert await run(shared_host, "d") == ["acd"] * 3


@pytest.mark.parametrize(
    "config", [{"labels": {"pyswarm.service": "other"}}, {"user_namespace": "stack:shop"}], ids=["service", "owners"]
)
async def test_a_container_that_does_not_match_starts_afresh(shared_host: RuntimeHost, config: dict[str, Any]) -> None:
    await create(shared_host, "a")
    await run(shared_host, "a")
    await create(shared_host, "b", "a", **config)
    assert await run(shared_host, "b") == ["b"] * 3
    await create(shared_host, "c", "b", **config)
    assert await run(shared_host, "c") == ["bc"] * 3


async def test_private_copies_that_were_taken_over_are_no_longer_kept_files(shared_host: RuntimeHost) -> None:
    async def kept_task_ids() -> list[str]:
        return [each.task_id for each in (await shared_host.stub.ListKeptFiles(pb.ListKeptFilesRequest())).sets]

    await create(shared_host, "x")
    await run(shared_host, "x")
    await shared_host.stub.ListWrittenFiles(pb.ListWrittenFilesRequest(task_id="x", keep=True))
    assert "x" in await kept_task_ids()
    await create(shared_host, "y", "x")
    await run(shared_host, "y")
    await shared_host.remove("x")
    assert "x" not in await kept_task_ids()
    await shared_host.remove("y")
    assert "y" in await kept_task_ids()


WRITE = (
    "mkdir -p /srv /tmp /var/cache/app /var/log /etc/app; echo $0 | tee /tmp/upload /var/cache/app/page /var/log/app "
    "/etc/app/generated.conf /srv/app.pid; touch /srv/lock"
)


async def left_behind(host: RuntimeHost, name: str, script: str, **config: Any) -> None:
    labels = {"pyswarm.task": name, "pyswarm.service.name": name}
    await host.create(name, "sh", "-ec", script, name, sets_files_aside=True, labels=labels, **config)
    await run(host, name)


async def kept_paths(host: RuntimeHost, service: str) -> dict[str, list[str]]:
    sets = (await host.stub.ListKeptFiles(pb.ListKeptFilesRequest())).sets
    return {each.reason: list(each.paths) for each in sets if each.service == service}


async def has_files(host: RuntimeHost, name: str) -> bool:
    return bool((await host.stub.GetContainer(pb.ContainerId(id=name))).has_files)


@pytest.mark.parametrize("config", [{}, {"layer_limit_bytes": 16 << 20}], ids=["plain", "limited"])
async def test_data_is_set_aside_once(shared_host: RuntimeHost, config: dict[str, Any]) -> None:
    name = f"data{len(config)}"
    script = f"{WRITE}; echo rows > /srv/rows; mkdir /etc/ui; printf 'SQLite format 3\\0' > /etc/ui/state"
    await left_behind(shared_host, name, script, **config)
    assert await has_files(shared_host, name)

    await shared_host.stub.SettleFiles(pb.SettleFilesRequest(id=name))
    assert (await kept_paths(shared_host, name))["abandoned"] == ["etc/ui/state", "srv/lock", "srv/rows"]
    assert not await has_files(shared_host, name)

    for each in (await shared_host.stub.ListKeptFiles(pb.ListKeptFilesRequest())).sets:
        await shared_host.stub.RemoveKeptFiles(pb.KeptFilesRequest(id=each.id, service=each.service))
    await shared_host.stub.SettleFiles(pb.SettleFilesRequest(id=name))
    assert await kept_paths(shared_host, name) == {}


async def test_temporary_files_are_kept_without_an_alert(shared_host: RuntimeHost) -> None:
    await left_behind(shared_host, "quiet", WRITE)
    await shared_host.kill_daemon()
    await shared_host.start_daemon()
    await shared_host.stub.RemoveContainer(pb.RemoveContainerRequest(id="quiet", set_files_aside=True))

    assert list(await kept_paths(shared_host, "quiet")) == ["temporary"]
    alerting = await shared_host.stub.ListKeptFiles(pb.ListKeptFilesRequest(only_alerting=True))
    assert "quiet" not in [each.service for each in alerting.sets]


async def test_discarded_files_are_freed_and_logs_stay(shared_host: RuntimeHost) -> None:
    await left_behind(shared_host, "large", "mkdir /srv; head -c 8000000 /dev/zero > /srv/large; echo done")
    await shared_host.stub.SettleFiles(pb.SettleFilesRequest(id="large", discard=True))
    assert (await shared_host.stub.GetDiskUsage(pb.GetDiskUsageRequest())).containers["large"] < 1_000_000
    assert await shared_host.lines("large") == ["done"]

    await shared_host.stub.RemoveContainer(pb.RemoveContainerRequest(id="large", set_files_aside=True))
    assert await kept_paths(shared_host, "large") == {}


@pytest.mark.parametrize(("megabytes", "stays"), [(2, True), (20, False)])
async def test_only_a_small_layer_stays_after_it_was_set_aside(
    shared_host: RuntimeHost, megabytes: int, stays: bool
) -> None:
    name = f"sized{megabytes}"
    await left_behind(shared_host, name, f"head -c {megabytes}000000 /dev/zero > /rows")
    await shared_host.stub.SettleFiles(pb.SettleFilesRequest(id=name))
    assert await kept_paths(shared_host, name) == {"abandoned": ["rows"]}
    assert ((await shared_host.stub.GetDiskUsage(pb.GetDiskUsageRequest())).containers[name] > 1_000_000) is stays
