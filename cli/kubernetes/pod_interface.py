"""The inputs and the result of translating a pod template (`pod/`)."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, Protocol

from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex

STORAGE_PLUGINS = (
    "awsElasticBlockStore", "azureDisk", "azureFile", "cephfs", "cinder", "csi", "fc", "flexVolume", "flocker",
    "gcePersistentDisk", "glusterfs", "iscsi", "photonPersistentDisk", "portworxVolume", "quobyte", "rbd", "scaleIO",
    "storageos", "vsphereVolume",
)  # fmt: skip
"""Storage plugins that are not supported, either in a pod's volume or in a PersistentVolume."""


@dataclass(frozen=True)
class KeyValues:
    """A ConfigMap or Secret, with its keys in sorted order. `binary_keys` are a ConfigMap's `binaryData`."""

    kind: Literal["ConfigMap", "Secret"]
    name: str
    data: Mapping[str, bytes]
    binary_keys: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Payload:
    """A reference to a config or secret: `source` is its key in the stack file's top-level `section`."""

    section: Literal["configs", "secrets"]
    source: str


@dataclass(frozen=True)
class ClaimedVolume:
    """The `type` and `source` of a mount. `creates_source` is `bind.create_host_path`.

    `node_selector` is the unchecked NodeSelector of a PersistentVolume: the pod must run on a node that it matches.
    """

    type: Literal["volume", "bind"]
    source: str
    read_only: bool = False
    creates_source: bool = False
    node_selector: Reader | None = None


class Sources(Protocol):
    """The objects that one pod refers to. Those that it uses are added to the stack file's top-level sections.

    `reference` and `field` say where the name is written; a missing object is reported there, unless it is optional.
    """

    def config_map(self, reference: Reader, field: str, *, optional: bool) -> KeyValues | None: ...

    def secret(self, reference: Reader, field: str, *, optional: bool) -> KeyValues | None: ...

    def payload(self, owner: KeyValues, key: str) -> Payload:
        """Declare the config or secret for one key. An empty value of a Secret becomes a config."""

    def inline_config(self, name: str, content: str, reference: Reader, *, is_template: bool) -> Payload:
        """Declare a config for a file of the downward API; `name` must be unique in the pod."""

    def claim(self, reference: Reader, field: str, *, read_only: bool) -> ClaimedVolume | None:
        """Return the volume of a PersistentVolumeClaim. Call this only if a container mounts it."""

    def claim_template(self, name: str) -> ClaimedVolume:
        """Return the volume for one of `PodContext.claim_templates`. Call this only if a container mounts it."""

    def nfs(self, source: Reader) -> ClaimedVolume:
        """Check an NFSVolumeSource and declare its volume."""


@dataclass(frozen=True)
class PodContext:
    """The context of a pod template. `kind`, `name` and `service` (the key under `services:`) identify its workload.

    `labels` are the pod labels, and `hostname` is the pod's name, with placeholders. `subdomain` is a StatefulSet's
    Service, or "". `claim_templates` names a StatefulSet's claim templates, which replace pod volumes of the same name.
    `service_variables` are the variables that Kubernetes sets for each Service, such as NAME_SERVICE_HOST.
    """

    stack: str
    namespace: str
    kind: str
    name: str
    service: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    hostname: str
    subdomain: str
    is_job: bool
    claim_templates: frozenset[str]
    sources: Sources
    pods: PodIndex
    service_variables: Mapping[str, str]


@dataclass(frozen=True)
class ContainerPort:
    """A declared port of any container. `protocol` is tcp or udp, and `host_port` is 0 if there is none."""

    name: str
    port: int
    protocol: str
    host_port: int
    source: Reader
    host_ip: str = ""


@dataclass(frozen=True)
class Pod:
    """`service` has the keys of the stack file's service, and `deploy` has `resources` and `placement`.

    The caller adds the template's labels, `networks` or `network_mode`, `ports`, `depends_on` and the rest of `deploy`.
    It also handles the PodSpec's `restartPolicy`, `activeDeadlineSeconds`, `serviceAccountName` and `serviceAccount`,
    and adds the DNS name for `hostname` and `subdomain`.
    """

    service: Mapping[str, Value]
    deploy: Mapping[str, Value]
    ports: tuple[ContainerPort, ...] = ()
    host_network: bool = False
    labels: Mapping[str, Value] = field(default_factory=dict)
    plain_passwords: tuple[str, ...] = ()
    """The variables that look like passwords and do not come from a Secret."""
