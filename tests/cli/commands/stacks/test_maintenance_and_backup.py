"""`stack maintenance` and `stack backup`, against scripted services on a real socket."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import serving

from pyswarm.cli.library.waits import routes as route_waits
from pyswarm.proto.model.volumes import OperationKind, OperationPhase
from pyswarm.proto.v1 import routes_pb2, routes_pb2_grpc, volumes_pb2, volumes_pb2_grpc

pytestmark = pytest.mark.long

ROUTE = routes_pb2.RouteStatus(route={"host": "shop.test", "protocol": "https"}, service_name="shop_web")


class Managers(routes_pb2_grpc.RoutesServicer, volumes_pb2_grpc.VolumesServicer):
    def __init__(self) -> None:
        self.writes: list[Any] = []
        self.loaded_generation = "new"

    async def StartMaintenance(self, request: Any, context: Any) -> Any:
        self.writes += [] if request.dry_run else [request]
        return routes_pb2.MaintenancePlan(routes=[ROUTE])

    async def ListRoutes(self, request: Any, context: Any) -> Any:
        task = {"node_name": "w1", "generation": self.loaded_generation}
        return routes_pb2.ListRoutesResponse(routes=[ROUTE], generation="new", proxy_tasks=[task])

    async def BackupStack(self, request: Any, context: Any) -> Any:
        self.writes += [] if request.dry_run else [request]
        sets = [{"volumes": [name], "operation_id": name} for name in ("shop_bad", "shop_good")]
        sets.append({"volumes": ["shop_busy"], "error": "it is being moved"})
        return volumes_pb2.StackBackup(sets=sets, left_out=["volume shop_nfs has a driver"])

    async def GetVolumeOperation(self, request: Any, context: Any) -> Any:
        phase = OperationPhase.FAILED if request.id == "shop_bad" else OperationPhase.SUCCEEDED
        return volumes_pb2.VolumeOperation(kind=OperationKind.BACKUP, phase=phase, volumes=[{"name": request.id}])


@pytest.fixture
def managers(pyswarm: Any) -> Iterator[Managers]:
    scripted = Managers()
    with serving(
        pyswarm.paths.manager_socket,
        lambda server: routes_pb2_grpc.add_RoutesServicer_to_server(scripted, server),
        lambda server: volumes_pb2_grpc.add_VolumesServicer_to_server(scripted, server),
    ):
        yield scripted


def test_a_dry_run_changes_nothing(pyswarm: Any, managers: Managers) -> None:
    assert "https://shop.test" in pyswarm.ok("stack", "maintenance", "on", "--dry-run", "shop")
    assert "shop_good" in pyswarm.ok("stack", "backup", "--dry-run", "shop")
    assert not managers.writes


def test_maintenance_fails_while_a_proxy_still_forwards(
    pyswarm: Any, managers: Managers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (page := tmp_path / "page.html").write_bytes("größer".encode("latin-1"))
    command = ("stack", "maintenance", "on", f"--page={page}", "shop")
    assert "UTF-8" in pyswarm.fails(*command)

    page.write_bytes("größer".encode())
    assert "https://shop.test is in maintenance" in pyswarm.ok(*command)
    assert [request.page for request in managers.writes] == ["größer"]

    managers.loaded_generation = "old"
    for name in ("WAIT_SECONDS", "RELOAD_GRACE_SECONDS"):
        monkeypatch.setattr(route_waits, name, 0.0)
    assert "w1" in pyswarm.fails(*command)


@pytest.mark.usefixtures("managers")
def test_a_backup_that_lacks_a_volume_fails_and_reports_the_rest(pyswarm: Any) -> None:
    result = pyswarm.run("stack", "backup", "shop")
    assert (result.status, result.out.count("Backed up"), "shop_good" in result.out) == (1, 1, True)
    assert "the backup of shop_bad failed" in result.err
    assert "not backed up: volume shop_nfs" in result.err
    assert result.err.count("cannot back up shop_busy") == 1
