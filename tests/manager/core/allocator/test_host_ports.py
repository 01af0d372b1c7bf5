"""A host-mode port without a number: the managers leave it to each task's node, and store what the node reports."""

import pytest
from lib.specs.builders import a_port, a_revision, a_service, a_task

from pyswarm.common.values.ports import with_host_ports
from pyswarm.manager.core.allocator.ports import allocate_ports
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState

WEB = a_service("web", ports=(a_port(8080, 79), a_port(0, 80)))


def test_it_gets_no_number_of_the_cluster() -> None:
    assert allocate_ports(Snapshot.of(), WEB.spec, None) == WEB.ports


@pytest.mark.parametrize(("reported", "shown"), [((40000,), 40000), ((40000, 40001), 0), ((65536,), 0)])
def test_only_a_valid_report_is_stored(reported: tuple[int, ...], shown: int) -> None:
    snapshot = Snapshot.of(WEB, a_revision(WEB), a_task("t", service=WEB, node="n1", state=TaskState.STARTING))
    (change,) = fold(snapshot, [Report("n1", "t", TaskStatus(TaskState.RUNNING, host_ports=reported))], now=1.0).changes
    assert with_host_ports(WEB.ports, change.object.status.host_ports) == (a_port(8080, 79), a_port(shown, 80))
