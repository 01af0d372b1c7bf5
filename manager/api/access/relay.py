"""Decide whether a caller may access a task (exec, attach, cp), and name the operation for the audit log (pure).

Stack scopes are applied earlier: the target is resolved in the part of the cluster that the caller sees.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import relay_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import KeptFilesRequest

PORTS_MAX: Final = 64
_PORT_NUMBERS: Final = range(1, 65536)


class OperationRule(NamedTuple):
    """Without an `audit_action`, the operation only lists processes or file names, and is not recorded.

    With `any_task`, a service with several tasks is a valid target.
    """

    audit_action: str = ""
    any_task: bool = False


_RULES: Final[Mapping[str, OperationRule]] = {
    "exec": OperationRule("task.exec", any_task=True),
    "attach": OperationRule("task.attach"),
    "stat_file": OperationRule("task.stat-file"),
    "read_files": OperationRule("task.copy-from"),
    "write_files": OperationRule("task.copy-to"),
    "forward": OperationRule("task.port-forward", any_task=True),
    "pause": OperationRule("task.pause"),
    "unpause": OperationRule("task.unpause"),
    "top": OperationRule(),
    "written_files": OperationRule(),
}

IMAGE_ACTIONS: Final[Mapping[str, str]] = {"build": "image.build", "load": "image.load"}
"""The operations that concern no task, with their audit actions. relay/images.py has their rules."""

KEPT_FILE_ACTIONS: Final[Mapping[str, str]] = {
    "read_kept_files": "kept-files.copy-from",
    "remove_kept_files": "kept-files.remove",
}


def rule_of_request(request: pb.RelayRequest) -> OperationRule:
    """Raises InvalidArgument for a request that can never work."""
    operation = request.WhichOneof("operation") or ""
    if operation not in _RULES:
        raise InvalidArgument(
            "the request names no operation on a task", remedy=f"Set one of {', '.join(_RULES)} in RelayRequest."
        )
    if operation == "exec" and not request.exec.args:
        raise InvalidArgument("no command given", remedy="Name the program to execute in the task.")
    if operation in ("pause", "unpause") and request.container:
        raise InvalidArgument("only the main container of a task can be paused", remedy="Name no container.")
    ports = request.forward.ports
    if operation == "forward" and not (0 < len(ports) <= PORTS_MAX and all(port in _PORT_NUMBERS for port in ports)):
        raise InvalidArgument(
            "the ports to forward are not valid", remedy=f"Name 1 to {PORTS_MAX} ports between 1 and 65535."
        )
    return _RULES[operation]


def audit_action_of(request: pb.RelayRequest) -> str:
    """Return the action of a request that may be invalid; "" if it has none."""
    operation = request.WhichOneof("operation") or ""
    return {**IMAGE_ACTIONS, **KEPT_FILE_ACTIONS}.get(operation) or _RULES.get(operation, OperationRule()).audit_action


def check_kept_files_permitted(rights: Rights, snapshot: Snapshot, request: KeptFilesRequest) -> None:
    """Raise SwarmError unless the caller may read and remove a service's kept files, as with `cp` in its tasks."""
    if not rights.has_kept_files(stack=request.stack, service=request.service):
        raise NotFound(f"no such saved files: {request.id}", remedy="`pyswarm data ls` lists them.")
    if rights.role < UserRole.OPERATOR:
        raise PermissionDenied(
            "copying or removing saved files needs the role operator", remedy="Ask an operator or an admin to do it."
        )
    service = None if rights.is_admin else snapshot.service_by_name(request.service)
    if service is not None and next(ServiceRules(rights, snapshot).change_refusals(service), None) is not None:
        raise PermissionDenied(
            f"only an admin may change service {request.service}, or copy or remove its saved files",
            remedy="Ask an admin to do it.",
        )


def check_permitted(rights: Rights, snapshot: Snapshot, task: Task, request: pb.RelayRequest) -> None:
    """Raise PermissionDenied unless the caller may make this request of a visible task. `snapshot` is unfiltered."""
    if not rule_of_request(request).audit_action or rights.is_admin:
        return
    if rights.role < UserRole.OPERATOR:
        raise PermissionDenied(
            "entering a task (exec, attach, cp or port forwarding) needs the role operator",
            remedy="Ask an operator or an admin to do it.",
        )
    if request.exec.privileged:
        raise PermissionDenied("a privileged exec needs an admin", remedy="Leave out --privileged, or ask an admin.")
    service = snapshot.service(task.service_id)
    if service is None:
        raise PermissionDenied(
            f"the service of task {task.id} was removed, so entering the task needs an admin",
            remedy="Ask an admin to do it.",
        )
    if (cause := next(ServiceRules(rights, snapshot).change_refusals(service), None)) is not None:
        raise PermissionDenied(
            f"entering a task of service {service.spec.name} needs an admin: {cause.message}",
            remedy="Anyone who enters a task gains its privileges. Ask an admin to do it; you can still read its logs.",
        )
