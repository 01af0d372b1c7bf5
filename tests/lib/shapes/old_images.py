"""Shapes of the images on a node where they are never pruned."""

from lib.shapes.parts import NOW, Work, shape

from pyswarm.agent_runtime.disk.policy import DiskSnapshot, DiskUsage, Item, Kind, Pressure, plan_removals


@shape(plan_removals, "many images on one base, every third of them needed")
def _(size: int) -> Work:
    images = [
        Item(Kind.PULLED_IMAGE, f"i{n}", ("base", f"l{n}"), n % 97, "" if n % 3 else "a task") for n in range(size)
    ]
    sizes = {chain: 1 for image in images for chain in image.parts}
    snapshot = DiskSnapshot(items=images, part_bytes=sizes, disk=DiskUsage(10 * size, 0), mark_percent=85, now=NOW)
    return lambda: plan_removals(snapshot, Pressure.NEAR_RESERVE)
