"""Affinities, strategy, priority and generic resources in a stack file."""

import pytest

from pyswarm.cli.compose import parse_stack
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import MoveConfig, ServiceSpec
from pyswarm.proto.model.states import PlacementStrategy, UpdateOrder, VolumePolicy

TWO = """services:
  web:
    image: web:1
    deploy:
      resources:
        reservations:
          pids: 50
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]
      placement: {affinities: [PLACEHOLDER], strategy: binpack, priority: -5}
  db: {image: db:1}
"""


def web(affinity: str = "service!=db@node.labels.zone") -> ServiceSpec:
    text = TWO.replace("PLACEHOLDER", f'"{affinity}"')
    return parse_stack([("shop.yaml", text)], stack="shop", environment={}).services[0]


def test_placement_and_reservations_are_read():
    template = web().task_template
    assert template.resources.reservations.pids == 50
    assert template.resources.reservations.generic == (GenericResource("gpu", 2),)
    assert template.placement.strategy is PlacementStrategy.BINPACK
    assert template.placement.priority == -5


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        pytest.param("service!=db@node.labels.zone", "service!=shop_db@node.labels.zone", id="of the same file"),
        pytest.param("service == db", "service ==shop_db", id="spaces do not matter"),
        pytest.param("service!=other_db", "service!=other_db", id="of another stack"),
        pytest.param("service.labels.tier==db", "service.labels.tier==db", id="a label"),
    ],
)
def test_an_affinity_refers_to_services_of_the_file_by_their_short_names(written: str, meant: str):
    assert web(written).task_template.placement.affinities == (meant,)


def test_an_invalid_affinity_is_rejected_with_its_service():
    with pytest.raises(InvalidStackFile, match=r"shop\.yaml:\d+:\d+.*services\.web.*invalid affinity 'db'"):
        web("db")


def test_a_generic_resource_with_an_unknown_key_is_refused():
    text = TWO.replace("PLACEHOLDER", "").replace("value: 2", "count: 2")
    with pytest.raises(InvalidStackFile, match="unknown key"):
        parse_stack([("shop.yaml", text)], stack="shop", environment={})


def test_the_move_config_is_read():
    text = TWO.replace("PLACEHOLDER", "").replace(
        "  db: {image: db:1}",
        "  db: {image: db:1, deploy: {move_config: {parallelism: 2, order: stop-first, rebalance: auto}}}",
    )
    _, db = parse_stack([("shop.yaml", text)], stack="shop", environment={}).services
    assert db.move_config == MoveConfig(2, UpdateOrder.STOP_FIRST, True)


@pytest.mark.parametrize(
    ("deploy", "is_always"),
    [
        ("failover: always", True),
        ("failover: safe", False),
        ("volume_policy: empty", True),
        ("labels: {com.pyswarm.failover: always}", True),
    ],
)
def test_each_spelling_of_the_failover_mode_is_read(deploy: str, is_always: bool):
    text = f"services: {{db: {{image: db:1, deploy: {{{deploy}}}}}}}"
    (db,) = parse_stack([("shop.yaml", text)], stack="shop", environment={}).services
    assert always_fails_over(db) is is_always


@pytest.mark.parametrize(
    ("deploy", "problem"),
    [
        ("failover: allways", "one of safe, always"),
        ("labels: {com.pyswarm.failover: 'true'}", 'unknown value "true"'),
        ("failover: safe, volume_policy: empty", "contradicts the volume policy `empty`"),
        ("failover: always, volume_policy: wait", "contradicts the volume policy `wait`"),
        ("failover: safe, labels: {com.pyswarm.failover: always}", "contradicts the label"),
    ],
)
def test_an_unknown_or_contradicted_failover_mode_is_refused(deploy: str, problem: str):
    text = f"services: {{db: {{image: db:1, deploy: {{{deploy}}}}}}}"
    with pytest.raises(InvalidStackFile, match=problem):
        parse_stack([("shop.yaml", text)], stack="shop", environment={})


def test_the_volume_policy_is_read():
    text = TWO.replace("PLACEHOLDER", "").replace(
        "  db: {image: db:1}", "  db: {image: db:1, deploy: {volume_policy: empty}}"
    )
    web, db = parse_stack([("shop.yaml", text)], stack="shop", environment={}).services
    assert (web.volume_policy, db.volume_policy) == (VolumePolicy.UNSET, VolumePolicy.EMPTY)
