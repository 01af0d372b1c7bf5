"""Hold the release of a copy back until the nodes have copied its data (pure). manager/features/copies does that."""

from collections.abc import Sequence

from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Option
from pyswarm.proto.model.copies import FillState, StackCopy
from pyswarm.proto.model.releases import ReleaseFailure


def awaited_copy(snapshot: Snapshot, stack: str, changes: Sequence[Change] = ()) -> StackCopy | None:
    """Return the record of a stack that is a copy and lacks its data, once `changes` are written."""
    written = (change.object for change in changes if isinstance(change, Create | Update))
    copy = next((each for each in written if isinstance(each, StackCopy)), snapshot.find(StackCopy, stack))
    return None if copy is None or copy.state == FillState.READY else copy


def copy_failure(copy: StackCopy, *, is_overdue: bool) -> ReleaseFailure | None:
    """Return why a release need not wait for this copy any longer, if there is a reason."""
    if copy.state == FillState.FAILED:
        reason = f"the data of stack {copy.source} could not be copied: {copy.failure}"
        cleanup = "" if copy.is_rehearsal else f" run `pyswarm down --name {copy.id} --volumes`,"
        return ReleaseFailure(reason=reason, remedy=f"Fix that,{cleanup} and run the command again.")
    if is_overdue:
        reason = f"the data of stack {copy.source} was not copied in time"
        return ReleaseFailure(reason=reason).with_remedy("Raise ", Option("--wait-timeout"), ".")
    return None
