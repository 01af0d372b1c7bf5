"""Translate Services into the DNS names and port maps of the workloads that they select."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.pod_interface import Pod
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, equality_selector
from pyswarm.cli.kubernetes.workloads.workload import POD_INDEX_LABEL, POD_NAME_LABEL, Workload
from pyswarm.common.specs.replica_alias import replica_alias
from pyswarm.common.values.ports import PORT_MAX
from pyswarm.proto.errors import Option, Remedy

_EVERY_NODE = "published ports are open on every address of every node"
_ANY_TASK = "connections go to the ready tasks on all nodes"
_NO_FILTER = (
    "Remove it. To admit only private addresses, list the target port in the workload's label "
    "com.pyswarm.ports.private. Restrict other ranges with a firewall."
)
_NOT_INTERNAL = (
    "If only other workloads connect to it, give the Service the type ClusterIP. Otherwise remove the annotation, and "
    "list the target port in the workload's label com.pyswarm.ports.private, which admits only private addresses."
)

SERVICE_SPEC = Fields(
    "ServiceSpec",
    supported={
        "selector": "the workloads that get the names NAME, NAME.NAMESPACE, ….svc and ….svc.cluster.local; required. "
        "A job gets them only if no other workload does, or if the Service is headless. "
        "If it selects one pod of a StatefulSet, the names are task aliases of that replica",
        "type": "`LoadBalancer` and `NodePort` publish ports; `ExternalName` is refused",
        "ports": "`port_map`, and published ports",
        "clusterIP": "`None` gives `ready_aliases`; an address is ignored with a warning",
        "publishNotReadyAddresses": "`task_aliases` for a headless Service; otherwise ignored with a warning",
        "loadBalancerSourceRanges": "refused unless it allows all clients; then a database's port is public too",
    },
    without_effect=(
        "clusterIPs", "healthCheckNodePort", "allocateLoadBalancerNodePorts", "sessionAffinityConfig", "externalName"
    ),
    warned={
        "externalIPs": "only a LoadBalancer or NodePort Service publishes ports",
        "loadBalancerIP": _EVERY_NODE,
        "loadBalancerClass": _EVERY_NODE,
        "sessionAffinity": "each connection goes to a random task",
        "externalTrafficPolicy": _ANY_TASK,
        "internalTrafficPolicy": _ANY_TASK,
        "trafficDistribution": _ANY_TASK,
        "topologyKeys": _ANY_TASK,
        "ipFamilies": "the stack's network has IPv4 only",
        "ipFamilyPolicy": "the stack's network has IPv4 only",
    },
    defaults={
        "sessionAffinity": ("None",),
        "externalTrafficPolicy": ("Cluster",),
        "internalTrafficPolicy": ("Cluster",),
        "ipFamilies": ("IPv4",),
        "ipFamilyPolicy": ("SingleStack", "PreferDualStack"),
    },
)  # fmt: skip
SERVICE_PORT = Fields(
    "ServicePort",
    supported={
        "name": "what an Ingress refers to",
        "protocol": "TCP or UDP",
        "port": "mapped to `targetPort`; a LoadBalancer publishes it",
        "targetPort": "a number, or the name of a container port",
        "nodePort": "published; a NodePort Service without it gets a free port",
        "appProtocol": "the `backend` of routes to this port: `https`, `grpc` or `kubernetes.io/h2c`",
    },
)

_DNS_LABEL = re.compile(r"[a-z0-9-]{1,63}")
_UNREADY_ANNOTATION = "service.alpha.kubernetes.io/tolerate-unready-endpoints"
_RANGES_ANNOTATION = "service.beta.kubernetes.io/load-balancer-source-ranges"
_ALL_ADDRESSES = frozenset({"0.0.0.0/0", "::/0"})


@dataclass(frozen=True)
class ServicePort:
    """A port of a Service. `targets` maps each selected workload to its container port. `node_port` is 0 if unset."""

    name: str
    protocol: str
    port: int
    node_port: int
    targets: Mapping[str, int]
    source: Reader


@dataclass(frozen=True)
class KubernetesService:
    """A Service. `selected` has the keys of its workloads under `services:`.

    `alias_key` is the network option that receives its DNS names, such as `aliases`. If `ordinal` is set, the Service
    selects only that replica. Its names are then task aliases, and `alias_key` only decides whether ports are mapped.
    """

    name: str
    type: str
    alias_key: str
    selected: tuple[str, ...]
    ports: tuple[ServicePort, ...]
    ordinal: int | None = None
    is_for_everyone: bool = False
    """Whether it is a load balancer whose source ranges say so."""


def service_variables(manifests: Manifests) -> dict[str, str]:
    """Return the variables that Kubernetes sets for Services with a virtual IP, with names in place of addresses."""
    variables = {}
    for manifest in manifests.of_kind("Service"):
        spec, prefix = manifest.root.child("spec"), f"{manifest.name}_SERVICE"
        ports = spec.children("ports")
        if ports and spec.text("clusterIP") != "None":
            variables[f"{prefix}_HOST"], variables[f"{prefix}_PORT"] = manifest.name, ports[0].text("port")
            variables.update({f"{prefix}_PORT_{p.text('name')}": p.text("port") for p in ports if p.has("name")})
    return {name.upper().replace("-", "_"): value for name, value in variables.items()}


def read_services(
    manifests: Manifests, index: PodIndex, workloads: Mapping[str, Workload], pods: Mapping[str, Pod]
) -> list[KubernetesService]:
    stateful_sets = {item.manifest.name: key for key, item in workloads.items() if item.kind == "StatefulSet"}
    return [_service(manifest, index, workloads, pods, stateful_sets) for manifest in manifests.of_kind("Service")]


def _service(
    manifest: Manifest,
    index: PodIndex,
    workloads: Mapping[str, Workload],
    pods: Mapping[str, Pod],
    stateful_sets: Mapping[str, str],
) -> KubernetesService:
    spec = manifest.root.child("spec", SERVICE_SPEC)
    service_type = spec.choice("type", ("ClusterIP", "NodePort", "LoadBalancer", "ExternalName"), "ClusterIP")
    if not _DNS_LABEL.fullmatch(manifest.name.lower()):
        manifest.root.child("metadata").error("name", "is not a DNS label", "Use up to 63 characters, without dots.")
    is_for_everyone = service_type == "LoadBalancer" and _admits_everyone(manifest, spec)
    matching, ordinal = _matching(spec.text_map("selector"), index, workloads, stateful_sets)
    selected = _selected(manifest, spec, matching, pods)
    if len(selected) > 1 and spec.text("clusterIP") != "None":
        selected = _backends(spec, selected, workloads, pods)
    ports = tuple(_port(port, selected, pods) for port in spec.children("ports", SERVICE_PORT))
    alias_key = _alias_key(manifest, spec) if ordinal is None else _replica_alias_key(manifest, spec, service_type)
    return KubernetesService(manifest.name, service_type, alias_key, selected, ports, ordinal, is_for_everyone)


def _admits_everyone(manifest: Manifest, spec: Reader) -> bool:
    """Whether a load balancer has source ranges that allow all clients. Any restriction is an error."""
    annotations, has_ranges = manifest.annotation_reader(), False
    for parent, key, ranges in (
        (spec, "loadBalancerSourceRanges", spec.texts("loadBalancerSourceRanges")),
        (annotations, _RANGES_ANNOTATION, annotations.text(_RANGES_ANNOTATION).replace(",", " ").split()),
    ):
        if ranges and _ALL_ADDRESSES.isdisjoint(ranges):
            parent.error(key, "is not supported", _NO_FILTER)
        has_ranges |= bool(ranges)
    for key, value in manifest.annotations.items():
        if value.lower() == "internal" or (key.endswith("-internal") and value.lower() != "false"):
            annotations.error(key, f"is not supported: {_EVERY_NODE}", _NOT_INTERNAL)
    return has_ranges


def _matching(
    labels: Mapping[str, str], index: PodIndex, workloads: Mapping[str, Workload], stateful_sets: Mapping[str, str]
) -> tuple[list[str], int | None]:
    """Return the workloads that a selector matches, and the ordinal if it matches only one replica of each."""
    selected = index.select(equality_selector(labels)) if labels else []
    if selected or labels.keys().isdisjoint((POD_NAME_LABEL, POD_INDEX_LABEL)):
        return selected, None
    if POD_NAME_LABEL in labels:
        owner = stateful_sets.get(labels[POD_NAME_LABEL].rpartition("-")[0])
        candidates = [owner] if owner else []
    else:
        candidates = index.select(equality_selector({key: labels[key] for key in labels if key != POD_INDEX_LABEL}))
    ordinals = {key: n for key in candidates if (n := workloads[key].ordinal_selected_by(labels)) is not None}
    return list(ordinals), next(iter(ordinals.values()), None)


def _selected(manifest: Manifest, spec: Reader, selected: list[str], pods: Mapping[str, Pod]) -> tuple[str, ...]:
    labels, skip = spec.text_map("selector"), Option("--skip", manifest.subject)
    if spec.text("type") == "ExternalName":
        spec.error(
            "type", "ExternalName is not supported", Remedy("Give its clients the external name, and use ", skip, ".")
        )
        return ()
    if not labels:
        remedy = Remedy("Add a selector, or give its clients the real address and use ", skip, ".")
        spec.error("selector", "is missing: a Service without one is not supported", remedy)
        return ()
    if not selected:
        spec.warn("selector", "matches no workload in the input, so the Service's name does not resolve")
    reachable = tuple(service for service in selected if not pods[service].host_network)
    if len(reachable) < len(selected):
        spec.warn("selector", "matches pods on the host network, which are reached only by their nodes' addresses")
    return reachable


def _backends(
    spec: Reader, selected: tuple[str, ...], workloads: Mapping[str, Workload], pods: Mapping[str, Pod]
) -> tuple[str, ...]:
    """Return the selected workloads that get connections, in descending order of replicas.

    Helm charts often give workers and jobs the same labels as their server. Each returned workload gets an equal share
    of the Service's clients, and only the first one gets the published ports.
    """
    # As in Kubernetes, a pod that has none of the named target ports is not an endpoint.
    ports = spec.children("ports")
    backends = [key for key in selected if any(_target(port, pods[key]) is not None for port in ports)] or [*selected]
    if servers := [key for key in backends if not workloads[key].is_job]:
        for job in (workloads[key].manifest.subject for key in backends if workloads[key].is_job):
            spec.warn("selector", f"also matches {job}, which gets no connections because it is a job")
        backends = servers
    if len(backends) > 1:
        spec.warn("selector", "matches several workloads: traffic is shared per workload, not per pod")
    return tuple(sorted(backends, key=lambda key: -workloads[key].replicas))


def _alias_key(manifest: Manifest, spec: Reader) -> str:
    includes_unready = spec.flag("publishNotReadyAddresses") or manifest.annotations.get(_UNREADY_ANNOTATION) == "true"
    if spec.text("clusterIP") == "None":
        return "task_aliases" if includes_unready else "ready_aliases"
    if spec.has("clusterIP"):
        spec.ignore("clusterIP", "the managers allocate virtual IPs")
    if includes_unready:
        spec.ignore("publishNotReadyAddresses", "a virtual IP leads to ready tasks only")
    return "aliases"


def _replica_alias_key(manifest: Manifest, spec: Reader, service_type: str) -> str:
    if service_type != "ClusterIP":
        spec.error(
            "type",
            f"{service_type} is not supported for one replica: a published port would lead to all replicas",
            Remedy("Give the Service the type ClusterIP, or use ", Option("--skip", manifest.subject), "."),
        )
    if spec.text("clusterIP") == "None":
        return "task_aliases"
    spec.warn(
        "selector",
        "selects one replica, so the Service has no virtual IP: its name resolves to the task, ready or not, and to "
        "a new address when that is replaced",
    )
    return "aliases"


def _port(port: Reader, selected: tuple[str, ...], pods: Mapping[str, Pod]) -> ServicePort:
    if port.text("protocol") == "SCTP":
        port.error("protocol", "SCTP is not supported", "Use TCP or UDP.")
    protocol = port.choice("protocol", ("TCP", "UDP", "SCTP"), "TCP").lower()
    port.require("port")
    number = port.integer("port", minimum=1, maximum=PORT_MAX)
    port.integer_or_text("targetPort", maximum=PORT_MAX)  # checked even if nothing is selected
    targets = {key: target for key in selected if (target := _target(port, pods[key])) is not None}
    if len(targets) < len(selected):
        port.warn("targetPort", "names no port of a selected pod, so the port is not forwarded to that pod")
    return ServicePort(port.text("name"), protocol, number, port.integer("nodePort", maximum=PORT_MAX), targets, port)


def _target(port: Reader, pod: Pod) -> int | None:
    """Return the pod's port that a ServicePort leads to, or None if the pod has none of that name."""
    target = port.integer_or_text("targetPort", maximum=PORT_MAX) or port.integer("port", minimum=1, maximum=PORT_MAX)
    if isinstance(target, int):
        return target
    protocol = port.text("protocol", "TCP").lower()
    return next((p.port for p in pod.ports if (p.name, p.protocol) == (target, protocol)), None)


