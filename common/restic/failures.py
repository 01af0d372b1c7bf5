"""Turn a failed restic command into an error with cause and remedy (pure).

restic has distinct exit statuses only from 0.17 on, and only for three causes, so this module has to match its
messages. Callers branch on the error's type.
"""

import re
from collections.abc import Sequence
from typing import Final

from pyswarm.common.restic.repository import VOLUMES_DIRECTORY, Repository
from pyswarm.proto.errors import (
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
)


class RepositoryMissing(NotFound):
    """The store has confirmed that the repository does not exist. Read errors never raise this."""


class WrongPassword(PermissionDenied):
    """The repository exists, but the password opens none of its keys."""


class RepositoryLocked(FailedPrecondition):
    """Another restic process holds a lock, or has left one behind."""


class RepositoryDamaged(FailedPrecondition):
    """A file of the repository is missing or does not match its hash."""


class ParentMissing(NotFound):
    """The snapshot that a backup should be compared with has been removed."""


class SnapshotVanished(FailedPrecondition):
    """A snapshot was removed after restic had listed it. Commands that only read take no lock against that."""


class StoreUnreachable(FailedPrecondition):
    """The store does not respond. Not an `Unavailable`, which callers treat as a daemon restart and retry forever."""


OFFICIAL_RESTIC_REMEDY: Final = (
    "Install restic's own binary from https://github.com/restic/restic/releases as /usr/local/bin/restic on every node."
)

_DETAIL_CHARACTERS_MAX: Final = 300
_INCOMPLETE_STATUS: Final = 3
_MISSING_STATUS: Final = 10
_FULL: Final = re.compile(
    r"no space left on device|disk quota exceeded|quota ?exceeded|minimum free d|storagefull|insufficient storage", re.I
)
_NO_BACKEND: Final = re.compile(r"parsing repository location failed: invalid backend")
_WRONG_PASSWORD: Final = re.compile(r"wrong password or no key found")
_LOCKED: Final = re.compile(r"repository is already locked")
_NO_SNAPSHOT: Final = re.compile(r"no matching ID found")
_NO_CONFIG: Final = re.compile(r"unable to open config file|repository does not exist")
_ABSENT: Final = re.compile(r"no such file or directory|specified (?:key|blob) does not exist|BlobNotFound")
_NO_BUCKET: Final = re.compile(r"specified (?:bucket|container) does not exist|ContainerNotFound")
_DENIED: Final = re.compile(
    r"access ?denied|permission denied|read-only file system|forbidden|signature we calculated|SignatureDoesNotMatch"
    r"|access key id|AuthenticationFailed|Authorization(?:Failure|Permission)|token has expired|illegal base64"
    r"|failed to authenticate",
    re.I,
)
_UNTRUSTED: Final = re.compile(r"x509: |HTTP response to HTTPS client")
_UNREACHABLE: Final = re.compile(
    r"dial tcp|connection re(?:fused|set)|no such host|i/o timeout|handshake timeout|stale (?:NFS )?file handle"
    r"|host is down|service unavailable|transport endpoint is not connected",
    re.I,
)
_DAMAGED: Final = re.compile(
    r"ciphertext verification failed|invalid data returned|repository contains errors|does not match|is damaged"
    r"|decrypting blob|nonce is invalid"
    r"|not found in (?:repository|index)|missing from (?:the )?(?:repo|index)|unexpected EOF|file is too short"
    r"|<data/[0-9a-f]{1,64}>.{0,400}(?:no such file|does not exist)|Ignoring \"[0-9a-f]{8,64}\"",
    re.I,
)
_UNREADABLE_SNAPSHOT: Final = re.compile(r"(?:could not|failed to) load snapshot ([0-9a-f]{8})")
_VANISHED_SNAPSHOT: Final = re.compile(
    r"^Load\(<snapshot/.{0,600}(?:no such file or directory|specified (?:key|blob) does not exist|BlobNotFound)"
)
_NOT_REMOVED: Final = re.compile(r"unable to remove .{1,200} from the repository")
_CONTAINER_TOKEN: Final = re.compile(r"(?:^|[?&])sr=c(?:&|$)")
_QUERY: Final = re.compile(r"\?[^\s\"]+")


def is_retry(line: str) -> bool:
    return "returned error, retrying after" in line


def is_permanent_failure(line: str) -> bool:
    """Whether restic is retrying in vain, as version 0.18 does for 15 minutes if the bucket does not exist."""
    lacks_pack = line.startswith("Load(<data/") and _ABSENT.search(line)
    return bool(_NO_BUCKET.search(line) or (is_retry(line) and (lacks_pack or _FULL.search(line))))


def reports_damage(lines: Sequence[str]) -> bool:
    return any(_DAMAGED.search(line) for line in lines)


def failed_to_remove(lines: Sequence[str]) -> bool:
    """Whether `forget` failed to remove a snapshot. Versions 0.17 and 0.18 still exit with 0 in that case."""
    return any(_NOT_REMOVED.search(line) for line in lines)


