"""`inspect` of a task: the JSON of Docker's `GET /tasks/ID`."""

from collections.abc import Mapping

from pyswarm.cli.records import TaskList
from pyswarm.cli.view.docker_json import Json, meta_json, template_json, without_empty
from pyswarm.cli.view.facts import rfc3339
from pyswarm.cli.view.networks import stored_network_json, with_prefix
from pyswarm.cli.view.tasks import task_error
from pyswarm.proto.model.networks import BUILT_IN, NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import Network, Task


def task_json(task: Task, listed: TaskList, networks: Mapping[str, Network]) -> Json:
    """Return a task of the list; `networks` are the stored ones by their ids."""
    revision = listed.revisions.get(task.revision_id)
    status, container = task.status, task.status.container_status
    uses = revision.task_template.networks if revision is not None else ()
    stored = [use for use in uses if use.network_id not in BUILT_IN]
    return without_empty(
        {
            **meta_json(task),
            "Spec": template_json(revision.task_template) if revision is not None else None,
            "ServiceID": task.service_id,
            "Slot": task.slot,
            "NodeID": task.node_id,
            "Status": without_empty(
                {
                    "Timestamp": rfc3339(status.timestamp),
                    "State": status.state.name.lower(),
                    "Message": status.message,
                    "Err": task_error(task),
                    "ContainerStatus": None
                    if container is None
                    else {"ContainerID": container.container_id, "PID": container.pid, "ExitCode": container.exit_code},
                }
            ),
            "DesiredState": task.desired_state.name.lower(),
            # A task has no addresses until it has a node.
            "NetworksAttachments": [
                _attachment(use, address, networks) for use, address in zip(stored, task.addresses, strict=False)
            ],
        }
    )


def _attachment(use: NetworkReference, address: str, networks: Mapping[str, Network]) -> Json:
    """The network of a task that has ended may be gone: its id and name are left."""
    network = networks.get(use.network_id) or Network(use.network_id, spec=NetworkSpec(use.network_name))
    return {
        "Network": {**meta_json(network), **stored_network_json(network)},
        "Addresses": list(with_prefix(address, network)),
    }
