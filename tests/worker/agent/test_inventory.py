"""What a node tells restored managers about its tasks."""

from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.v1 import runtime_pb2, types_pb2
from pyswarm.worker.agent.node_storage import describe_tasks


def test_a_task_is_listed_with_its_stack_and_the_host_paths_that_it_writes() -> None:
    mounts = [
        types_pb2.Mount(type=types_pb2.BIND, source="/srv/pg", target="/data"),
        types_pb2.Mount(type=types_pb2.BIND, source="/srv/settings", target="/etc/pg", read_only=True),
        types_pb2.Mount(type=types_pb2.VOLUME, source="logs", target="/logs"),
    ]
    config = runtime_pb2.ContainerConfig(labels={TASK_LABEL: "t1", STACK_LABEL: "shop"}, mounts=mounts)

    (task,) = describe_tasks([runtime_pb2.Container(id="t1", config=config)])
    assert (task.stack, list(task.written_paths), dict(task.volumes)) == ("shop", ["/srv/pg"], {"logs": True})


def test_a_task_is_listed_with_how_its_container_has_ended() -> None:
    config = runtime_pb2.ContainerConfig(labels={TASK_LABEL: "t1"})

    (failed,) = describe_tasks([runtime_pb2.Container(id="t1", config=config, exit_code=3)])
    (completed,) = describe_tasks([runtime_pb2.Container(id="t1", config=config)])
    assert (failed.exit_code, failed.error, completed.error) == (3, "task: non-zero exit (3)", "")
