"""Resolve a container's `user[:group]` in the image's passwd and group files. Pure."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import msgspec

from pyswarm.agent_runtime.bundle.runtime_spec import Capabilities, Process, User
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument

LARGEST_ID = 2**31 - 1


@dataclass(frozen=True)
class ResolvedUser:
    user: User
    home: str


def resolve(user_spec: str, passwd: str, group: str, extra_groups: Sequence[str] = ()) -> ResolvedUser:
    """Return the IDs, additional groups and home directory of `user_spec`: "", `name`, `uid`, `name:group`, `uid:gid`.

    A name must exist in the image; a number need not. An empty side of the colon counts as not given: `${UID}:${GID}`
    often expands to `1000:`, since shells do not export GID. Raises InvalidArgument.
    """
    name, _, group_name = user_spec.partition(":")
    entry = _find(_rows(passwd, 4), name or "0")
    if entry is not None:
        uid, gid, home, login = int(entry[2]), int(entry[3]), "".join(entry[5:6]) or "/", entry[0]
    elif not name or name.isdecimal():
        uid, gid, home, login = _number(name or "0", "user"), 0, "/root" if name in ("", "0") else "/", ""
    else:
        raise InvalidArgument(
            f"unable to find user {name}: no matching entry in the image's passwd file",
            remedy="Specify a user that exists in the image, or a numeric UID.",
        )
    groups = list(_rows(group, 3))
    extra_gids = {_group(name, groups) for name in extra_groups}
    if group_name:
        gid = _group(group_name, groups)
    else:
        extra_gids |= {int(row[2]) for row in groups if login and login in "".join(row[3:4]).split(",")}
    return ResolvedUser(User(uid, gid, tuple(sorted(extra_gids - {gid}))), home)


def with_default_environment(process: Process, passwd: str, *, sockets: int = 0) -> Process:
    """Add missing variables, as runc and crun do: HOME (the user's home, or `/`) and, if `sockets` is not zero, the
    variables of sd_listen_fds(3).

    If a variable is set twice, only the last value is kept; otherwise programs would see the first.
    """
    env = {line.partition("=")[0]: line for line in process.env}
    if "HOME" not in env:
        entry = _find(_rows(passwd, 4), str(process.user.uid)) or []
        env["HOME"] = f"HOME={''.join(entry[5:6]) or '/'}"
    if sockets:
        env = {"LISTEN_FDS": f"LISTEN_FDS={sockets}", "LISTEN_PID": "LISTEN_PID=1", **env}
    return msgspec.structs.replace(process, env=tuple(env.values()))


def with_user_capabilities(process: Process) -> Process:
    """Give root all capabilities of its bounding set and any other user none, as Docker does. The bounding set still
    limits what that user can regain through execve.

    The primary group is also added to the additional groups. Otherwise a program that changes its group, as setgid
    programs do, could access files that are denied to the primary group (CVE-2022-36109).
    """
    names = process.capabilities.bounding
    granted = names if process.user.uid == 0 else ()
    capabilities = Capabilities(bounding=names, effective=granted, permitted=granted)
    groups = tuple(dict.fromkeys((process.user.gid, *process.user.additional_gids)))
    user = msgspec.structs.replace(process.user, additional_gids=groups)
    return msgspec.structs.replace(process, user=user, capabilities=capabilities)


def _group(name: str, rows: list[list[str]]) -> int:
    row = _find(rows, name)
    if row is not None:
        return int(row[2])
    if name.isdecimal():
        return _number(name, "group")
    raise InvalidArgument(
        f"unable to find group {name}: no matching entry in the image's group file",
        remedy="Specify a group that exists in the image, or a numeric GID.",
    )


def _rows(text: str, columns: int) -> Iterable[list[str]]:
    """Yield the rows that have at least `columns` columns, of which the third and later ones are numbers.

    Images built from scratch often have handwritten files that omit the unused columns.
    """
    for line in text.splitlines():
        row = line.strip().split(":")
        if (
            len(row) >= columns
            and all(whole_number(id_, maximum=LARGEST_ID) is not None for id_ in row[2:columns])
            and not line.startswith("#")
        ):
            yield row


def _find(rows: Iterable[list[str]], name_or_id: str) -> list[str] | None:
    by_id = None
    for row in rows:
        if row[0] == name_or_id:
            return row
        if by_id is None and row[2] == name_or_id:
            by_id = row
    return by_id


def _number(text: str, kind: str) -> int:
    number = whole_number(text, maximum=LARGEST_ID)
    if number is None:
        raise InvalidArgument(f"{kind} {text} is out of range", remedy=f"Use a number up to {LARGEST_ID}.")
    return number
