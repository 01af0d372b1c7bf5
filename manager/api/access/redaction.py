"""Remove from visible objects and messages what a user may not read (pure). view.py decides which objects are visible.

If a state's reason has another object's name as an argument, its message is rebuilt without the name. `mask` handles
stored text without arguments. Errors and warnings hide names as they are composed (manager/hidden_names.py). In each
case only names in the scope remain, so the result does not depend on whether the other object exists.
"""

import re
from collections.abc import Callable
from typing import Final, TypeVar, cast

from msgspec.structs import replace

from pyswarm.common.specs.masking import HIDDEN, masked_labels, masked_spec, masked_template
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.hidden_names import VOLUME_ERROR
from pyswarm.manager.store.conflict import Conflict
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.attempts import EarlierAttempts, TaskExit
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    Cluster,
    Config,
    Network,
    Node,
    Revision,
    RootCA,
    RootRotation,
    Service,
    Task,
)
from pyswarm.proto.model.reasons import NAME_ARGUMENTS, OWNER_ARGUMENT, ReasonCode, StateReason
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import BackupTarget, ClusterVolume, JobRetry, ManagedVolume, VolumeOperation

Stored = TypeVar("Stored", bound=Object)

_NAME: Final = re.compile(r"(?P<names>[\w-]++(?:\.[\w-]++)*)")
_QUOTED_CODES: Final = (
    ReasonCode.WRITER,
    ReasonCode.WRITER_DOWN,
    ReasonCode.EXCLUSIVE_MOUNT,
    ReasonCode.SHARED_VOLUMES,
    ReasonCode.SUBNET_OVERLAP,
)
"""Reason codes whose messages name an owner and may be quoted inside other messages."""

_OBJECT_NAMES: Final = re.compile(
    r"\b(?:(?:by|of) (?:the following )?services?:?|in use by (?:networks?|tasks?|containers?)|belongs to stack"
    r"|subnet of network|overlaps that of|service(?= [\w-]++ may still write)"
    r"|not removed: it has (?:cluster )?volume)"
    r" (?P<names>[\w-]++(?:(?:\.|, (?!which\b|and\b))[\w-]++)*)"
)
"""Finds the names of other objects in stored text that has no reason with an `owner`."""


def redact(subject: Stored, role: UserRole, scope: Scope | None) -> Stored:
    """Return the object as a user who is not an admin may read it."""
    redacted: Object = subject
    if isinstance(redacted, Cluster):
        redacted = replace(redacted, root_ca=_public_root(redacted.root_ca))
    if isinstance(redacted, BackupTarget):
        redacted = replace(redacted, key="")
    if role < UserRole.OPERATOR:
        redacted = _for_viewer(redacted)
    if scope is not None:
        redacted = _without_other_stacks(redacted, scope)
    return cast("Stored", redacted)


def mask(text: str, scope: Scope) -> str:
    """Hide the names that are outside the scope in a stored status message or an agent's error."""
    return _mask_matches(text, scope, _OBJECT_NAMES)


def mask_error(error: SwarmError, scope: Scope) -> None:
    """Mask an error in place. A remedy that names a hidden object is replaced, since only an admin could follow it."""
    if HIDDEN in error.remedy:
        error.remedy = "Something outside your stacks uses it: ask an admin."
    # the name is taken by that service
    if isinstance(error, Conflict) and error.kind == "service" and not error.expected:
        error.message = error.message.replace(error.id, HIDDEN)
    error.message = _mask_matches(error.message, scope)
    error.args = (error.message,)


def _mask_matches(text: str, scope: Scope, *fallback: re.Pattern[str]) -> str:
    def masked(match: re.Match[str]) -> str:
        names = dict.fromkeys(name if is_visible(name, scope) else HIDDEN for name in match["names"].split(", "))
        return match[0].removesuffix(match["names"]) + ", ".join(names)

    for code in _QUOTED_CODES if text else ():
        for argument in NAME_ARGUMENTS:
            text = _mask_owner(text, code.sentence, argument, masked)
    for pattern in fallback:
        text = pattern.sub(masked, text)
    return text


def _mask_owner(text: str, sentence: str, argument: str, masked: Callable[[re.Match[str]], str]) -> str:
    """Mask the owner's name in a quoted reason, locating it by the surrounding words of the reason's template."""
    head, placeholder, tail = sentence.partition(f"{{{argument}}}")
    if not placeholder:
        return text
    before, after = head.rpartition("}")[2], tail.partition("{")[0]

    def masked_if_owner(name: re.Match[str]) -> str:
        is_owner = text.endswith(before, 0, name.start()) and text.startswith(after, name.end())
        return masked(name) if is_owner else name[0]

    return _NAME.sub(masked_if_owner, text) if before in text and after in text else text


def is_visible(name: str, scope: Scope) -> bool:
    return scope.has_name(name) or scope.has_stack(name) or scope.shares_network(name)


