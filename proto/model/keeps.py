"""What a service's replicas keep from one task to the next. common/rules/storage/persistence.py decides it."""

from pyswarm.proto.model.strict import Struct


class ReplicaVolume(Struct, frozen=True, omit_defaults=True, gc=False):
    """The named volume that stands for an anonymous volume or an image's `VOLUME`, one for each replica.

    `container` is a name in the task. `source` may have a placeholder for the slot.
    """

    container: str = ""
    target: str = ""
    source: str = ""


class Keeps(Struct, frozen=True, omit_defaults=True, gc=False):
    """The default is a disposable replica, as in Swarm. Named volumes are always kept."""

    volumes: bool = False
    """Its anonymous volumes and its image's `VOLUME`s get names, and so outlive its tasks."""
    named_volumes: tuple[ReplicaVolume, ...] = ()
    """Those that have their names by now. The managers add these mounts to every spec that a client sends."""
    folders: bool = False
    """It mounts host folders, and moves only to a node that has their content."""
    files: bool = False
    """Its containers' files outlive a crash or a restart."""
    sets_files_aside: bool = False
    """If its next task starts without those files, and nobody asked for that, their node keeps them for a time."""
    identity: bool = False
    """It keeps its host name and addresses."""
    is_sole_writer: bool = False
    """Its next task starts only once the previous one is known to have stopped, even if that one's node is lost."""
