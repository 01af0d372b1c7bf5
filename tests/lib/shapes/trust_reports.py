"""Shapes for what the leader does with one node's trust report."""

from functools import partial

from lib.pki.two_roots import TwoRoots
from lib.shapes.parts import Work, nodes, shape
from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.trust_reports import expected_trust_report, head_start_seconds, record_report
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import ManagerStatus
from pyswarm.proto.model.states import Role


def _reissuing(size: int) -> Snapshot:
    first, *others = nodes(size)
    manager = replace(first, role=Role.MANAGER, manager_status=ManagerStatus("r1", "10.0.0.1:2377"))
    return Snapshot.of(replace(a_cluster(), format=FORMAT, root_ca=TwoRoots().reissue), manager, *others)


@shape(record_report, "every node reports")
def _(size: int) -> Work:
    snapshot = _reissuing(size)
    assert snapshot.cluster is not None
    report = expected_trust_report(snapshot.cluster.root_ca)
    return lambda: [record_report(snapshot, node, Role.WORKER, report) for node in snapshot.nodes()]


@shape(head_start_seconds, "one manager has not reported")
def _(size: int) -> Work:
    return partial(head_start_seconds, _reissuing(size))
