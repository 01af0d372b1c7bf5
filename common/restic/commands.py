"""Build restic's arguments and environment, and set the limits of each command (pure).

Secrets go into the environment, and paths and ids follow `--`. Commands that only read take no lock, so they work
with read-only credentials and write nothing to a paused target.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.restic.failures import OFFICIAL_RESTIC_REMEDY
from pyswarm.common.restic.output import (
    BLOB_TAG,
    COMPLETE_TAG,
    DRAFT_TAG,
    LIVE_TAG,
    NEEDS_TAG,
    OPERATION_TAG,
    PROTECTS_TAG,
)
from pyswarm.common.restic.repository import Repository, check_credentials, check_target_url
from pyswarm.proto.errors import FailedPrecondition

HOST: Final = "pyswarm"
OLDEST_VERSION: Final = (0, 14)
SPARSE_SINCE: Final = (0, 15)
_AZURE_SUFFIX_SINCE: Final = (0, 16)
_AZURE_GLOBAL_SUFFIX: Final = "core.windows.net"
BACKUP_VARIABLES: Final = {"RESTIC_PROGRESS_FPS": "1", "PWD": "/proc/self/cwd"}
"""restic records a snapshot's paths below $PWD and groups snapshots by them, so they must not vary with the source."""
OPENING_RETRIES_MAX: Final = 4
PROBE_DELAY_SECONDS: Final = 20.0
_BACKDATED_TIME: Final = "2000-01-01 00:00:00"
_STREAM_SECONDS: Final = 300.0
_DAY_SECONDS: Final = 86400.0
_INHERITED_VARIABLES: Final = frozenset(
    {"PATH", "SSL_CERT_FILE", "SSL_CERT_DIR", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"}
    | {"http_proxy", "https_proxy", "no_proxy"}
)


class ResticCommand(Struct, frozen=True):
    """restic is stopped after `timeout_seconds` without progress, or after more than `retries_max` failed requests.

    Only `backup` reports progress; until it does, OPENING_RETRIES_MAX applies. Without these limits, restic 0.17
    and later retry a request for 15 minutes.
    """

    arguments: tuple[str, ...]
    timeout_seconds: float = 120.0
    retries_max: int | None = OPENING_RETRIES_MAX
    is_low_priority: bool = True
    success_statuses: tuple[int, ...] = (0,)
    evicts_read_pages: bool = False

    def with_option(self, option: str) -> "ResticCommand":
        return replace(self, arguments=(self.arguments[0], option, *self.arguments[1:]))


class BackupPass(Enum):
    WARM_UP = auto()
    """Uploads files that appear changed, so that the frozen pass is short. Files may vanish meanwhile."""
    FROZEN = auto()
    """Runs while the containers are frozen, so it has normal priority and gives up early on a failing store."""
    SINGLE = auto()
    INCREMENTAL = auto()
    """Reads a btrfs snapshot, and skips files whose times, size and inode match the repository's latest snapshot."""
    FULL = auto()
    """Reads all of a btrfs snapshot."""


VERSION: Final = ResticCommand(("version",))
INIT: Final = ResticCommand(("init",))
UNLOCK: Final = ResticCommand(("unlock",))
READ_CONFIG: Final = ResticCommand(("cat", "--no-lock", "config"))
SNAPSHOTS: Final = ResticCommand(("snapshots", "--no-lock", "--json"))
PRUNE: Final = ResticCommand(("prune", "--quiet"), _DAY_SECONDS, retries_max=None)


def backup(names: Sequence[str], backup_pass: BackupPass, parent_id: str = "") -> ResticCommand:
    """Save a draft. restic also saves a snapshot when it could not read some files, so `complete` is a second step.

    Files whose times, size and inode match the snapshot `parent_id` are not read.
    """
    common = ("backup", "--json", f"--host={HOST}", f"--tag={DRAFT_TAG}")
    if backup_pass is BackupPass.INCREMENTAL:
        return ResticCommand((*common, "--", *names), 900.0, retries_max=None, evicts_read_pages=True)
    # Writes through a memory mapping may change neither mtime nor ctime, so by default every file is read.
    arguments = (f"--parent={parent_id}" if parent_id else "--force", "--", *names)
    if backup_pass is BackupPass.WARM_UP:
        # Backdated, so that it is not `latest` even for a user who does not filter by tag.
        backdated = (*common, f"--time={_BACKDATED_TIME}", *arguments)
        return ResticCommand(backdated, 900.0, retries_max=None, success_statuses=(0, 3))
    if backup_pass is BackupPass.FROZEN:
        return ResticCommand((*common, *arguments), 60.0, retries_max=10, is_low_priority=False)
    return ResticCommand(
        (*common, *arguments), 900.0, retries_max=None, evicts_read_pages=backup_pass is BackupPass.FULL
    )


def save_blob(digest: str, needs: Sequence[str]) -> ResticCommand:
    """Save standard input as a draft, in a file that is named `digest`."""
    tags = (DRAFT_TAG, f"{BLOB_TAG}{digest}", *(f"{NEEDS_TAG}{needed}" for needed in needs))
    options = (f"--host={HOST}", *(f"--tag={tag}" for tag in tags), "--force", "--stdin", f"--stdin-filename={digest}")
    return ResticCommand(("backup", "--json", *options), 900.0, retries_max=None)


def complete_blobs(snapshot_ids: Sequence[str]) -> ResticCommand:
    return ResticCommand(("tag", f"--remove={DRAFT_TAG}", f"--add={COMPLETE_TAG}", "--", *snapshot_ids))


def complete(
    snapshot_id: str,
    *,
    size_bytes: int,
    allocated_bytes: int,
    pause_seconds: float,
    is_live: bool,
    operation_id: str,
    needs: Sequence[str] = (),
) -> ResticCommand:
    sizes = (f"size={size_bytes}", f"allocated={allocated_bytes or size_bytes}")
    operation = (f"{OPERATION_TAG}{operation_id}",) if operation_id else ()
    tags = (COMPLETE_TAG, *sizes, *operation, LIVE_TAG if is_live else f"pause={pause_seconds:.3f}")
    needed = (f"--set={NEEDS_TAG}{digest}" for digest in needs)  # one argument may not exceed 128 KiB
    return ResticCommand(("tag", f"--set={','.join(tags)}", *needed, "--", snapshot_id))


def protect(backup_id: str, name: str) -> ResticCommand:
    """Save the file `name` as a marker. A tag on the backup itself would change its id."""
    options = (f"--host={HOST}", f"--tag={PROTECTS_TAG}{backup_id}", f"--time={_BACKDATED_TIME}", "--force")
    return ResticCommand(("backup", "--json", *options, "--", name))


def forget(snapshot_ids: Sequence[str]) -> ResticCommand:
    return ResticCommand(("forget", "--quiet", "--", *snapshot_ids), 900.0)


def restore(snapshot_id: str, directory: str, version: tuple[int, int]) -> ResticCommand:
    sparse = ("--sparse",) if version >= SPARSE_SINCE else ()
    arguments = ("restore", "--no-lock", "--quiet", "--verify", *sparse, f"--target={directory}", "--", snapshot_id)
    return ResticCommand(arguments, 7 * _DAY_SECONDS, retries_max=None)


def dump(snapshot_id: str, name: str) -> ResticCommand:
    return ResticCommand(("dump", "--no-lock", "--quiet", "--", snapshot_id, f"/{name}"), 3600.0)


def list_files(snapshot_id: str, path: str) -> ResticCommand:
    """List the absolute `path` and, if it is a directory, its entries. The path is not a pattern."""
    return ResticCommand(("ls", "--no-lock", "--json", "--", snapshot_id, path), _STREAM_SECONDS)


def read_file(snapshot_id: str, path: str) -> ResticCommand:
    return replace(dump(snapshot_id, path.removeprefix("/")), timeout_seconds=_STREAM_SECONDS)


def check(read_percent: int) -> ResticCommand:
    return ResticCommand(("check", "--quiet", f"--read-data-subset={read_percent}%"), _DAY_SECONDS, retries_max=None)


def check_supported(repository: Repository, version: tuple[int, int]) -> None:
    """Raise FailedPrecondition if this version of restic would ignore one of the repository's settings."""
    suffix = repository.credentials.get("AZURE_ENDPOINT_SUFFIX") or _AZURE_GLOBAL_SUFFIX
    if repository.url.startswith("azure:") and suffix != _AZURE_GLOBAL_SUFFIX and version < _AZURE_SUFFIX_SINCE:
        raise FailedPrecondition(
            f"restic {version[0]}.{version[1]} on this node ignores AZURE_ENDPOINT_SUFFIX, and would send the "
            f"credentials to {_AZURE_GLOBAL_SUFFIX} instead of {suffix}",
            remedy=f"That variable needs restic 0.16 or later. {OFFICIAL_RESTIC_REMEDY}",
        )


def environment(repository: Repository, inherited: Mapping[str, str]) -> dict[str, str]:
    """Return restic's environment. Raises InvalidArgument if the target's URL or credentials are not allowed."""
    check_target_url(repository.url)
    check_credentials(repository.url, repository.credentials)
    return {
        **{variable: value for variable, value in inherited.items() if variable in _INHERITED_VARIABLES},
        **{variable: value for variable, value in repository.credentials.items() if value},
        "RESTIC_REPOSITORY": repository.location,
        "RESTIC_PASSWORD": repository.password,
        "TZ": "UTC",
    }
