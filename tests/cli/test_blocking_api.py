"""The blocking client, and the package's own names. tests/e2e/test_python_guide.py follows their main paths."""

import asyncio
import inspect
import signal
import subprocess
import sys
import threading
import warnings
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

from pyswarm import AsyncClient, Client, connect, start_lab
from pyswarm.cli import notices
from pyswarm.cli.api import ClusterEvent, blocking
from pyswarm.cli.api.loop_thread import Call
from pyswarm.cli.api.projects import load
from pyswarm.cli.library.logs import LogBatch, LogGap, LogOrigin
from pyswarm.cli.library.progress import Progress
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmWarning, Unavailable
from pyswarm.proto.model.states import Availability
from pyswarm.proto.v1.types_pb2 import LogLines

pytestmark = pytest.mark.long

IMAGE = f"localhost/web@sha256:{'0' * 64}"
PROJECT = {"services": {"web": {"image": IMAGE}}}


@pytest.fixture
def manager(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveManager]:
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    with live_manager(pyswarm.paths.manager_socket) as live:
        live.add(with_overlay(a_node("n1")))
        yield live


@pytest.fixture
def client(manager: LiveManager) -> Iterator[Client]:
    with connect("default") as connected:
        yield connected


def test_importing_the_package_loads_no_other_module() -> None:
    program = "import sys; before = set(sys.modules); import pyswarm; print(*set(sys.modules) - before)"
    assert subprocess.check_output([sys.executable, "-P", "-c", program], text=True) == "pyswarm\n"


def test_both_clients_have_the_same_methods() -> None:
    parts = [part for part in AsyncClient.__mro__ if part.__module__.startswith("pyswarm.cli.api.")]
    names = {name for part in parts for name in vars(part) if not name.startswith("_")}
    assert {"up", "drain_node", "lock_stack", "backup_volume"} <= names
    for name in names:
        assert inspect.unwrap(getattr(Client, name)) is getattr(AsyncClient, name)


async def test_it_works_inside_a_running_event_loop(client: Client) -> None:
    assert [node.id for node in client.nodes()] == ["n1"]
    with pytest.raises(NotFound, match="no such service"):
        client.service("missing")


def test_an_unknown_context_fails_at_once(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path))
    with pytest.raises(NotFound, match="missing"):
        connect("missing")


