"""User-facing errors: each has a message, a stable code and a remedy (pure).

Every error that crosses a component boundary is a `SwarmError`. `proto/codec/errors.py` sends it over gRPC (status,
code, remedy) and rebuilds the same class on the other side, so that the CLI can print message and remedy.

    SwarmError
      InvalidArgument      the request can never work as it is            exit 1
        InvalidReference   a malformed image reference
        InvalidStackFile   with file and line
      NotFound             no such service, node, task, image, container
      AlreadyExists        a name or port is already in use
      OutOfSequence        the object changed since the caller read it
      FailedPrecondition   a valid request at the wrong time or on the wrong node
        NotLeader          this manager is not the leader (`leader` names the leader, if known)
        NotAManager
        NodeRemoved        this node, or the one in the request, was removed from the cluster
        Locked             this manager's state key is encrypted, and the unlock key was not given
      Unavailable          no quorum, unreachable, shutting down: may work later
        NoLeader           nothing was done
        Unreachable        the peer did not answer at all
        OutcomeUnknown     a write may or may not have been committed
      PermissionDenied     the certificate's role does not allow it
        JoinTokenInvalid
      ResourceExhausted    disk, memory, ports
      Internal             a bug in pyswarm
        WrongDigest        an image blob does not match its digest
"""

import re
from enum import StrEnum
from typing import ClassVar, Final, NamedTuple, Self

RESET_MANAGER_REMEDY: Final = "On another manager: `pyswarm node demote` and then `pyswarm node promote` this node."
"""The remedy for a manager with an unusable certificate or state: demotion discards both."""

RESET_STATE_REMEDY: Final = f"{RESET_MANAGER_REMEDY} If the other managers have no quorum, restore a backup."

CLOCK_REMEDY: Final = (
    "Compare the clocks of both machines (chrony or systemd-timesyncd synchronize them). If they agree, the "
    "certificate was not renewed in time; it will be once a majority of the managers is running."
)

DISK_FULL_REMEDY: Final = (
    "Free disk space on that node: `pyswarm system prune --safe` there removes only what can be built or fetched "
    "again, and `pyswarm system df` shows what else pyswarm uses. With --nodes, both cover the whole cluster. "
    "If it is a task's files outside volumes, `pyswarm service update --force SERVICE` discards them."
)


class Reason(StrEnum):
    """Distinguishes errors of one class, so that callers need not match their text.

    It is sent in addition to `code`, as in `google.rpc.ErrorInfo`, so older clients still get a class they know.
    """

    ALREADY_IN_CLUSTER = "already-in-cluster"
    CERTIFICATE_EXPIRED = "certificate-expired"
    COMMAND_NOT_FOUND = "command-not-found"
    CONNECTION_REFUSED = "connection-refused"
    CONTAINER_PAUSED = "container-paused"
    DISK_FULL = "disk-full"
    FIELDS_REFUSED = "fields-refused"
    HOST_NOT_FOUND = "host-not-found"
    IMAGE_NOT_FOUND = "image-not-found"
    IN_USE_BY_SERVICES = "in-use-by-services"
    LOGIN_REQUIRED = "login-required"
    NAME_TAKEN = "name-taken"
    NODE_REMOVED = "node-removed"
    NO_MATCHING_PLATFORM = "no-matching-platform"
    OTHER_CLUSTER = "other-cluster"
    ROOT_RETIRED = "root-retired"
    SECRET_CHANGED = "secret-changed"
    UNKNOWN_FIELD = "unknown-field"
    UNKNOWN_METHOD = "unknown-method"
    UNTRUSTED_CERTIFICATE = "untrusted-certificate"
    WRONG_PLATFORM = "wrong-platform"


class Option(NamedTuple):
    """An option that a remedy advises, by its flag. `value` is an example or a placeholder."""

    flag: str
    value: str = ""

    def __str__(self) -> str:
        return f"{self.flag} {self.value}" if self.value else self.flag


