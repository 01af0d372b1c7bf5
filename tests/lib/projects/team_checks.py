"""What must hold for a team's folder across a deploy, an undo and a rollback (pure).

The checks use only what a user can see: the clones, the container's files and the commands' output. They import
nothing from the product. Each yields a sentence for every violation.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import PurePosixPath

from lib.projects.team_steps import WORKER_UID, Checkout, Setup

_READ, _WRITE, _SEARCH = 4, 2, 1


@dataclass(frozen=True)
class Entry:
    """`content` is None for a directory."""

    content: str | None
    mode: int
    uid: int
    gid: int

    def __str__(self) -> str:
        return f"{'a directory' if self.content is None else repr(self.content)} {self.mode:o} {self.uid}:{self.gid}"


@dataclass(frozen=True)
class Snapshot:
    """A container's mounted files and directories. `start_id` changes with each restart."""

    entries: Mapping[str, Entry]
    start_id: str = ""

    @property
    def files(self) -> dict[str, str]:
        return {path: entry.content for path, entry in self.entries.items() if entry.content is not None}

    def worker_access(self, path: str) -> set[str]:
        """Return what user 33 may do. It is the container's user, or the one to which a server such as PHP drops."""

        def allows(entry: Entry, bit: int) -> bool:
            return bool(entry.mode >> (6 if entry.uid == WORKER_UID else 3 if entry.gid == WORKER_UID else 0) & bit)

        parents = filter(None, (self.entries.get(str(parent)) for parent in PurePosixPath(path).parents))
        if not all(allows(parent, _SEARCH) for parent in parents):
            return set()
        return {verb for verb, bit in (("read", _READ), ("write", _WRITE)) if allows(self.entries[path], bit)}


@dataclass(frozen=True, kw_only=True)
class Deploy:
    """A change from the checkout `previous` to `checkout`. `written` are the paths that a program has ever changed."""

    previous: Checkout
    checkout: Checkout
    before: Snapshot
    after: Snapshot
    written: frozenset[str]
    output: str

    @property
    def destroyed(self) -> dict[str, str]:
        """The earlier contents of the files that were replaced or deleted."""
        return dict(sorted(self.before.files.items() - self.after.files.items()))

    def is_ordinary(self, path: str) -> bool:
        """Whether a destroyed file was tracked, was as the team had deployed it, and has no untracked successor."""
        is_untracked = path in self.checkout.files and path not in self.checkout.tracked
        is_as_deployed = path in self.previous.tracked and self.previous.files[path] == self.before.files[path]
        return is_as_deployed and not is_untracked and path not in self.written


def changed_paths(old: Mapping[str, object], new: Mapping[str, object]) -> set[str]:
    return {path for path in old.keys() | new.keys() if old.get(path) != new.get(path)}


def check_deploy(deploy: Deploy) -> Iterator[str]:
    for check in (_edits_arrive, _only_edits_destroy, _plan_names_losses, _edits_are_quiet, _umask_is_no_edit):
        yield from check(deploy)


def _edits_arrive(deploy: Deploy) -> Iterator[str]:
    checkout, after = deploy.checkout, deploy.after
    for path in sorted(checkout.tracked - deploy.written):
        if after.files.get(path) != checkout.files[path]:
            yield f"the tracked file {path} was not deployed"
        elif path in checkout.executable - deploy.previous.executable and not after.entries[path].mode & 0o100:
            yield f"{path} was not made executable"
    for path in sorted(deploy.previous.tracked - checkout.files.keys() - deploy.written):
        if path in after.files:
            yield f"the tracked file {path} was deleted, but is still on the cluster"


def _only_edits_destroy(deploy: Deploy) -> Iterator[str]:
    for path in deploy.destroyed:
        if path in deploy.after.files:
            if deploy.after.files[path] != deploy.checkout.files.get(path):
                yield f"{path} was replaced by a version that the author does not have"
        elif path in deploy.checkout.files:
            yield f"{path} was deleted, although it is still in the author's folder"
        elif path not in deploy.previous.tracked:
            yield f"{path} was deleted, although git did not track it in the last deploy"


def _plan_names_losses(deploy: Deploy) -> Iterator[str]:
    lines = [line for line in deploy.output.splitlines() if "pyswarm data " not in line]
    plan = "\n".join(line for line in lines if re.search("delet|replac|have changed", line, re.IGNORECASE))
    for path in sorted(deploy.destroyed.keys() - (deploy.previous.tracked & deploy.checkout.tracked)):
        if PurePosixPath(path).name not in plan and not re.search(r"\d+ more", plan):
            yield f"the plan does not say that {path} is {'replaced' if path in deploy.after.files else 'deleted'}"


def _edits_are_quiet(deploy: Deploy) -> Iterator[str]:
    if all(map(deploy.is_ordinary, deploy.destroyed)) and re.search("Warning.*pyswarm data ", deploy.output):
        yield "ordinary edits raised a warning about saved files"


def _umask_is_no_edit(deploy: Deploy) -> Iterator[str]:
    """The team's only `chmod` is `+x`, so no deploy has a reason to take a permission away."""
    before, after = deploy.before, deploy.after
    if deploy.checkout == deploy.previous and before.start_id != after.start_id:
        yield "the same files restarted the service"
    for path in sorted(before.entries.keys() & after.entries.keys()):
        if verbs := " or ".join(sorted(before.worker_access(path) - after.worker_access(path))):
            yield f"user {WORKER_UID} can no longer {verbs} {path}: {before.entries[path]} became {after.entries[path]}"


def check_question(checkout: Checkout, cluster: Snapshot, written: frozenset[str], question: str) -> Iterator[str]:
    """`up` may ask only about a file that a program has changed, and of which the author has another version."""
    if not any(path in question for path in written & changed_paths(checkout.files, cluster.files)):
        yield f"`up` asked without a conflict: {question}"


def check_restored(expected: Snapshot, actual: Snapshot) -> Iterator[str]:
    for path in sorted(changed_paths(expected.entries, actual.entries)):
        old, new = (snapshot.entries.get(path, "missing") for snapshot in (expected, actual))
        yield f"{path} was not restored: it was {old}, and is {new}"


def check_rollback(undone: Deploy, rollback: Deploy) -> Iterator[str]:
    """The deploy's changes are reverted, and the program's later ones stay. Where both changed a file, either wins."""
    by_deploy = changed_paths(undone.before.files, undone.after.files)
    by_program = changed_paths(undone.after.files, rollback.before.files)
    by_author = by_deploy | changed_paths(undone.previous.files, undone.checkout.files)
    paths = {*undone.before.files, *rollback.before.files, *rollback.after.files} - (by_author & by_program)
    for path in sorted(paths):
        expected = (undone.before if path in by_deploy else rollback.before).files.get(path)
        if (actual := rollback.after.files.get(path)) != expected:
            yield f"the rollback left {path} as {actual!r} instead of {expected!r}"


def check_like_compose(compose: Snapshot, ours: Snapshot, setup: Setup) -> Iterator[str]:
    """The contents are equal, and a container that is not root may do all that it may do under Compose."""
    for path in sorted(changed_paths(compose.files, ours.files)):
        yield f"{path} is {ours.files.get(path)!r}, but {compose.files.get(path)!r} under Compose"
    if setup.uid == WORKER_UID:
        for path in sorted(compose.entries.keys() & ours.entries.keys()):
            if verbs := " or ".join(sorted(compose.worker_access(path) - ours.worker_access(path))):
                yield f"the container cannot {verbs} {path}, unlike under Compose: it is {ours.entries[path]}"