@dataclass
class Attachment:
    """The names and port map of one service, which are the same on each of its networks."""

    names: dict[str, list[str]] = field(default_factory=dict)
    ports: dict[tuple[int, str], tuple[int, Reader]] = field(default_factory=dict)

    def keys(self) -> dict[str, Value]:
        port_map = {
            f"{port}/{protocol}": target
            for (port, protocol), (target, _) in sorted(self.ports.items())
            if port != target
        }
        return {**self.names, "port_map": port_map}


def attachments(
    services: list[KubernetesService], workloads: Mapping[str, Workload], pods: Mapping[str, Pod], namespace: str
) -> dict[str, Attachment]:
    """Return the attachment of each workload, by its key under `services:`."""
    result = {key: Attachment() for key in workloads}
    for service in services:
        alias_key, names = service.alias_key, _dns_names(service.name, namespace)
        if service.ordinal is not None:
            alias_key, names = "task_aliases", tuple(replica_alias(name, ordinal=service.ordinal) for name in names)
        for key in service.selected:
            result[key].names.setdefault(alias_key, []).extend(names)
        # The clients of a headless Service connect to the pods themselves, so its ports are not mapped.
        for port in service.ports if service.alias_key == "aliases" else ():
            for key, target in port.targets.items():
                _map_port(result[key], port, target, workloads[key], pods[key])
    for key, workload in workloads.items():
        if pod_name := _pod_dns_name(workload):
            result[key].names.setdefault("task_aliases", []).extend(_dns_names(pod_name, namespace))
    return result


