"""The union of all stored records.

It is apart from objects.py because it imports the records of every feature, which would slow the CLI's startup.
"""

from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.data_locations import DataLocation
from pyswarm.proto.model.notifications import Destination, Incident, Silence
from pyswarm.proto.model.objects import (
    Attachment,
    Cluster,
    ClusterImage,
    Config,
    FolderHome,
    Network,
    Node,
    Revision,
    Scale,
    Secret,
    Service,
    Task,
    VolumeHome,
)
from pyswarm.proto.model.reboots import Reboots
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.users import RemovedUser, User
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, VolumeOperation, VolumeOwner

Object = (
    Service
    | Revision
    | Task
    | Node
    | Cluster
    | Secret
    | Config
    | Stack
    | Release
    | StackCopy
    | VolumeHome
    | FolderHome
    | DataLocation
    | Network
    | Attachment
    | ClusterImage
    | User
    | Scale
    | BackupTarget
    | ManagedVolume
    | VolumeOperation
    | Proxy
    | HostCertificate
    | VolumeOwner
    | RemovedUser
    | Reboots
    | Destination
    | Incident
    | Silence
)
"""Anything the store keeps."""
