"""Messages that scripts match begin with Docker's words, and a full task id finds both the task and its container."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.docker_api.fake_daemons import FakeNode
from lib.specs.builders import a_node, a_port, a_revision, a_service, a_service_spec, a_task

from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.engine.routes.cluster.services import port_conflict
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound, PermissionDenied, Reason, Unavailable
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.states import PublishMode
from pyswarm.proto.v1 import build_pb2, control_pb2, local_pb2, types_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

TASK_ID = "t" * 25
Progress = build_pb2.BuildProgress


class Setup(NamedTuple):
    engine: EngineClient
    replies: dict[str, Any]


@pytest.fixture
async def setup(tmp_path: Path) -> AsyncIterator[Setup]:
    node = FakeNode(tmp_path, {})
    node.set_member(True)
    async with running_engine(node.paths, node=node) as engine:
        yield Setup(engine, node.replies)


@pytest.mark.parametrize(
    ("kind", "reason", "words"),
    [
        (Unavailable, Reason.CONNECTION_REFUSED, "dial tcp r.test:5000: connect: connection refused"),
        (Unavailable, Reason.HOST_NOT_FOUND, "dial tcp: lookup r.test: no such host"),
        (Unavailable, Reason.UNTRUSTED_CERTIFICATE, "tls: failed to verify certificate: x509"),
        (PermissionDenied, Reason.LOGIN_REQUIRED, "no basic auth credentials"),
    ],
)
async def test_registry_errors_begin_with_dockers_words(setup: Setup, kind: Any, reason: str, words: str) -> None:
    error = kind("our cause", remedy="Our remedy.", reason=reason)
    setup.replies.update(dict.fromkeys(("PullImage", "PushImage", "DescribeRemoteImage", "CheckLogin"), error))
    login = {"username": "a", "password": "b", "serveraddress": "r.test:5000"}
    responses = [
        await setup.engine.ask("POST", "/images/create?fromImage=r.test:5000/a&tag=1"),
        await setup.engine.ask("GET", "/distribution/r.test:5000/a:1/json"),
        await setup.engine.ask("POST", "/auth", login),
    ]
    pushed = await setup.engine.ask("POST", "/images/r.test:5000/a/push?tag=1")
    expected = f"{words}: our cause. Our remedy."
    assert {(each.status, each.message) for each in responses} == {(500, expected)}
    assert pushed.lines[-1]["error"] == expected


@pytest.mark.parametrize(
    ("instruction", "failure", "message"),
    [
        (
            "RUN exit 3",
            {"exit_code": 3, "command": "/bin/sh -c exit 3"},
            "The command '/bin/sh -c exit 3' returned a non-zero code: 3\nour cause",
        ),
        ("copy a /", {}, "COPY failed: our cause"),
        ("WORKDIR /a", {}, "our cause"),
    ],
)
async def test_a_failed_build_step_begins_with_dockers_words(
    setup: Setup, instruction: str, failure: dict[str, Any], message: str
) -> None:
    setup.replies["BuildImage"] = [
        build_pb2.BuildOutput(news=Progress(step=1, kind=Progress.BEGUN, instruction=instruction)),
        build_pb2.BuildOutput(news=Progress(step=1, kind=Progress.FAILED, **failure)),
        FailedPrecondition("our cause"),
    ]
    last = (await setup.engine.ask("POST", "/build")).lines[-1]
    assert (last["error"], last["errorDetail"].get("code")) == (message, failure.get("exit_code"))


async def test_unused_build_arguments_are_reported_unless_the_build_is_quiet(setup: Setup) -> None:
    result = build_pb2.BuildResult(image_id="sha256:1", unused_arguments=["A", "B"])
    setup.replies["BuildImage"] = [build_pb2.BuildOutput(result=result)]
    first = (await setup.engine.ask("POST", "/build")).lines[0]
    assert first == {"stream": "[Warning] One or more build-args [A B] were not consumed\n"}
    assert (await setup.engine.ask("POST", "/build?q=1")).lines == [{"stream": "sha256:1\n"}]


@pytest.mark.parametrize(
    ("held", "wanted", "ending"),
    [
        (a_port(mode=PublishMode.INGRESS), a_port(), "an ingress port"),
        (a_port(), a_port(mode=PublishMode.INGRESS), "a host-published port"),
        (a_port(), a_port(), None),
        (a_port(mode=PublishMode.INGRESS), a_port(8081), None),
    ],
)
def test_a_port_conflict_names_the_holder_and_its_mode(held: Any, wanted: Any, ending: str | None) -> None:
    holder = a_service("id1", spec=a_service_spec("web", ports=(held,)))
    conflict = port_conflict(a_service_spec("other", ports=(wanted,)), [holder])
    assert conflict == (ending and f"port '8080' is already in use by service 'web' (id1) as {ending}")


async def test_a_taken_port_is_a_bad_request_in_dockers_words(setup: Setup) -> None:
    holder = a_service("id1", spec=a_service_spec("web", ports=(a_port(mode=PublishMode.INGRESS),)))
    setup.replies["CreateService"] = AlreadyExists("our cause", remedy="Our remedy.")
    setup.replies["ListServices"] = control_pb2.ListServicesResponse(services=[to_message(holder, types_pb2.Service)])
    body = {
        "TaskTemplate": {"ContainerSpec": {"Image": f"r.test/a@sha256:{'0' * 64}"}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
    }
    response = await setup.engine.ask("POST", "/services/create", body)
    assert (response.status, response.message) == (
        400,
        "rpc error: code = InvalidArgument desc = port '8080' is already in use by service 'web' (id1) as an ingress "
        "port. Our remedy.",
    )


async def test_a_local_network_is_not_found_in_another_scope(setup: Setup) -> None:
    network = to_message(Network("c" * 64, spec=NetworkSpec("net", driver="bridge")), types_pb2.Network)
    setup.replies["ListLocalNetworks"] = local_pb2.ListLocalNetworksResponse(networks=[network])
    setup.replies["ListNetworks"] = NotFound("no such network")
    responses = [await setup.engine.ask("GET", f"/networks/net?scope={scope}") for scope in ("local", "global")]
    assert (responses[0].json["Name"], responses[1].message) == ("net", "network net not found")


@pytest.fixture
def with_task(setup: Setup) -> Setup:
    service = a_service()
    config = pb.ContainerConfig(labels={"pyswarm.task": TASK_ID, "pyswarm.task.name": f"web.1.{TASK_ID}"})
    container = pb.Container(id=TASK_ID, state=pb.CONTAINER_RUNNING, config=config)
    setup.replies.update(
        GetOwnContainer=NotFound("no such container"),
        GetContainer=container,
        GetImageConfig=NotFound("no such image"),
        ListContainers=pb.ListContainersResponse(containers=[container]),
        ListTasks=control_pb2.ListTasksResponse(
            tasks=[to_message(a_task(TASK_ID), types_pb2.Task)],
            revisions=[to_message(a_revision(service), types_pb2.Revision)],
            services=[to_message(service, types_pb2.Service)],
            nodes=[to_message(a_node(), types_pb2.Node)],
        ),
    )
    return setup


@pytest.mark.long
async def test_a_full_task_id_shows_the_container_and_the_task(with_task: Setup) -> None:
    engine = with_task.engine
    both, container, task = [
        (await engine.ask("GET", path)).json
        for path in (f"/containers/{TASK_ID}/json", f"/containers/{TASK_ID[:12]}/json", f"/tasks/{TASK_ID}")
    ]
    assert not container.keys() & task.keys()
    assert container.items() <= both.items()
    assert {**task, "Status": {"Message": "", "Err": "", **task["Status"]}}.items() <= both.items()
    template = "{{.ID}} {{.ServiceID}} {{.Slot}} [{{.Status.Err}}]"
    assert (await engine.docker("inspect", "-f", template, TASK_ID)).stdout == f"{TASK_ID} web 1 []\n".encode()
    assert (await engine.docker("inspect", "-f", "{{.ID}}", TASK_ID)).stdout == f"{TASK_ID}\n".encode()
    assert (await engine.docker("port", TASK_ID)).returncode == 0


async def test_a_full_task_id_shows_the_container_without_a_quorum(with_task: Setup) -> None:
    with_task.replies["ListTasks"] = Unavailable("no leader")
    shown = (await with_task.engine.ask("GET", f"/containers/{TASK_ID}/json")).json
    assert (shown["Id"], "ServiceID" in shown) == (shown_id(TASK_ID), False)
