"""Shapes of images that go from node to node."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes, shape, snapshot_of
from lib.specs.builders import a_revision, a_service, a_task

from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.image_needs import image_needs
from pyswarm.manager.core.dispatcher.image_sources import SourceTree
from pyswarm.manager.core.operations import cluster_images
from pyswarm.manager.core.tasks.node_support import cluster_image_ids
from pyswarm.proto.model.objects import ClusterImage


def _image(n: int, *holders: str, former_since: float = 0.0) -> ClusterImage:
    digest = f"sha256:{n:064x}"
    return ClusterImage(f"app:1@{digest}", name="app:1", digest=digest, keepers=holders, former_since=former_since)


@shape(SourceTree.assign_sources, "many nodes fetch one image, have it, and leave")
def _(size: int) -> Work:
    def work() -> None:
        tree = SourceTree()
        for n in range(size):
            tree.assign_sources(f"n{n}", serves=True)
        for n in range(size):
            tree.add_holder(f"n{n}", serves=True)
            tree.assign_sources(f"later{n}", serves=True)
        for n in range(size):
            tree.leave(f"n{n}")

    return work


@shape(image_needs, "a node with many tasks and kept images, each another")
def _(size: int) -> Work:
    # Other names at each size: what the size before has left in a cache would make this one look cheaper.
    services = [a_service(f"s{n}", image=f"app{n}:{size}") for n in range(size)]
    tasks = [a_task(f"t{n}", service=service, node="n") for n, service in enumerate(services)]
    seen = snapshot_of(services, map(a_revision, services), tasks, (_image(n, "n") for n in range(size)))
    return partial(image_needs, seen, "n", assignments_of(seen, "n").tasks.values())


@shape(cluster_images.reconcile_images, "many former images in use that have lost their holders, on as many nodes")
def _(size: int) -> Work:
    images, places = [_image(n, "gone", former_since=1.0) for n in range(size)], nodes(size)
    seen = snapshot_of(images, places, (a_service(f"s{n}", image=image.id) for n, image in enumerate(images)))
    return partial(cluster_images.reconcile_images, seen, [node.id for node in places], now=NOW)


@shape(cluster_image_ids, "many images")
def _(size: int) -> Work:
    return partial(cluster_image_ids, snapshot_of(map(_image, range(size))))


@shape(cluster_images.push_image, "a name that has meant many images, on as many nodes")
def _(size: int) -> Work:
    places = nodes(size)
    seen, serving = snapshot_of(map(_image, range(size)), places), [node.id for node in places]
    digest = _image(size).digest
    return partial(
        cluster_images.push_image, seen, "app:1", digest, size_bytes=1, node_id=serving[0], now=NOW, serving=serving
    )


@shape(cluster_images.confirm_image, "a holder of many images")
def _(size: int) -> Work:
    seen = snapshot_of(_image(n, "n") for n in range(size))
    return partial(cluster_images.confirm_image, seen, _image(0).digest, "n", has_it=True)


@shape(cluster_images.remove_images, "a name that has meant many images, beside as many services")
def _(size: int) -> Work:
    seen = snapshot_of(map(_image, range(size)), (a_service(f"s{n}") for n in range(size)))
    return partial(cluster_images.remove_images, seen, "app:1")


@shape(cluster_images.check_all_nodes_support, "many nodes")
def _(size: int) -> Work:
    return partial(cluster_images.check_all_nodes_support, snapshot_of(nodes(size)), "amd64")
