"""No field of Docker's API is dropped silently: each has the outcome that `field_table.py` claims for it.

A field counts as carried out when it changes what the engine asks of a daemon, or its response. What the daemons then
do is covered by their own tests.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from runpy import run_path

import pytest
from lib.docker_api.client import running_engine
from lib.docker_api.fake_daemons import FakeNode
from lib.docker_api.field_probe import Observation, observe
from lib.docker_api.field_rows import Field, Operation, Outcome, Values, http_request
from lib.docker_api.field_table import OPERATIONS
from lib.source_checks.source import ROOT

from pyswarm.common.node.addresses import InterfaceAddress
from pyswarm.common.rpc.tls import Certificates
from pyswarm.engine.routes import usage
from pyswarm.engine.routes.cluster import membership, nodes

Observe = Callable[[Operation, Values], Awaitable[Observation]]

SCRIPT = run_path(str(ROOT / "tests/peers/docker_api/fields.py"))


@pytest.fixture
async def send(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Observe]:
    monkeypatch.setattr(usage, "SAMPLE_SECONDS", 0.0)
    monkeypatch.setattr(membership, "machine_addresses", lambda: [InterfaceAddress("eth0", "10.1.0.2")])
    monkeypatch.setattr(nodes, "read_certificates", lambda _: Certificates(b"", b"", b""))
    node = FakeNode(tmp_path, {})
    async with running_engine(node.paths, node=node) as engine:
        yield partial(observe, engine, node)


def outcome_of(field: Field, before: Observation, after: Observation) -> Outcome | str:
    """Return the outcome that the two observations show, or else a description of them."""
    if after.status in (400, 404) and before.status < 400:
        return Outcome.REFUSED if _names(after.body, field) else f"refused without its name: {after.body}"
    if min(before.status, after.status) >= 400 or "This is a bug" in before.body + after.body:
        return f"failed: {before.body} {after.body}"
    if _warnings(after) != _warnings(before):
        is_named = _names(_warnings(after), field)
        return Outcome.WARNED if is_named and after.calls == before.calls else f"warned: {after.body}"
    if after.effects != before.effects:
        return Outcome.STORED if _is_only_stored(field, before, after) else Outcome.APPLIED
    # Inspect also echoes some fields that have no effect.
    return Outcome.SHOWN if after.shown != before.shown and field.outcome is Outcome.SHOWN else Outcome.INERT


def _is_only_stored(field: Field, before: Observation, after: Observation) -> bool:
    """Whether the same methods are called, with the field among the cluster's settings that have no effect."""
    key = ".".join(field.path.removeprefix("Spec.").split(".")[:2])
    is_stored = any(re.search(rf"without_effect.*['\"]{re.escape(key)}['\"]", call) for call in after.calls)
    return is_stored and [call.split()[0] for call in after.calls] == [call.split()[0] for call in before.calls]


def _warnings(observation: Observation) -> str:
    return "".join(re.findall(r'(?:"Warnings":\[|"Warning":"|\[Warning\] )(.*?)"[]}]', observation.body))


def _names(message: str, field: Field) -> bool:
    """Whether the message has the field's name, or that of the object that is refused for it."""
    names = [field.words] if field.words else re.findall(r"[\w-]+", field.path)[-2:]
    return any(re.sub(r"[^a-z]", "", name.lower()) in re.sub(r"[^a-z]", "", message.lower()) for name in names)


@pytest.mark.long
@pytest.mark.parametrize("operation", [each for each in OPERATIONS if not each.refusal], ids=lambda each: each.name)
async def test_every_field_has_its_listed_outcome(send: Observe, operation: Operation) -> None:
    baselines: dict[str, Observation] = {}
    wrong = {}
    for field in operation.fields:
        if (key := repr(field.given)) not in baselines:
            baselines[key] = await send(operation, field.given)
            assert await send(operation, field.given) == baselines[key], "any field would seem to be carried out"
        after = await send(operation, {**field.given, field.path: field.value})
        if (outcome := outcome_of(field, baselines[key], after)) != field.outcome:
            wrong[field.path] = f"{outcome}, and not {field.outcome}"
    assert not wrong, "\n".join(f"{path}: {text}" for path, text in wrong.items())


async def test_unsupported_operations_are_refused_as_a_whole(send: Observe) -> None:
    expected = {each.name: (each.refusal, ()) for each in OPERATIONS if each.refusal}
    observed = {each.name: await send(each, {}) for each in OPERATIONS if each.refusal}
    assert {name: (each.status, each.calls) for name, each in observed.items()} == expected


@pytest.mark.parametrize("name", ["POST /containers/create", "POST /services/create", "POST /build"])
async def test_a_dropped_field_is_detected(send: Observe, name: str) -> None:
    operation = next(each for each in OPERATIONS if each.name == name)
    field = Field("?nosuch" if name == "POST /build" else "NoSuch", "a", Outcome.APPLIED, {})
    before, after = await send(operation, {}), await send(operation, {field.path: field.value})
    assert outcome_of(field, before, after) is Outcome.INERT


def test_a_field_without_effect_has_a_reason() -> None:
    fields = [field for each in OPERATIONS for field in each.fields]
    assert [each.path for each in fields if each.outcome in (Outcome.INERT, Outcome.SHOWN) and not each.note] == []


def test_paths_become_a_request() -> None:
    values = {"?t": ["a"], "@X-A": "b", "A.{80/tcp}[].B": 1, "A.{80/tcp}[].C": 2, "D": None}
    assert http_request(Operation("POST /a/{id}/b"), values) == (
        "POST", "/a/web/b?t=%5B%22a%22%5D", {"A": {"80/tcp": [{"B": 1, "C": 2}]}}, {"X-A": "b"},
    )  # fmt: skip


def test_the_comparison_with_a_description_finds_missing_fields() -> None:
    body = {"properties": {"Name": {}, "New": {}, "ClusterVolumeSpec": {"properties": {"Group": {}}}}}
    parameters = [{"in": "body", "schema": {"$ref": "#/definitions/A"}}, {"in": "query", "name": "new"}]
    description = {"definitions": {"A": body}, "paths": {"/volumes/create": {"post": {"parameters": parameters}}}}
    assert SCRIPT["missing"](description) == ["POST /volumes/create New", "POST /volumes/create ?new"]


def test_the_reference_page_is_up_to_date() -> None:
    assert SCRIPT["PAGE"].read_text() == SCRIPT["page"](), "run `python tests/peers/docker_api/fields.py --write-page`"
