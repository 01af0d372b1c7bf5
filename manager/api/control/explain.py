"""Control.Explain: resolve a name to a service, node or task, explain it, and encode the result."""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.rules.names.service_suggestions import full_name_suggestion
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.explain.explanation import (
    Explanation,
    explain_node,
    explain_service,
    explain_task,
)
from pyswarm.manager.api.explain.history import Commits
from pyswarm.manager.api.explain.stacks import explain_stack
from pyswarm.manager.api.feature import Feature
from pyswarm.manager.api.selection import nodes_named, one_node, one_service, resolve_task
from pyswarm.manager.core.releases.history import require_stack
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import control_pb2 as pb


def explain(
    snapshot: Snapshot,
    name: str,
    commits: Commits,
    rights: Rights = UNRESTRICTED,
    features: Sequence[Feature] = (),
    now: float = 0.0,
) -> Explanation:
    """Explain the service, node, task or stack with this name, tried in that order; then try it as an id prefix.

    Raises NotFound, InvalidArgument.
    """
    if not name:
        raise InvalidArgument("nothing to explain", remedy="Name a task, a service or a node.")
    view = view_of(snapshot, rights)
    with rights.masking_errors():
        explanation = _explain(snapshot, view, name, commits, rights, now)
        source = view if explanation.kind == "node" else snapshot
        for feature in features:
            explanation = feature.explain(source, explanation, now) if feature.explain else explanation
    return explanation if rights.scope is None else _masked(explanation, rights)


def _explain(
    snapshot: Snapshot, view: Snapshot, name: str, commits: Commits, rights: Rights, now: float
) -> Explanation:
    """Look the name up in the caller's view, but explain with the full `snapshot`: placement depends on all stacks."""
    service = view.service(name) or view.service_by_name(name)
    if service is not None:
        return explain_service(snapshot, service, commits, now=now)
    task = None if nodes_named(view, name) else resolve_task(view, name)
    if task is not None:
        return explain_task(snapshot, task, commits)
    try:
        node = rights.redact(one_node(view, name))
        node_events = ((version, e) for version, events in commits for e in events if e.object.id == node.id)
        return explain_node(view, node, [(at, (replace(e, object=rights.redact(e.object)),)) for at, e in node_events])
    except NotFound:
        pass
    if view.stack(name) is not None or view.services_of_stack(name):
        return explain_stack(snapshot, require_stack(view, name), now=now)
    try:
        service = one_service(view, name)
        return explain_service(snapshot, service, commits, now=now)
    except NotFound:
        remedy = "`pyswarm service ps SERVICE`, `service ls` and `node ls` list them."
        remedy = full_name_suggestion(view.services(), name) or remedy
        raise NotFound(f"no task, service or node is called {name}", remedy=remedy) from None


def _masked(explanation: Explanation, rights: Rights) -> Explanation:
    mask = rights.mask
    return replace(
        explanation,
        state=mask(explanation.state),
        facts=tuple(map(mask, explanation.facts)),
        groups=tuple(
            replace(group, verdicts=tuple(replace(v, refusal=mask(v.refusal)) for v in group.verdicts))
            for group in explanation.groups
        ),
        steps=tuple(replace(step, cause=mask(step.cause)) for step in explanation.steps),
        remedies=tuple(map(mask, explanation.remedies)),
    )


def explanation_message(explanation: Explanation, version: int) -> pb.Explanation:
    message = to_message(explanation, pb.Explanation)
    message.version = version
    return message
