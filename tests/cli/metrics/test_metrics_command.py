"""`pyswarm metrics` against real managers: scopes, the cache, a new leader and a lost quorum."""

import asyncio
import re
import socket
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from lib.managers.user_cluster import user_cluster
from lib.network.cluster import wait_until
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import make_ca
from lib.specs.builders import FakeClock
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.cli.metrics.scraper import CACHE_SECONDS, Scraper
from pyswarm.cli.metrics.server import parse_listen_address, serve
from pyswarm.cli.settings import Settings
from pyswarm.common.rpc import access
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState

pytestmark = pytest.mark.long


def values(text: str, name: str) -> list[float]:
    return sorted(float(value) for value in re.findall(rf"^pyswarm_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE))


def test_scopes_failures_and_a_lost_quorum(pyswarm: Any):
    with user_cluster(managers=2) as cluster:
        leader, follower = cluster.leader, cluster.follower
        pyswarm.paths = follower.paths
        for stack in ("shop", "blog"):
            names = f"--name={stack}_web", f"--label=com.docker.stack.namespace={stack}"
            pyswarm.ok("service", "create", "-d", "--no-resolve-image", *names, "registry.lab:5000/web:1")
        cluster.do(eventually(lambda: cluster_tasks(leader) == 2))
        credentials = pyswarm.ok("user", "create", "vic", "--role=viewer", "--stack=shop", "--credentials")
        scoped = pyswarm.ok("metrics", "--per-task", PYSWARM_CREDENTIALS=credentials)
        assert ("shop_web" in scoped, "blog" in scoped, sum(values(scoped, "tasks"))) == (True, False, 1)

        failed = TaskStatus(TaskState.FAILED)
        task_id = next(cluster.snapshot.tasks()).id
        cluster.do(leader.writer.update(lambda s: Plan((Update(replace(s.task(task_id), status=failed)),))))
        assert wait_until(lambda: 1 in values(pyswarm.ok("metrics"), "service_task_failures_total"))
        text = pyswarm.ok("metrics")
        assert values(text, "service_task_failures_total") == [0, 1]
        assert (values(text, "manager_is_leader"), values(text, "manager_has_leader")) == ([0, 1], [1, 1])
        assert max(values(text, "manager_commit_seconds_count")) > 0
        for name in ("fsync_seconds_count", "loop_lag_seconds_count", "memory_bytes"):
            assert [value > 0 for value in values(text, f"manager_{name}")] == [True, True]

        cluster.replace_leader()
        assert cluster.leader is follower
        text = pyswarm.ok("metrics")
        assert values(text, "service_task_failures_total") == [0, 0]
        assert min(values(text, "manager_leader_changes_total")) >= 1

        cluster.stop(leader)
        result = pyswarm.run("metrics")
        assert (result.status, values(result.out, "up")) == (1, [0])
        assert (values(result.out, "manager_up"), values(result.out, "manager_has_leader")) == ([0, 1], [0])
        assert values(result.out, "manager_memory_bytes")
        assert values(result.out, "nodes") == []


def cluster_tasks(manager: Any) -> int:
    return manager.store.view.count("task")


async def test_the_server_caches_and_outlives_its_manager():
    clock, messages = FakeClock(), []
    with user_cluster() as cluster:
        scraper = Scraper(Settings(cluster.leader.paths), per_task=False, report=messages.append, clock=clock)
        async with asyncio.TaskGroup() as group, aiohttp.ClientSession() as session:
            serving = group.create_task(serve(scraper, parse_listen_address("0"), report=messages.append))
            await eventually(lambda: bool(messages))

            async def get() -> str:
                async with session.get(messages[0].split()[-1], raise_for_status=True) as response:
                    return await response.text()

            first = await get()
            assert (values(first, "up"), await get()) == ([1], first)
            clock.advance(CACHE_SECONDS)
            second, third = await asyncio.gather(get(), get())
            assert second == third
            assert max(values(second, "manager_requests_total")) > max(values(first, "manager_requests_total"))

            cluster.stop(cluster.leader)
            clock.advance(CACHE_SECONDS)
            assert [line for line in (await get()).splitlines() if line[0] != "#"] == ["pyswarm_up 0.0"]
            assert "failed to read the metrics" in messages[-1]
            serving.cancel()


def test_an_external_ca_is_reported_as_up_until_it_stops(pyswarm: Any, tmp_path: Path):
    with user_cluster() as cluster, Cfssl(tmp_path / "cfssl", ca=make_ca("External")) as cfssl:
        pyswarm.paths, stored = cluster.leader.paths, cluster.snapshot.cluster
        assert values(pyswarm.ok("metrics"), "external_ca_up") == []
        cluster.write(Update(replace(stored, root_ca=replace(stored.root_ca, external_cas=(cfssl.external_ca,)))))
        assert f'pyswarm_external_ca_up{{url="{cfssl.url}"}} 1.0' in pyswarm.ok("metrics")
        cfssl.stop()
        text = pyswarm.ok("metrics")
        assert (values(text, "external_ca_up"), values(text, "up")) == ([0], [1])


def test_an_older_manager_gives_its_raft_status_and_the_advice_to_upgrade(pyswarm: Any, monkeypatch: Any):
    for method in access.rules():
        if method.startswith(("/pyswarm.v1.Metrics/", "/pyswarm.v1.Usage/", "/pyswarm.v1.CAStatus/")):
            monkeypatch.setitem(access._known_rules, method, access.CLOSED)  # the rule of an unknown method
    with user_cluster() as cluster:
        pyswarm.paths = cluster.leader.paths
        result = pyswarm.run("metrics")
        assert (result.status, values(result.out, "up"), values(result.out, "manager_up")) == (1, [0], [1])
        assert values(result.out, "nodes") == values(result.out, "manager_memory_bytes") == []
        assert "upgrade them first" in result.err
        assert "run an older version" in pyswarm.fails("metrics", "--listen=0")


def test_bad_input_is_refused(pyswarm: Any, tmp_path: Path):
    assert "cannot be combined" in pyswarm.fails("metrics", "--rules", "--listen=9324")
    assert "invalid address" in pyswarm.fails("metrics", "--listen=everywhere")
    with user_cluster() as cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        pyswarm.paths = cluster.leader.paths
        assert "already in use" in pyswarm.fails("metrics", f"--listen={taken.getsockname()[1]}")
        pyswarm.paths = type(pyswarm.paths)(tmp_path)
        assert "not a swarm manager" in pyswarm.fails("metrics", "--listen=0")
