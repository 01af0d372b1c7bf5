"""Every action of the dashboard says and does the same as the command that its dialog shows.

Two equal clusters are made for each action. On one, the button of a real page is pressed, and on the other its command
is run. A new action fails here until `CASES` says where its button is.
"""

import asyncio
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from html.parser import HTMLParser
from typing import Any, NamedTuple, get_args

import click
import msgspec
import pytest
from click.testing import CliRunner, Result
from lib.managers.access_api import in_stack
from lib.managers.still_cluster import StillCluster, still_cluster
from lib.specs.builders import a_location, a_node, a_task
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.dashboard import pages
from pyswarm.cli.dashboard.actions import INPUT, ActionName
from pyswarm.cli.dashboard.backend import Options, open_backend
from pyswarm.cli.dashboard.messages import ActionResult, PlanRequest, Prediction
from pyswarm.cli.dashboard.operations import OPERATIONS, apply_action, plan_action
from pyswarm.cli.dashboard.pages.changes import plan_in_words
from pyswarm.cli.dashboard.records import ReleasesQuery, RoutesQuery
from pyswarm.cli.main import cli
from pyswarm.cli.records import StackDeploy
from pyswarm.cli.settings import Settings
from pyswarm.common.rules.node_support.agent_features import VOLUME_JOBS
from pyswarm.manager.store.kinds import KINDS
from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.releases import Phase, PointVolume, RestorePoint, StackLock
from pyswarm.proto.model.routes import Maintenance, Route
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, Mount, NodeSpec
from pyswarm.proto.model.states import Availability, MountType, UpdateState
from pyswarm.proto.model.volumes import BackupTarget, CopyState, ManagedVolume, VolumeCopy

pytestmark = pytest.mark.long

_VARYING = re.compile(r"\b[a-z0-9]{25}\b|\b1\d{9}\.\d+|\d{4}-\d\d-\d\dT[\d:]+Z")
"""Ids and times."""


class Case(NamedTuple):
    """`warning` is part of one that must be predicted. `typed` goes into the dialog's field."""

    url: str
    prepare: Callable[[StillCluster], None] = lambda _: None
    typed: str = ""
    warning: str = ""


def change_web(**fields: Any) -> Callable[[StillCluster], None]:
    return lambda cluster: cluster.change("service", cluster.store.view.service_by_name("shop_web").id, **fields)


def scale_by_hand(cluster: StillCluster) -> None:
    run(cluster, ["service", "scale", "shop_web=7"])


def pause_w1(cluster: StillCluster) -> None:
    cluster.change("node", "w1", spec=NodeSpec(availability=Availability.PAUSE))


def lock(cluster: StillCluster) -> None:
    cluster.change("stack", "shop", lock=StackLock("bob", "incident", 1.0))


def start_maintenance(cluster: StillCluster) -> None:
    cluster.change("stack", "shop", maintenance=Maintenance("bob", 1.0, "<p>Back soon"))


def add_restore_point(cluster: StillCluster) -> None:
    copy = VolumeCopy("copy1", node_id="w1", state=CopyState.RETAINED)
    cluster.create(ManagedVolume("volume1", name="shop_data", node_id="w1", copies=(copy,)))
    volumes = (PointVolume("shop_data", "w1", "w1", "copy1"), PointVolume("shop_big", omission="it is too large"))
    first, second = cluster.store.view.stack("shop").history
    second = replace(second, point=RestorePoint("point1", 1, 1_700_000_000.5, volumes=volumes))
    cluster.change("stack", "shop", history=(first, second))


def add_data_and_target(cluster: StillCluster) -> None:
    cluster.change("node", "w1", description=replace(a_node("w1").description, features=(VOLUME_JOBS,)))
    cluster.create(BackupTarget("offsite", url="/off", key="00" * 32), a_location("shop_data", "w1"))


WEB = "/services/shop_web"
CASES: dict[str, Case] = {
    "scale": Case(WEB, typed="5"),
    "restart": Case(WEB),
    "rollback": Case(WEB, change_web(previous_spec=in_stack("shop_web", replicas=0)), warning="has 0 replicas"),
    "pause": Case(WEB, change_web(update_status=UpdateStatus(UpdateState.UPDATING))),
    "resume": Case(WEB, change_web(update_status=UpdateStatus(UpdateState.PAUSED))),
    "drain": Case("/nodes/w1", warning="shop_db"),
    "activate": Case("/nodes/w1", pause_w1),
    "rollback-stack": Case("/stacks/shop", scale_by_hand, warning="by hand"),
    "abort": Case("/stacks/shop"),
    "lock": Case("/stacks/shop", typed="it's down", warning="goes on"),
    "unlock": Case("/stacks/shop", lock),
    "rollback-data": Case("/stacks/shop", add_restore_point, warning="shop_big keeps its present data"),
    "maintenance-on": Case("/stacks/shop", typed="Back at <4>"),
    "maintenance-off": Case("/stacks/shop", start_maintenance, warning="is down without the page"),
    "backup": Case("/stacks/shop", add_data_and_target),
}