def unreadable_snapshots(lines: Sequence[str]) -> list[str]:
    """Return the short ids of the snapshots that restic has skipped."""
    return [match[1] for line in lines if (match := _UNREADABLE_SNAPSHOT.search(line))]


def explain_failure(repository: Repository, command: str, status: int | None, lines: Sequence[str]) -> SwarmError:
    """`lines` are from restic's standard error. `status` is None if restic was stopped for exceeding a limit."""
    location = repository.location

    def first_match(pattern: re.Pattern[str]) -> str:
        return next((_redact(repository, line) for line in lines if pattern.search(line)), "")

    last_lines = _redact(repository, "; ".join(lines[-3:]))
    if command == "backup" and status == _INCOMPLETE_STATUS:
        return FailedPrecondition(
            f"the backup to {location} is incomplete, as restic could not read some files: {last_lines}",
            remedy="If files were removed during a live backup, back up without --live. Otherwise check the disk.",
        )
    if repository.url.startswith("azure:") and first_match(_NO_BACKEND):
        return FailedPrecondition(
            "restic on this node was built without Azure Blob Storage support, like Debian's restic 0.16 and later",
            remedy=OFFICIAL_RESTIC_REMEDY,
        )
    if first_match(_WRONG_PASSWORD):
        return WrongPassword(
            f"the encryption key does not open the repository {location}",
            remedy="Use the key file with which this target was first created, or choose another URL for a new key.",
        )
    if detail := first_match(_LOCKED):
        return RepositoryLocked(
            f"the repository {location} is in use: {detail}",
            remedy="Wait for that restic process to end, and try again. A dead machine's lock expires in 30 minutes.",
        )
    if detail := first_match(_FULL):
        place = "this node's disk" if command == "restore" else f"{repository.url}, or for restic's cache on this node"
        return ResourceExhausted(
            f"no space is left on {place}: {detail}", remedy="Free or add space there, and try again."
        )
    if detail := first_match(_UNTRUSTED):
        return StoreUnreachable(
            f"TLS to {repository.url} failed: {detail}",
            remedy="Check the URL. Install ca-certificates, and add a private CA with update-ca-certificates "
            "or update-ca-trust.",
        )
    if detail := first_match(_DENIED):
        remedy = "Check the target's credentials and permissions: they must allow list, read, write and delete."
        if command == "init" and _CONTAINER_TOKEN.search(repository.credentials.get("AZURE_ACCOUNT_SAS", "")):
            remedy += " A container's SAS token needs restic 0.17.2 or later; with older ones, use the account's."
        return PermissionDenied(f"restic {command} was denied access with {location}: {detail}", remedy=remedy)
    lacks_config = any(_NO_CONFIG.search(line) and _ABSENT.search(line) for line in lines)
    if (lacks_config or status == _MISSING_STATUS or first_match(_NO_BUCKET)) and not first_match(_UNREACHABLE):
        remedy = "Check the target's URL. A directory must be mounted at the same path on every node."
        if repository.path.startswith(f"{VOLUMES_DIRECTORY}/"):
            remedy = f"The volume may never have been backed up: see `pyswarm volume history`. {remedy}"
        return RepositoryMissing(f"there is no repository at {location}", remedy=remedy)
    if command == "backup" and (detail := first_match(_NO_SNAPSHOT)):
        return ParentMissing(
            f"a snapshot was removed from {location} during the backup: {detail}",
            remedy="Check that nothing else writes to the target, and back up again.",
        )
    if detail := first_match(_DAMAGED):
        return RepositoryDamaged(
            f"the repository {location} is damaged: {detail}",
            remedy="Other backups in it may be intact. Run `restic check --read-data` on it, and follow its advice.",
        )
    if detail := first_match(_VANISHED_SNAPSHOT):
        return SnapshotVanished(
            f"a snapshot was removed from {location} while restic read it: {detail}",
            remedy="Old backups were probably expiring. Try again.",
        )
    if (detail := first_match(_UNREACHABLE)) or status is None:
        return StoreUnreachable(
            f"the backup target {repository.url} does not respond: {detail or last_lines or 'restic made no progress'}",
            remedy="Check the URL, that the store is running, and that this node can reach it. Then try again.",
        )
    if status < 0:
        return FailedPrecondition(
            f"restic {command} on {location} was killed by signal {-status}",
            remedy="Check with `dmesg` whether the node ran out of memory, and try again.",
        )
    return FailedPrecondition(
        f"restic {command} on {location} failed with status {status}: {last_lines}",
        remedy="Correct what restic reports, and try again.",
    )


def _redact(repository: Repository, line: str) -> str:
    """Remove secrets, which stores echo in errors, and queries, which can contain a shared access signature."""
    public = ("AWS_DEFAULT_REGION", "AZURE_ACCOUNT_NAME", "AZURE_ENDPOINT_SUFFIX")
    secrets = [value for variable, value in repository.credentials.items() if variable not in public]
    for secret in sorted(filter(None, (repository.password, *secrets)), key=len, reverse=True):
        line = line.replace(secret, "***")
    printable = "".join(character if character.isprintable() else " " for character in _QUERY.sub("", line))
    return printable[:_DETAIL_CHARACTERS_MAX].strip()
