"""Report a daemon's asyncio tasks, Python objects and store when it gets `SIGNAL`.

The soak installs this file as the hosts' `sitecustomize`, so every Python process there imports it. It starts no
thread, keeps no file open and collects no garbage before the end, because that would change what is measured. Managers
are the exception: they collect theirs every 33 minutes (gc_tuning.py), which a run of an hour would take for a leak.
"""

import os
import signal
import sys
from functools import cache

SIGNAL = signal.SIGRTMIN + 7
REPORTS_VARIABLE = "SOAK_REPORTS"
"""Names the directory of the reports. Each is called after the pid that the process has on its host."""
LAST_SAMPLE_MARK = "last"
"""With this file in that directory, a report also says how much a full garbage collection frees."""
_OWNER_FIELDS = {"release": "stack", "image": "name"}
"""These kinds are bounded for each stack or image name, whatever their total."""


def _on_signal(*_: object) -> None:
    import json  # not at the top: most processes never get the signal

    try:
        report = _report()
        if os.path.exists(f"{os.environ[REPORTS_VARIABLE]}/{LAST_SAMPLE_MARK}"):
            report["garbage"] = _collect_garbage()
    except Exception as error:  # noqa: BLE001 - it would be raised in whatever the daemon is doing; the sampler reports it
        report = {"error": repr(error)}
    path = f"{os.environ[REPORTS_VARIABLE]}/{os.getpid()}"
    with open(f"{path}.new", "w") as file:
        json.dump(report, file)
    os.rename(f"{path}.new", path)


def _empty_bounded_caches() -> None:
    """A cache with thousands of places fills during the whole run, which looks like a leak, and would hide one."""
    for module in list(sys.modules.values()):
        for value in list(vars(module).values()) if type(module) is type(sys) else ():
            if type(value) is type(_libc) and value.cache_info().maxsize is not None:
                value.cache_clear()
    if interning := sys.modules.get("pyswarm.manager.store.interning"):
        interning._parts.clear()
    sys._clear_type_cache()


def shrink_spec_cache() -> None:
    """The leader's cache of encoded specs would take most of a run to fill. With a lower limit it stops growing."""
    if messages := sys.modules.get("pyswarm.manager.core.dispatcher.serving.messages"):
        messages.SPEC_CACHE_SIZE = 16


def _report() -> dict[str, object]:
    _empty_bounded_caches()
    shrink_spec_cache()
    if "pyswarm.manager.store.gc_tuning" in sys.modules:
        sys.modules["gc"].collect()
    gauges = {"Python blocks": sys.getallocatedblocks(), "heap": _trim_heap()}
    asyncio = sys.modules.get("asyncio")
    loop = asyncio and asyncio._get_running_loop()
    if not loop:
        return {"gauges": gauges}
    tasks = asyncio.all_tasks(loop)
    coroutines: dict[str, int] = {}
    for task in tasks:
        name = getattr(task.get_coro(), "__qualname__", "?")
        coroutines[name] = coroutines.get(name, 0) + 1
    report: dict[str, object] = {"gauges": gauges | {"asyncio tasks": len(tasks)}, "coroutines": coroutines}
    if module := sys.modules.get("pyswarm.manager.store.store"):
        store = _find_instance(module.Store, list(tasks))
        encode = sys.modules["msgspec"].msgpack.encode
        sizes = {kind.name: [len(encode(each)) for each in store.view.all(kind.record)] for kind in module.KINDS}
        report["store"] = {kind: {"objects": len(each), "bytes": sum(each)} for kind, each in sizes.items()}
        for kind in module.KINDS:
            if field := _OWNER_FIELDS.get(kind.name):
                owners = [getattr(each, field) for each in store.view.all(kind.record)]
                report["store"][kind.name][f"most of one {field}"] = max(map(owners.count, owners), default=0)
        report["history_events"] = store._history._events
    return report


def _collect_garbage() -> dict[str, int]:
    import gc

    blocks, heap = sys.getallocatedblocks(), _trim_heap()
    gc.collect()
    return {"Python blocks": blocks - sys.getallocatedblocks(), "heap": heap - _trim_heap()}


def _trim_heap() -> int:
    """Release free memory, as the daemons do once they are idle. Return the bytes that malloc has handed out."""
    libc = _libc()
    libc.malloc_trim(0)
    usage = libc.mallinfo2()
    return int(usage.uordblks + usage.hblkhd)


@cache
def _libc():
    import ctypes

    names = ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")
    libc = ctypes.CDLL(None)
    fields = [(name, ctypes.c_size_t) for name in names]
    libc.mallinfo2.restype = type("mallinfo2", (ctypes.Structure,), {"_fields_": fields})
    return libc


def _find_instance(wanted: type, roots: list[object]) -> object:
    """Search breadth first. `gc.get_objects` would miss what the daemon has frozen."""
    import gc

    visited = set(map(id, roots))
    for candidate in roots:
        if type(candidate) is wanted:
            return candidate
        if not isinstance(candidate, (type, type(sys), type(_report))):
            for referent in gc.get_referents(candidate):
                if id(referent) not in visited:
                    visited.add(id(referent))
                    roots.append(referent)
    raise LookupError(f"no task refers to a {wanted.__name__}")


if __name__ == "sitecustomize":
    signal.signal(SIGNAL, _on_signal)