@pytest.mark.parametrize("name", sorted({*get_args(ActionName), *OPERATIONS, *CASES}))
def test_an_action_has_the_prediction_and_the_result_of_its_command(name: ActionName):
    case = CASES[name]
    with shop(case) as clicked, shop(case) as typed:
        before = state_of(typed)
        assert state_of(clicked) == before

        words, prediction, result = asyncio.run(press(clicked, name, case))
        assert case.warning in "".join(prediction.warnings)

        predicted = masked(*prediction.warnings)
        if has_dry_run := "--dry-run" in flags_of(words):
            dry_run = run(typed, [*words, "--dry-run"])
            assert words_of(plan_in_words(dry_run.stdout.splitlines())) in dry_run_forms(prediction)
            assert warnings_of(dry_run) == predicted

        output = run(typed, words)
        assert [text for text in warnings_of(output) if text not in predicted] == masked(*result.warnings)
        assert has_dry_run or set(predicted) <= set(warnings_of(output))
        questions = [note for note in notes_of(output) if not note.endswith(tuple(prediction.details))]
        assert len(questions) <= prediction.is_risky
        assert state_of(clicked) == state_of(typed) != before


@contextmanager
def shop(case: Case) -> Iterator[StillCluster]:
    """Yield a cluster whose stack has a release that worked and one under way. Its database can run only on w1."""
    with still_cluster(a_node("w1"), a_node("w2")) as cluster:
        asyncio.run(deploy(cluster, "1"))
        (first,) = cluster.store.view.stack("shop").history
        succeeded = replace(first, phase=Phase.SUCCEEDED.value, has_worked=True)
        cluster.change("stack", "shop", history=(succeeded,), rollout=None, baseline=None)

        asyncio.run(deploy(cluster, "2"))
        cluster.create(a_task("db-1", service=cluster.store.view.service_by_name("shop_db"), node="w1"))
        case.prepare(cluster)
        yield cluster


async def deploy(cluster: StillCluster, tag: str) -> None:
    web = in_stack("shop_web", image=f"registry.lab:5000/web:{tag}@sha256:{tag * 64}")
    web = replace(web, endpoint_spec=EndpointSpec(routes=(Route("shop.test", target_port=80, protocol="http"),)))
    container = ContainerSpec("registry.lab:5000/db:1", mounts=(Mount(MountType.VOLUME, "shop_data", "/data"),))
    database = in_stack("shop_db", container=container, constraints=("node.hostname==w1",))
    async with connect(Settings(cluster.paths)) as client:
        await client.releases.submit(StackDeploy("shop", [web, database]))


class Buttons(HTMLParser):
    def __init__(self, html: str) -> None:
        super().__init__()
        self.by_action: dict[Any, dict[str, Any]] = {}
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.by_action.setdefault(dict(attrs).get("data-action"), dict(attrs))


async def press(cluster: StillCluster, name: ActionName, case: Case) -> tuple[list[str], Prediction, ActionResult]:
    """Do what the script does with the page's first such button. Also return the words of its command."""
    async with open_backend(Settings(cluster.paths), Options(command="pyswarm")) as backend:
        page = pages.parse_url(case.url)
        queries = {each for each in pages.needs(backend.view(), page) if isinstance(each, ReleasesQuery | RoutesQuery)}
        backend.subscriptions.need("tab", queries)
        await eventually(lambda: queries <= backend.subscriptions.results.keys())
        button = Buttons("".join(pages.render(backend.view(), page).fragments.values())).by_action[name]
        backend.subscriptions.need("tab", [])

        number = int(case.typed if button["data-input"] == "number" else button["data-number"])
        request = PlanRequest(1, name, button["data-target"], number, case.typed)
        planned = await plan_action(backend.client, backend.viewer, request)
        result = await apply_action(backend.client, backend.viewer, planned)
    return shlex.split(button["data-command"].replace(INPUT, shlex.quote(case.typed)))[1:], planned.prediction, result


def flags_of(words: list[str]) -> set[str]:
    command: Any = cli
    for word in words:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), word)
    return {flag for parameter in command.params for flag in parameter.opts}


def run(cluster: StillCluster, words: list[str]) -> Result:
    """No task starts in these clusters, so nothing is waited for. Questions are answered as in the dialog."""
    options = sorted({"--detach", "--yes"} & flags_of(words))
    result = CliRunner().invoke(cli, ["--root", str(cluster.paths.root), *words, *options], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def dry_run_forms(prediction: Prediction) -> list[list[str]]:
    """Commands print the details, some of them between the effect and a closing line."""
    told = [prediction.effect, *prediction.details]
    return [words_of(prediction.details), words_of(told), words_of([*told, "Nothing has been done."])]


def words_of(lines: Sequence[str]) -> list[str]:
    return " ".join(lines).split()


def warnings_of(result: Result) -> list[str]:
    """A remedy is indented below its warning."""
    return masked(*(text.replace("\n  ", "\n") for text in re.findall(r"(?m)^Warning: (.*(?:\n  .*)*)", result.stderr)))


def notes_of(result: Result) -> list[str]:
    return [line for line in result.stderr.splitlines() if not line.startswith(("Warning: ", "  "))]


def masked(*texts: str) -> list[str]:
    return sorted(_VARYING.sub("…", text) for text in texts)


def state_of(cluster: StillCluster) -> list[str]:
    view = cluster.store.view
    records = (record for kind in KINDS for record in view.all(kind.record))
    return masked(*(msgspec.json.encode(record).decode() for record in records))
