"""What holds for all manifests: order does not matter, `stack config` is faithful, no traceback, linear time."""

import copy
import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
import yaml
from lib.complexity.growth import GROWTH_MAX, growth
from lib.kubernetes.kubernetes_objects import a_service, a_workload, an_object, mounting, stack_of, text_of
from lib.kubernetes.manifests import generated_manifests, parse_manifests

from pyswarm.cli.compose import StackFile, parse_stack, tree_text
from pyswarm.cli.kubernetes.catalog import TABLES
from pyswarm.proto.errors import InvalidStackFile

OBJECTS = [
    *yaml.load_all(generated_manifests(10), yaml.CSafeLoader),
    a_workload(
        **mounting(persistentVolumeClaim={"claimName": "data"}), strategy={"rollingUpdate": {"maxSurge": "50%"}}
    ),
    a_workload("CronJob", **mounting(persistentVolumeClaim={"claimName": "share"})),
    a_workload("Job", "migrate", metadata={"annotations": {"helm.sh/hook": "pre-install"}}, completions=3),
    a_service("web", {"port": 80}, type="LoadBalancer"),
    a_service("admin", {"port": 80}, app="db-0", type="LoadBalancer"),
    an_object("PersistentVolumeClaim", "data"),
    an_object("PersistentVolumeClaim", "share", spec={"volumeName": "share"}),
    an_object("PersistentVolume", "share", spec={"nfs": {"server": "10.0.0.1", "path": "/"}}),
    an_object("Ingress", spec={"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}),
    an_object("RoleBinding", subjects=[{"kind": "User", "name": "alice"}]),
]
VALUES = (None, "", "x", "é\n{{", "100%", -1, 0, 2**40, 1.5, True, [], {}, ["x"], [{}], [[None]], {"name": "web"})
FIELD_NAMES = sorted({name for tables in TABLES.values() for fields in tables for name in fields.names})


def deployed(stack: StackFile) -> object:
    payloads = [(each.name, each.content, each.labels) for each in (*stack.secrets, *stack.configs)]
    return stack.services, stack.networks, payloads


def test_the_order_of_objects_does_not_matter() -> None:
    expected = deployed(stack_of(*OBJECTS))
    for objects in (OBJECTS[::-1], random.Random(1).sample(OBJECTS, len(OBJECTS))):
        assert deployed(stack_of(*objects)) == expected


def test_the_printed_stack_file_deploys_the_same() -> None:
    stack = stack_of(*OBJECTS, networks=["shared"])
    assert stack.document is not None
    printed = parse_stack([("stack.yaml", tree_text(stack.document))], stack="shop", environment={})
    assert deployed(printed) == deployed(stack)


def containers_in(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list) and value:
        yield value
        for item in value.values() if isinstance(value, dict) else value:
            yield from containers_in(item)


def mutated(objects: list[Any], chance: random.Random) -> list[Any]:
    objects = copy.deepcopy(objects)
    places = list(containers_in(objects))
    for place in chance.sample(places, chance.choice((1, 3, 12))):
        key = chance.choice(list(place)) if isinstance(place, dict) else chance.randrange(len(place))
        if isinstance(place, dict) and chance.random() < 0.3:
            key = chance.choice(FIELD_NAMES)
        place[key] = copy.deepcopy(chance.choice(places if chance.random() < 0.1 else VALUES))
    return objects


@pytest.mark.long
def test_mutated_manifests_are_accepted_or_refused_without_a_traceback() -> None:
    chance, accepted = random.Random(38), 0
    for _ in range(150):
        with suppress(InvalidStackFile):
            accepted += bool(stack_of(*mutated(OBJECTS, chance)).services)
    assert 5 < accepted < 145


def claims_and_volumes(size: int) -> str:
    """Half of the claims select their volume by label, and the others fit none."""
    specs = (
        {"selector": {"matchLabels": {"n": f"{size - n}"}}} if n % 2 else {"accessModes": ["x"]} for n in range(size)
    )
    claims = (an_object("PersistentVolumeClaim", f"c{n}", spec=spec) for n, spec in enumerate(specs))
    volumes = (an_object("PersistentVolume", f"v{n}", metadata={"labels": {"n": f"{n}"}}) for n in range(size))
    return text_of(a_workload(), *claims, *volumes)


def one_large_secret(size: int) -> str:
    secret = an_object("Secret", "db", stringData={f"key{n}": "x" for n in range(size)})
    return text_of(secret, a_workload(**mounting(secret={"secretName": "db"})))


@pytest.mark.long
@pytest.mark.parametrize("text_of_size", [generated_manifests, claims_and_volumes, one_large_secret])
def test_steps_grow_with_the_input(text_of_size: Callable[[int], str]) -> None:
    assert growth(lambda size: partial(parse_manifests, text_of_size(size)), (30, 300)) <= GROWTH_MAX
