"""Manager memory tuning: huge pages for Python objects, and incremental freeing off the event loop.

Memory access is the main cost of a large store. A task and its index entries are about thirty objects scattered over
hundreds of megabytes. With 4 KiB pages most accesses miss the TLB, which costs two page walks in a virtual machine.
With 2 MiB pages, placing tasks on a thousand nodes takes a tenth less CPU. The first 8 MiB stay in small pages.

Most kernels provide huge pages only on request (`transparent_hugepage/enabled` is `madvise`), so Python's arenas must
come from a range marked with madvise. Without the C extension (no compiler at build time), small pages are used.

Python frees a whole object graph at once while holding the GIL: 25 ms for a snapshot of 150,000 tasks that have since
changed. Large structures are therefore freed in a thread, one part at a time.
"""

from typing import Any

try:
    from pyswarm.manager import _huge_pages
except ImportError:
    IS_NATIVE = False
else:
    IS_NATIVE = True


def use_huge_pages() -> bool:
    """Allocate all future objects in huge pages. Return whether the kernel supports them."""
    return IS_NATIVE and _huge_pages.use_huge_pages()


def free(parts: list[Any]) -> None:
    """Empty `parts` one item at a time, so that other threads can run in between. Call it from a worker thread."""
    while parts:
        parts.pop()
