"""Apply `--filter` to the lists of nodes and services, and sort them. The rules are those of Docker's API (pure)."""

from collections.abc import Iterable

from pyswarm.cli.records import ServiceRow
from pyswarm.common.docker_api.cluster.list_filters import check_filter_values, node_matches, service_matches
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.values.human import natural_key
from pyswarm.proto.model.objects import Node


def filter_nodes(nodes: Iterable[Node], filters: Filters) -> list[Node]:
    check_filter_values(filters)
    matching = [node for node in nodes if node_matches(node, filters)]
    return sorted(matching, key=lambda node: natural_key(node.description.hostname))


def filter_services(rows: Iterable[ServiceRow], filters: Filters) -> list[ServiceRow]:
    check_filter_values(filters)
    matching = [row for row in rows if service_matches(row.service, filters)]
    return sorted(matching, key=lambda row: natural_key(row.service.spec.name))
