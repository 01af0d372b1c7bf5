"""Shapes of the images on a node where they are never pruned."""

from lib.shapes.parts import NOW, Work, shape

from pyswarm.agent_runtime.disk.policy import Candidate, eviction_order, select_evictions


@shape(eviction_order, "many images on one base, every third of them needed")
def _(size: int) -> Work:
    images = [
        Candidate(f"i{n}", ("base", f"l{n}"), ("web",), (f"web@{n}",), n % 97, "" if n % 3 else "a task")
        for n in range(size)
    ]
    sizes = {chain: 1 for image in images for chain in image.chains}
    return lambda: select_evictions(eviction_order(images, sizes, now=NOW), size)