class Remedy(str):
    """A remedy that advises options. Its text names their flags; another interface words `parts` in its own terms."""

    parts: tuple[str | Option, ...]

    def __new__(cls, *parts: str | Option) -> Self:
        remedy = super().__new__(cls, "".join(map(str, parts)))
        remedy.parts = tuple(each for part in parts for each in (part.parts if isinstance(part, Remedy) else (part,)))
        return remedy


class SwarmError(Exception):
    """`code` is stable and machine-readable; `remedy` is one sentence on what the operator should do."""

    code: ClassVar[str] = "internal"
    remedy: str = ""
    node_condition: str = ""
    """The condition type, if another daemon on this node reports a fault of the node (rules/tasks/node_faults.py)."""

    subject: str = ""
    """The object that was not found, as `KIND NAME`, if a request can name several."""

    _remedy_parts: tuple[str | Option, ...] = ()

    def __init__(self, message: str, *, remedy: str | None = None, reason: str = "") -> None:
        self.message = without_credentials(message)
        super().__init__(self.message)
        self.reason = reason
        if isinstance(remedy, Remedy):
            self._remedy_parts = remedy.parts
        if remedy is not None:
            self.remedy = str(remedy)  # it may be stored, and msgspec encodes no subclass of str

    @property
    def remedy_parts(self) -> tuple[str | Option, ...]:
        """The parts of its `Remedy`, unless `remedy` has been replaced since, as when names are hidden from a user."""
        return self._remedy_parts if Remedy(*self._remedy_parts) == self.remedy else (self.remedy,)

    def __str__(self) -> str:
        return f"{self.message}\n{self.remedy}" if self.remedy else self.message


UPGRADE_REMEDY: Final = "`pyswarm node ls` shows which nodes run an older version than others: upgrade them first."

LINE_CHARACTERS_MAX: Final = 400
LINES_MAX: Final = 40


class InvalidArgument(SwarmError):
    """The message may quote input of any length, so long lines are shortened in the middle."""

    code = "invalid-argument"

    def __init__(self, message: str, *, remedy: str | None = None, reason: str = "") -> None:
        message = _shorten(without_credentials(message))
        super().__init__(message, remedy=None if remedy is None else _shorten(remedy), reason=reason)


class Problem(NamedTuple):
    """What is wrong, and what to do about it: a warning, a finding, or an error that has not been raised.

    The two parts stay apart until they are shown.
    """

    message: str
    remedy: str = ""

    @classmethod
    def from_output(cls, text: str) -> Self:
        """Read what another process has printed, such as a daemon before it exited. The first line is the message."""
        message, _, remedy = text.partition("\n")
        return cls(message, remedy)

    def __str__(self) -> str:
        return f"{self.message}\n{self.remedy}" if self.remedy else self.message


class SwarmWarning(UserWarning):
    """A `Problem` that did not stop an operation, as the module `warnings` reports it to a Python program."""

    def __init__(self, message: str, *, remedy: str = "") -> None:
        super().__init__(str(Problem(message, remedy)))
        self.message = message
        self.remedy = remedy


def _shorten(text: str) -> str:
    if len(text) <= LINE_CHARACTERS_MAX:
        return text
    half = LINE_CHARACTERS_MAX // 2
    lines = text.split("\n", LINES_MAX)
    shortened = [f"{line[:half]} … {line[-half:]}" if len(line) > LINE_CHARACTERS_MAX else line for line in lines]
    result = "\n".join([*shortened[:LINES_MAX], "…"] if len(lines) > LINES_MAX else shortened)
    return text if result == text else result  # a `Remedy` of several short lines keeps its parts


class InvalidReference(InvalidArgument):
    code = "invalid-reference"
    remedy = "Write an image reference as [registry[:port]/]name[:tag][@sha256:digest], in lower case."


class InvalidStackFile(InvalidArgument):
    code = "invalid-stack-file"


class NotFound(SwarmError):
    code = "not-found"


def no_such_object(kind: str, reference: str) -> NotFound:
    error = NotFound(f"no such {kind}: {reference}", remedy=f"`pyswarm {kind} ls` lists them.")
    error.subject = f"{kind} {reference}"
    return error