def _public_root(root: RootCA) -> RootCA:
    """Keep the certificates and a rotation's progress. The URL of an external CA may contain credentials."""
    rotation = root.rotation and RootRotation(
        phase=root.rotation.phase, certificate_pem=root.rotation.certificate_pem, started_at=root.rotation.started_at
    )
    return RootCA(certificate_pem=root.certificate_pem, digest=root.digest, rotation=rotation)


def _for_viewer(subject: Object) -> Object:
    match subject:
        case Service():
            # `as_sent` holds raw request fields, and a hash that would let a viewer test guesses of hidden values.
            previous = subject.previous_spec and masked_spec(subject.previous_spec)
            return replace(subject, spec=masked_spec(subject.spec), previous_spec=previous, as_sent=None)
        case Revision():
            return replace(subject, task_template=masked_template(subject.task_template))
        case Config():
            return replace(subject, spec=replace(subject.spec, data=b""))
        case ManagedVolume(cluster=ClusterVolume() as cluster):  # it takes the labels of the mount
            return replace(subject, cluster=replace(cluster, labels=masked_labels(cluster.labels)))
    return subject


def _without_other_stacks(subject: Object, scope: Scope) -> Object:
    match subject:
        case Task(status=status):
            reason, text = _masked_state(status.reason, status.err or status.message, scope)
            message, err = (mask(status.message, scope), text) if status.err else (text, "")
            stop_reason, stop_why = _masked_state(subject.stop_reason, subject.stop_why, scope)
            status = replace(status, message=message, err=err, reason=reason)
            why = mask(subject.why, scope)
            earlier = subject.earlier and _masked_attempts(subject.earlier, scope)
            return replace(subject, status=status, why=why, stop_why=stop_why, stop_reason=stop_reason, earlier=earlier)
        case Service(update_status=update):
            reason, message = _masked_state(update.reason, update.message, scope)
            return replace(subject, update_status=replace(update, message=message, reason=reason))
        case Network() if not scope.owns(subject):  # shared, and perhaps created by another stack
            labels = {key: text for key, text in subject.spec.labels.items() if key != STACK_LABEL}
            return replace(subject, spec=replace(subject.spec, labels=labels))
        case Node(status=node_status) if node_status.message or node_status.network_troubles:
            reason, message = _masked_state(node_status.reason, node_status.message, scope)
            problems = tuple(replace(item, what=mask(item.what, scope)) for item in node_status.network_troubles)
            node_status = replace(node_status, message=message, reason=reason, network_troubles=problems)
            return replace(subject, status=node_status)
        case ManagedVolume(status=backup_status):
            return replace(
                subject,
                status=replace(backup_status, error=backup_status.error and VOLUME_ERROR),
                verify_error=subject.verify_error and VOLUME_ERROR,
                copies=tuple(replace(copy, retry=_redact_retry(copy.retry)) for copy in subject.copies),
                unseal_retry=_redact_retry(subject.unseal_retry),
                cluster=subject.cluster and _redact_cluster_volume(subject.cluster),
            )
        case VolumeOperation():
            visible = tuple(volume for volume in subject.volumes if scope.has_name(volume.name))
            error = subject.error and VOLUME_ERROR
            return replace(subject, volumes=visible, error=error, remedy="", retry=_redact_retry(subject.retry))
    return subject


def _masked_attempts(earlier: EarlierAttempts, scope: Scope) -> EarlierAttempts:
    def masked(exit: TaskExit | None) -> TaskExit | None:
        return exit and replace(exit, cause=mask(exit.cause, scope))

    tracker = replace(earlier.tracker, last_exit=masked(earlier.tracker.last_exit))
    return replace(earlier, tracker=tracker, update_failure=masked(earlier.update_failure))


def _masked_state(reason: StateReason | None, text: str, scope: Scope) -> tuple[StateReason | None, str]:
    """Return a state's reason and its text without the names that are outside the scope."""
    if reason is None or not reason.is_known:
        return None, mask(text, scope)
    args = {name: mask(value, scope) for name, value in reason.args.items()}  # some quote other messages
    if OWNER_ARGUMENT in args and not is_visible(args[OWNER_ARGUMENT], scope):
        hidden = replace(reason, args={**args, OWNER_ARGUMENT: HIDDEN})
        return hidden, str(hidden)
    return replace(reason, args=args), mask(text, scope)


def _redact_cluster_volume(cluster: ClusterVolume) -> ClusterVolume:
    jobs = tuple(replace(job, retry=_redact_retry(job.retry)) for job in cluster.pending_jobs)
    return replace(
        cluster,
        pool_error=cluster.pool_error and VOLUME_ERROR,
        snapshot_error=cluster.snapshot_error and VOLUME_ERROR,
        pending_jobs=jobs,
    )


def _redact_retry(retry: JobRetry) -> JobRetry:
    return replace(retry, error=retry.error and VOLUME_ERROR)
