"""Render service progress: bars on a terminal, otherwise one line per change (pure)."""

from collections import Counter
from collections.abc import Mapping, Sequence

from pyswarm.common.rules.convergence.model import Convergence, ServiceProgress, Slot
from pyswarm.proto.model.states import TaskState

SLOTS_SHOWN_MAX = 20
"""With more slots than this, only the total is shown, as in Docker."""

WAITS_SHOWN_MAX = 5
"""The maximum number of wait reasons to show when slots are not listed individually."""

_BAR_WIDTH = 50
_STEPS: Mapping[TaskState, int] = {
    TaskState.NEW: 1,
    TaskState.PENDING: 2,
    TaskState.ASSIGNED: 3,
    TaskState.ACCEPTED: 4,
    TaskState.PREPARING: 5,
    TaskState.READY: 6,
    TaskState.STARTING: 7,
    TaskState.RUNNING: 9,
    TaskState.COMPLETE: 9,
}
_STEPS_MAX = 9


def bars(progresses: Sequence[ServiceProgress], *, width: int, height: int) -> list[str]:
    """Return the lines to show, cut to the terminal's size. If the bars do not fit, show one line per service."""
    lines = [line for progress in progresses for line in _service_lines(progress, len(progresses) > 1)]
    if len(lines) >= height:
        lines = [_summary_line(progress, len(progresses) > 1) for progress in progresses][: height - 1]
    return [line[: width - 1] for line in lines]


def change_lines(previous: ServiceProgress | None, current: ServiceProgress) -> list[str]:
    """Return the lines that describe what changed, for output that is not a terminal."""
    lines = []
    if previous is None or (previous.done, previous.desired) != (current.done, current.desired):
        lines.append(f"{current.name}: {current.done}/{current.desired} {current.target_state}")
    errors = {slot.error for slot in previous.slots} if previous is not None else set()
    for slot in current.slots:
        if slot.error and slot.error not in errors:
            errors.add(slot.error)
            lines.append(f"{current.name}.{slot.name}: {slot.error}")
    earlier_waits = {slot.wait for slot in previous.slots} if previous is not None else set()
    waits = {slot.wait: slot.name for slot in reversed(current.slots) if slot.wait and slot.wait not in earlier_waits}
    lines += [f"{current.name}.{name}: {wait}" for wait, name in reversed(waits.items())][:WAITS_SHOWN_MAX]
    if current.outcome is Convergence.CONVERGED:
        is_new = previous is None or previous.outcome is not Convergence.CONVERGED
        lines += [f"verify: {current.note}"] if is_new else []
    elif current.outcome is Convergence.WORKING and current.note and not _is_note_repeated(previous, current):
        lines.append(f"{current.name}: {current.note}")
    return lines


def _is_note_repeated(old: ServiceProgress | None, new: ServiceProgress) -> bool:
    """Whether the note was already printed. All steps of a countdown count as one note."""
    is_countdown = new.note.startswith("Waiting ")
    return old is not None and (old.note == new.note or (is_countdown and old.note.startswith("Waiting ")))


def _service_lines(progress: ServiceProgress, show_name: bool) -> list[str]:
    lines = [_overall_line(progress, show_name)]
    if progress.desired <= SLOTS_SHOWN_MAX and len(progress.slots) <= SLOTS_SHOWN_MAX:
        lines += [_slot_line(slot, progress.desired) for slot in progress.slots]
    else:
        lines += _common_reasons(progress, WAITS_SHOWN_MAX)
    if progress.outcome is Convergence.CONVERGED:
        lines.append(f"verify: {progress.note}")
    elif progress.note:
        lines.append(progress.note)
    return lines


def _summary_line(progress: ServiceProgress, show_name: bool) -> str:
    reasons = _common_reasons(progress, 1) or [progress.note] * (progress.outcome is Convergence.WORKING)
    return "; ".join(filter(None, (_overall_line(progress, show_name), *reasons)))


def _common_reasons(progress: ServiceProgress, count: int) -> list[str]:
    reasons = Counter(reason for slot in progress.slots if (reason := slot.error or slot.wait))
    return [f"{tasks} of them: {reason}" for reason, tasks in reasons.most_common(count)]


def _overall_line(progress: ServiceProgress, show_name: bool) -> str:
    name = f"{progress.name}: " if show_name else ""
    return f"{name}overall progress: {progress.done} out of {progress.desired} tasks"


def _slot_line(slot: Slot, desired: int) -> str:
    name = f"{slot.name}/{desired}" if slot.name.isdigit() else slot.name[:25]
    state = "waiting" if slot.state is None else slot.state.name.lower()
    if reasons := "; ".join(filter(None, (slot.error, slot.wait))):
        return f"{name}: {state:<9} {reasons}"
    filled = _BAR_WIDTH * _STEPS.get(slot.state or TaskState.NEW, 0) // _STEPS_MAX
    bar = "=" * max(0, filled - 1) + (">" if filled else "")
    return f"{name}: {state:<9} [{bar:<{_BAR_WIDTH}}]"
