"""Which host folders `up` lets the nodes create, and that its decisions stay as they are."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from pyswarm.cli.library.projects.host_folders import plan_folders
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.library.projects.volumes.takeover import with_project_label
from pyswarm.common.rules.storage.host_folders import FOLDER_LABEL, TO_CREATE, host_path
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import FolderState
from pyswarm.proto.v1 import needs_pb2, types_pb2


def planned(
    directory: Path,
    mount: Any,
    state: FolderState = FolderState.MISSING,
    *,
    deployed: ServiceSpec | None = None,
    is_uniform: bool = True,
    was_used: bool = False,
    mode: str = "replicated",
) -> ServiceSpec:
    service = {"image": "registry.lab/db", "volumes": [mount], "deploy": {"mode": mode}}
    (directory / "compose.yaml").write_text(yaml.safe_dump({"name": "shop", "services": {"db": service}}))
    project = load_project(ProjectOptions(directory=str(directory)))
    spec = with_project_label(parse_project(project).services[0], "shop")
    folder = types_pb2.HostFolder(path=host_path(mounts_of(spec.task_template)[0]), state=state.value, node_id="n2")  # type: ignore[arg-type]
    result = needs_pb2.FoundFolder(
        service=spec.name,
        folder=folder,
        is_uniform=is_uniform,
        is_missing_somewhere=state is FolderState.MISSING,
        known=folder if was_used else None,
    )
    return plan_folders(project, [spec], {spec.name: deployed} if deployed else {}, [result]).specs[0]


def decision(spec: ServiceSpec) -> str:
    (mount,) = mounts_of(spec.task_template)
    return "on each node" if mount.create_source else spec.labels.get(FOLDER_LABEL + host_path(mount), "")


@pytest.mark.parametrize(
    ("mount", "expected"),
    [
        ("/mnt/data/db/:/data", TO_CREATE),
        ("/mnt/media:/data:ro", TO_CREATE),
        ({"type": "bind", "source": "/mnt/db", "target": "/data"}, TO_CREATE),
        ({"type": "bind", "source": "/mnt/db/", "target": "/data", "bind": {"create_host_path": False}}, ""),
        ("/lib/modules:/lib/modules:ro", "on each node"),
        ("/srv/nginx.conf:/etc/nginx/nginx.conf", ""),
        ("/etc/timezone:/etc/timezone:ro", ""),
        ("/var/run/docker.sock:/var/run/docker.sock", ""),
        ("/run/dbus/system_bus_socket:/bus", ""),
        ("/var/lib/docker/containers:/logs", ""),
        ("/dev/dri:/dev/dri", ""),
    ],
)
def test_what_is_created_when_no_node_has_it(tmp_path: Path, mount: Any, expected: str):
    assert decision(planned(tmp_path, mount)) == expected


def test_a_folder_that_only_some_nodes_have_names_its_node(tmp_path: Path):
    assert decision(planned(tmp_path, "/mnt/db:/data", FolderState.FILLED, is_uniform=False)) == "filled:n2"
    assert decision(planned(tmp_path, "/mnt/db:/data", FolderState.FILLED)) == ""


@pytest.mark.parametrize(("mode", "expected"), [("replicated", TO_CREATE), ("global", "on each node")])
def test_the_next_up_changes_nothing(tmp_path: Path, mode: str, expected: str):
    first = planned(tmp_path, "/mnt/db:/data", mode=mode)
    assert decision(first) == expected
    again = planned(tmp_path, "/mnt/db:/data", FolderState.FILLED, deployed=first, was_used=True, mode=mode)
    assert again == first


def test_data_that_appears_before_the_first_start_is_used(tmp_path: Path):
    first = planned(tmp_path, "/mnt/db:/data")
    again = planned(tmp_path, "/mnt/db:/data", FolderState.FILLED, deployed=first, is_uniform=False)
    assert decision(again) == "filled:n2"
