"""Which services `compose rm` removes, and when `compose run` removes its job."""

from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from lib.fakes.control import FakeControl
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.cli.commands import confirmation
from pyswarm.cli.commands.compose import lifecycle
from pyswarm.cli.commands.compose.one_off import TerminalRun
from pyswarm.cli.library.up import lifecycle as operations
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL

RM = ("compose", "-p", "shop", "rm")


@dataclass
class Shop:
    """A stack whose web server runs, and whose other services have ended."""

    ended: set[str] = field(default_factory=lambda: {"shop_db", "shop_job"})
    stopped: list[str] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)

    async def stop_services(self, _client: Any, _services: Any, names: list[str], _progress: Any) -> None:
        self.stopped += names

    async def describe_writes(self, *_: Any) -> Any:
        return SimpleNamespace(warnings=[], losses=self.losses)


@pytest.fixture
def shop(control: FakeControl, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Shop:
    for service in map(a_service, ("shop_db", "shop_job", "shop_web")):
        labelled = replace(service, spec=replace(service.spec, labels={STACK_LABEL: "shop"}))
        control.add(labelled, a_revision(labelled))
    shop = Shop()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(confirmation, "has_terminal", lambda: True)
    for module in (lifecycle, operations):
        monkeypatch.setattr(module, "has_ended", lambda _, name: name in shop.ended)
        monkeypatch.setattr(module, "stop_services", shop.stop_services)
    monkeypatch.setattr(lifecycle, "describe_writes", shop.describe_writes)
    return shop


def remaining(control: FakeControl) -> str:
    return " ".join(sorted(service.spec.name.removeprefix("shop_") for service in control.services.values()))


@pytest.mark.parametrize(
    ("words", "answer", "services", "stopped"),
    [
        ("", "n\n", "db job web", []),
        ("", "y\n", "web", []),
        ("--force", "", "web", []),
        ("--force db", "", "job web", []),
        ("--force --stop", "", "", ["shop_web"]),
    ],
)
def test_rm_removes_the_confirmed_services_and_running_ones_only_with_stop(
    pyswarm: Any, control: FakeControl, shop: Shop, words: str, answer: str, services: str, stopped: list[str]
) -> None:
    result = pyswarm.run(*RM, *words.split(), input=answer)
    assert (result.status, remaining(control), shop.stopped) == (0, services, stopped)
    assert "Warning" not in result.err


def test_rm_asks_nothing_if_no_service_has_ended(pyswarm: Any, shop: Shop) -> None:
    assert pyswarm.run(*RM, "web").err == "No stopped containers\n"


def test_rm_keeps_a_service_that_was_started_during_the_question(
    pyswarm: Any, control: FakeControl, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start_db_and_agree(*_: Any, **__: Any) -> bool:
        shop.ended.remove("shop_db")
        return True

    monkeypatch.setattr(lifecycle, "accepts", start_db_and_agree)
    pyswarm.ok(*RM)
    assert remaining(control) == "db web"


def test_force_alone_does_not_discard_written_files(
    pyswarm: Any, control: FakeControl, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confirmation, "has_terminal", lambda: False)
    shop.losses = ["db has written /data/rows"]
    assert "/data/rows" in pyswarm.fails(*RM, "--force")
    assert remaining(control) == "db job web"
    pyswarm.ok(*RM, "--force", "--discard-writes")
    assert remaining(control) == "web"


def one_off_run(client: AsyncMock, **one_off: bool) -> TerminalRun:
    run = TerminalRun(Mock(), client, SimpleNamespace(name="job", one_off=SimpleNamespace(**one_off)), quiet=True)
    run._started_task, run._attach, run._explained = AsyncMock(), AsyncMock(), AsyncMock(return_value=3)
    return run


@pytest.mark.parametrize(
    ("is_attached", "auto_remove", "status", "is_removed"),
    [(True, True, 3, True), (True, False, 3, False), (False, True, 0, False)],
)
async def test_run_removes_its_job_only_with_rm_and_after_it_has_ended(
    is_attached: bool, auto_remove: bool, status: int, is_removed: bool
) -> None:
    client = AsyncMock()
    assert await one_off_run(client, is_attached=is_attached, auto_remove=auto_remove).follow("id") == status
    assert client.remove_service.called == is_removed


async def test_run_removes_a_job_that_did_not_start() -> None:
    client = AsyncMock()
    run = one_off_run(client, is_attached=False, auto_remove=False)
    run._started_task.side_effect = FailedPrecondition("job did not start", remedy="")
    with pytest.raises(FailedPrecondition):
        await run.follow("id")
    client.remove_service.assert_awaited_once_with("id")
