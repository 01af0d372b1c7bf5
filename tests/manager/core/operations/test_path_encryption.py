"""Who may join a cluster that encrypts, what its nodes are told, and the alert about the paths that stay plain."""

import pytest
from lib.managers.migration import migrated
from lib.network.expected_views import a_peer_node
from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.cli.view.cluster.nodes import node_columns, node_row
from pyswarm.manager.core.dispatcher.networks.mesh import data_path_role_of
from pyswarm.manager.core.operations.path_encryption import check_may_join, with_encryption, with_key_rotation
from pyswarm.manager.features.alerts.predicates.plain_paths import plain_path_alerts
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.networks import DataPath, NetworkTrouble
from pyswarm.proto.model.objects import DOCKER_RUNTIME, Cluster, Node, NodeDescription

PUBLIC, PRIVATE = "192.88.99.2", "10.0.0.2"
ABLE = DataPath("10.0.0.1", public_key="key", can_encrypt=True)
NO_WIREGUARD, OLDER_AGENT = DataPath("10.0.0.1"), replace(ABLE, can_encrypt=False)
UPGRADED = replace(a_cluster(), plain_until=5.0)


def node(number: int, path: DataPath | None = ABLE, *, runtime: str = "", joined_at: float = 5.0) -> Node:
    description = NodeDescription(f"n{number}", data_path=path, runtime=runtime)
    return replace(a_peer_node(number), created_at=joined_at, description=description)


def may_join(joining: Node, address: str, *, member: DataPath = ABLE, cluster: Cluster = UPGRADED) -> bool:
    try:
        check_may_join(Snapshot.of(cluster, node(1, member)), joining.description, address=address)
    except FailedPrecondition as error:
        return "`pyswarm update --data-path-encryption=false`" not in error.remedy
    return True


def alerts(*objects: Cluster | Node) -> list[Alert]:
    return [alert for alert in plain_path_alerts(Snapshot.of(*objects), 0.0) if isinstance(alert, Alert)]


@pytest.mark.parametrize("joining", [node(2, NO_WIREGUARD), node(2, None), node(2, None, runtime=DOCKER_RUNTIME)])
def test_a_node_that_cannot_encrypt_joins_only_over_private_addresses_or_with_the_setting_off(joining: Node) -> None:
    assert may_join(joining, PRIVATE)
    assert not may_join(joining, PUBLIC)
    assert may_join(joining, PUBLIC, cluster=replace(UPGRADED, is_data_path_plain=True))
    assert may_join(node(2), PUBLIC)


def test_the_other_ends_public_address_counts_unless_the_node_uses_its_local_one() -> None:
    public = replace(ABLE, address=PUBLIC)
    assert not may_join(node(2, NO_WIREGUARD), PRIVATE, member=public)
    assert may_join(node(2, NO_WIREGUARD), PRIVATE, member=replace(public, local_address="10.0.0.1"))


def test_nodes_encrypt_after_the_migration_and_only_those_from_before_it_may_stay_plain() -> None:
    before = Snapshot.of(replace(a_cluster(), format=7), node(1, joined_at=3.0), node(2))
    after = migrated(before)
    roles = [data_path_role_of(*pair) for pair in ((node(1), before), (node(1), after), (node(3, joined_at=6), after))]
    assert [(role.encrypts, role.plain_until) for role in roles if role] == [(False, 0), (True, 5), (True, 0)]


def test_the_path_to_a_manager_that_an_earlier_release_has_restored_may_stay_plain() -> None:
    restored = node(1, joined_at=0.0)  # up to 0.6.0, `restore` gave it no creation time
    role = data_path_role_of(restored, migrated(Snapshot.of(replace(a_cluster(), format=7), restored, node(2))))
    assert role is not None
    assert role.plain_until == 5


def test_only_turning_the_setting_on_starts_a_changeover() -> None:
    assert with_encryption(UPGRADED, is_on=True, now=9.0) == UPGRADED
    turned_off = with_encryption(UPGRADED, is_on=False, now=8.0)
    assert with_encryption(turned_off, is_on=True, now=9.0) == replace(UPGRADED, plain_until=9.0)


def test_a_rotation_is_refused_while_an_agent_could_not_follow_it() -> None:
    assert with_key_rotation(Snapshot.of(node(1), node(2, NO_WIREGUARD)), UPGRADED).key_generation == 1
    with pytest.raises(FailedPrecondition, match="node n2"):
        with_key_rotation(Snapshot.of(node(1), node(2, OLDER_AGENT)), UPGRADED)


BLOCKED = NetworkTrouble("no packets on udp 4790", "Run `ufw allow 4790/udp`.", keeps_path_plain=True)


@pytest.mark.parametrize(
    ("plain", "label", "command"),
    [
        (node(2, NO_WIREGUARD), "no WireGuard", "`modprobe wireguard && systemctl restart pyswarmd`"),
        (node(2, OLDER_AGENT), "older agent or kernel", "Upgrade pyswarm on n2"),
        (node(2, None, runtime=DOCKER_RUNTIME), "Docker Engine", "`pyswarm node update --availability drain n2`"),
        (replace(node(2), status=replace(node(2).status, network_troubles=(BLOCKED,))), "probes fail", "`ufw allow"),
    ],
)
def test_a_path_that_stays_plain_is_listed_and_has_an_alert_with_its_command(
    plain: Node, label: str, command: str
) -> None:
    (alert,) = alerts(UPGRADED, node(1), plain)
    assert command in alert.remedy
    assert node_row(plain, self_id="")["Unencrypted"] == label
    assert len(node_columns([node(1), plain])) > len(node_columns([node(1), node(2)]))

    assert not alerts(UPGRADED, plain)
    assert not alerts(with_encryption(UPGRADED, is_on=False, now=9.0), node(1), plain)
    assert not alerts(UPGRADED, node(1), replace(plain, created_at=6.0))