def test_ctrl_c_is_raised_after_the_call_has_cleaned_up(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def watch(*_: object, **__: object) -> AsyncIterator[None]:
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        await asyncio.Event().wait()
        yield

    monkeypatch.setattr(AsyncClient, "watch", watch)
    with pytest.raises(KeyboardInterrupt):
        client.run_job(IMAGE)
    assert client.services() == []


def test_a_timeout_ends_the_wait_of_up_and_nothing_after_it(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def attempt_up(
        _settings: object, _project: object, _options: object, progress: Progress, **_: object
    ) -> None:
        with progress.waiting():
            await asyncio.Event().wait()

    async def with_asyncio() -> None:
        async with asyncio.timeout(0):
            await AsyncClient(client._session.client.channel, None).up(PROJECT, name="s")

    monkeypatch.setattr("pyswarm.cli.api.projects.attempt_up", attempt_up)
    with pytest.raises(TimeoutError), client.timeout(0.05):
        client.up(PROJECT, name="s")
    with pytest.raises(TimeoutError):
        asyncio.run(with_asyncio())
    assert client.nodes()


def test_leaving_a_loop_closes_its_stream_and_closing_the_client_ends_it(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_closed, is_waiting = threading.Event(), threading.Event()

    async def follow_events(*_: object, **__: object) -> AsyncIterator[object]:
        try:
            yield ClusterEvent(type="node")
            is_waiting.set()
            await asyncio.Event().wait()
        finally:
            is_closed.set()

    monkeypatch.setattr("pyswarm.cli.client.event_following.follow_events", follow_events)
    for _ in client.follow_events():
        break
    assert is_closed.wait(30)

    with ThreadPoolExecutor() as pool:
        reader = pool.submit(list, client.follow_events())
        assert is_waiting.wait(30)
        client.close()
        with pytest.raises(FailedPrecondition, match="closed"):
            reader.result()
    with pytest.raises(FailedPrecondition, match="closed"):
        client.nodes()


def test_a_large_log_crosses_threads_in_batches_and_its_error_comes_last(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = [b"line %d" % number for number in range(5000)]

    async def read_logs(*arguments: Any) -> AsyncIterator[LogBatch | LogGap]:
        yield LogGap("node w1 is not connected", is_failure=True)
        yield LogBatch(LogOrigin(task_id="t"), [LogLines(stream="stdout", data=b"\n".join(lines))])

    calls = Mock(wraps=Call)
    monkeypatch.setattr("pyswarm.cli.api.client.read_logs", read_logs)
    monkeypatch.setattr(blocking, "Call", calls)

    stream = client.service_logs("web")
    received = [(message.task_id, message.stream, message.data) for message in islice(stream, len(lines))]
    with pytest.raises(Unavailable, match="incomplete: node w1"):
        next(stream)

    assert received == [("t", "stdout", line) for line in lines]
    assert calls.call_count < 20


def test_a_dict_whose_shared_lists_multiply_is_refused(client: Client) -> None:
    nested: list[object] = ["x"]
    for _ in range(40):
        nested = [nested, nested]
    with pytest.raises(InvalidArgument, match="more than 1,500,000 values"):
        client.plan({**PROJECT, "x-nested": nested}, name="s")


def test_a_node_is_labelled_drained_and_activated(client: Client) -> None:
    client.label_node("n1", {"disk": "ssd", "zone": "a"})
    client.label_node("n1", {"zone": None})
    client.drain_node("n1")
    spec = client.node("n1").spec
    assert (spec.labels, spec.availability) == ({"disk": "ssd"}, Availability.DRAIN)

    client.activate_node("n1")
    assert client.node("n1").spec.availability is Availability.ACTIVE


def test_a_project_is_a_folder_a_file_or_a_dict(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(f"name: shop\nservices: {{web: {{image: '{IMAGE}'}}}}")
    as_dict = {"name": "shop", "services": {"web": {"image": IMAGE, "volumes": [{"source": tmp_path}]}}}
    for source in (tmp_path, tmp_path / "compose.yaml", as_dict):
        project = load(source, name="", services=(), profiles=(), env_files=())
        assert (project.name, list(project.all_services.entries)) == ("shop", ["web"])


def test_a_wrong_project_is_refused(client: Client, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="needs a name"):
        client.up(PROJECT)
    for missing in ("", tmp_path / "missing"):
        with pytest.raises(InvalidArgument, match="no such file or folder"):
            client.up(missing)
    with pytest.raises(TypeError, match="cannot contain set"):
        client.up({"services": {"web"}}, name="s")
    for option in ("services", "profiles", "env_files"):
        with pytest.raises(TypeError, match=f"write {option}="):
            client.plan(PROJECT, name="s", **{option: "web"})
    with pytest.raises(InvalidArgument, match="must be positive"):
        client.up(PROJECT, name="s", timeout=0)


def test_a_folder_without_a_compose_file_does_not_get_the_file_above_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "shop" / "blog"
    folder.mkdir(parents=True)
    (folder.parent / "compose.yaml").write_text(f"services: {{web: {{image: '{IMAGE}'}}}}")

    with pytest.raises(InvalidArgument, match="has no Compose file"):
        load(folder, name="", services=(), profiles=(), env_files=())

    monkeypatch.chdir(folder)
    project = load(".", name="", services=(), profiles=(), env_files=())
    assert (project.name, project.directory) == ("shop", str(folder.parent))


def test_a_lab_without_a_with_block_says_what_to_write() -> None:
    with pytest.raises(AttributeError, match=r"with pyswarm.start_lab\(\) as lab"):
        start_lab().client.nodes()


def test_closing_the_client_ends_a_call_that_is_just_starting(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def start_and_close(_action: object) -> Call[bool]:
        call = Call(asyncio.Event().wait)
        client.close()
        return call

    monkeypatch.setattr(blocking, "Call", start_and_close)
    with pytest.raises(FailedPrecondition, match="closed"), client.timeout(3):
        client.nodes()


def test_a_warning_has_the_callers_line_and_as_an_error_does_not_interrupt_the_call(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    finished = []

    async def lock(*_: object) -> None:
        notices.warn("a release goes on\x1b[2J", remedy="Abort it.")
        finished.append(True)

    monkeypatch.setattr("pyswarm.cli.library.stacks.releases.lock", lock)
    with pytest.warns(SwarmWarning) as caught:
        client.lock_stack("s", "incident")
    assert (caught[0].filename, caught[0].message.remedy) == (__file__, "Abort it.")
    assert "\x1b" not in str(caught[0].message)

    with warnings.catch_warnings(action="error", category=SwarmWarning), pytest.raises(SwarmWarning):
        client.lock_stack("s", "incident")
    assert finished == [True, True]