class AlreadyExists(SwarmError):
    code = "already-exists"


class OutOfSequence(SwarmError):
    code = "out-of-sequence"
    remedy = "It was changed since you read it: read it again and repeat your change."


class FailedPrecondition(SwarmError):
    code = "failed-precondition"


class VersionTooOld(FailedPrecondition):
    """The changes since that version are no longer retained."""

    code = "version-too-old"
    remedy = "List again, and watch from the version of that list."


class NotLeader(FailedPrecondition):
    code = "not-leader"
    remedy = "Send the request to the leader; `pyswarm node ls` shows it."

    def __init__(
        self, message: str = "this manager is not the leader", *, leader: str = "", remedy: str | None = None
    ) -> None:
        super().__init__(message, remedy=remedy)
        self.leader = leader


class NotAManager(FailedPrecondition):
    code = "not-a-manager"
    remedy = (
        "Run this command on a manager, or make this node one with `pyswarm node promote` there. "
        'If it belongs to no cluster yet: "pyswarm init" or "pyswarm join".'
    )


class NodeRemoved(FailedPrecondition):
    code = "node-removed"
    remedy = "On that machine: `pyswarm leave --force`, then join again."


def not_a_member(node_id: str) -> NotFound:
    """Return the error for an agent whose node no longer exists."""
    message = f"node {node_id} is not part of this cluster"
    return NotFound(message, remedy=NodeRemoved.remedy, reason=Reason.NODE_REMOVED)


def removed_caller(node_id: str) -> "PermissionDenied":
    message = f"node {node_id} was removed from the cluster"
    return PermissionDenied(message, remedy=NodeRemoved.remedy, reason=Reason.NODE_REMOVED)


class Locked(FailedPrecondition):
    code = "locked"
    remedy = "Run `pyswarm unlock` on this node and give the unlock key."


class Unavailable(SwarmError):
    code = "unavailable"


class NoLeader(Unavailable):
    code = "no-leader"
    remedy = (
        "A majority of the managers must run and reach each other: `pyswarm raft status` shows which are unreachable."
    )


class Unreachable(Unavailable):
    """The peer was unreachable: the request did not arrive, or no response came back."""

    code = "unreachable"

    was_sent = True
    """Whether the peer may have received and executed the request. False only if it certainly did not."""


class OutcomeUnknown(Unavailable):
    code = "outcome-unknown"
    remedy = "The write may have been committed. Check the current state before you repeat it."


class PermissionDenied(SwarmError):
    code = "permission-denied"


class JoinTokenInvalid(PermissionDenied):
    code = "join-token-invalid"
    remedy = "Run `pyswarm join-token worker` (or `manager`) on a manager and run the command that it prints."


class ResourceExhausted(SwarmError):
    code = "resource-exhausted"


class Internal(SwarmError):
    code = "internal"
    remedy = "This is a bug in pyswarm: please report it with the daemon's log."


class WrongDigest(Internal):
    """Content does not match its digest."""

    code = "wrong-digest"
    remedy = "The registry or the connection to it is faulty: nothing was stored. Try again, or push the image again."


def without_credentials(text: str) -> str:
    """Like `without_login`, but also mask signatures and tokens in queries.

    Every error's message and every log record passes through here, because libraries quote URLs in their errors.
    """
    if "://" not in text:
        return text
    return re.sub(
        r"""(?i)([?&][\w-]{0,30}(?:sig|signature|token|password|secret|key)=)[^&\s'"]*[^&\s'":,.)]""",
        r"\1xxxxx",
        without_login(text),
    )


def without_login(text: str) -> str:
    """Mask the user and password of a URL, or of each URL in a text."""
    return re.sub(
        r"(?i)(?:(?<=http://)|(?<=https://))[^/\s]*@"  # the user name may be a token
        r"|(?<=://)[^/\s:]*:[^/\s]*@(?!sha\d+:)",  # neither ssh://git@HOST nor docker-image://NAME:TAG@DIGEST
        "xxxxx@",
        text,
    )
