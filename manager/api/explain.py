"""Control.Explain: resolve a name to a service, node or task, explain it, and encode the result."""

from pyswarm.manager.api.selection import nodes_called, one_node, one_service, resolve_task
from pyswarm.manager.explain.explanation import (
    Explanation,
    explain_node,
    explain_service,
    explain_task,
)
from pyswarm.manager.explain.story import Commits
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import control_pb2 as pb


def explain(seen: Snapshot, name: str, commits: Commits) -> Explanation:
    """Explain the service, node or task with this name, tried in that order; then try the name as an id prefix.

    Raises NotFound, InvalidArgument.
    """
    if not name:
        raise InvalidArgument("nothing to explain", remedy="Name a task, a service or a node.")
    service = seen.service(name) or seen.service_by_name(name)
    if service is not None:
        return explain_service(seen, service, commits)
    task = None if nodes_called(seen, name) else resolve_task(seen, name)
    if task is not None:
        return explain_task(seen, task, commits)
    try:
        return explain_node(seen, one_node(seen, name), commits)
    except NotFound:
        pass
    try:
        return explain_service(seen, one_service(seen, name), commits)
    except NotFound:
        is_stack = any(service.stack == name for service in seen.services())
        remedy = "`pyswarm service ps SERVICE`, `service ls` and `node ls` list what there is."
        raise NotFound(
            f"no task, service or node is called {name}",
            remedy=f"It is a stack: `pyswarm stack ps {name}` lists its tasks." if is_stack else remedy,
        ) from None


def explanation_message(found: Explanation, version: int) -> pb.Explanation:
    groups = [
        pb.NodeGroup(
            nodes=group.nodes,
            verdicts=[pb.FilterVerdict(filter=v.filter, refusal=v.refusal) for v in group.verdicts],
        )
        for group in found.groups
    ]
    return pb.Explanation(
        kind=found.kind,
        id=found.id,
        name=found.name,
        state=found.state,
        facts=found.facts,
        groups=groups,
        steps=[pb.Step(index=s.index, at=s.at, what=s.what, cause=s.cause) for s in found.steps],
        remedies=found.remedies,
        version=version,
    )