def _map_port(attachment: Attachment, port: ServicePort, target: int, workload: Workload, pod: Pod) -> None:
    """A task has one port map, which applies to all connections to it."""
    subject = workload.manifest.subject
    other_target, other = attachment.ports.setdefault((port.port, port.protocol), (target, port.source))
    if other_target != target:
        port.source.error(
            "port",
            f"{port.port} leads to port {target} of {subject}, but in {other.subject} to port {other_target}",
            "Give the two different port numbers: all Services of a workload share its virtual IP.",
        )
    elif target != port.port and any((p.port, p.protocol) == (port.port, port.protocol) for p in pod.ports):
        port.source.error(
            "port",
            f"{port.port} leads to port {target}, which would hide the containerPort {port.port} of {subject}",
            "Give the Service another port, or remove that containerPort if nothing listens on it.",
        )


def _pod_dns_name(workload: Workload) -> str:
    if workload.kind == "StatefulSet":
        return f"{workload.hostname}.{workload.subdomain}" if workload.subdomain else ""
    hostname, subdomain = workload.pod_spec.text("hostname"), workload.pod_spec.text("subdomain")
    return f"{hostname}.{subdomain}" if hostname and subdomain else ""


def _dns_names(name: str, namespace: str) -> tuple[str, ...]:
    return name, f"{name}.{namespace}", f"{name}.{namespace}.svc", f"{name}.{namespace}.svc.cluster.local"
