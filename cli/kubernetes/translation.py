"""Translate the objects of all documents into one stack file: the workloads first, then what refers to them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from pyswarm.cli.compose.document import FilePosition, Node, Table, failure
from pyswarm.cli.compose.networks import DEFAULT
from pyswarm.cli.compose.parse import check_stack_name
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.kubernetes.network.ingress import read_ingresses
from pyswarm.cli.kubernetes.network.namespaces import warn_of_other_namespaces
from pyswarm.cli.kubernetes.network.policies import check_network_policies
from pyswarm.cli.kubernetes.network.published_ports import published_ports
from pyswarm.cli.kubernetes.network.routes import direct_ports, ingress_routes
from pyswarm.cli.kubernetes.network.services import KubernetesService, attachments, read_services, service_variables
from pyswarm.cli.kubernetes.nodes import Value, node, table
from pyswarm.cli.kubernetes.objects import Manifests, collect
from pyswarm.cli.kubernetes.pod.pod_spec import translate_pod
from pyswarm.cli.kubernetes.pod_interface import Pod, PodContext
from pyswarm.cli.kubernetes.report import Report
from pyswarm.cli.kubernetes.selectors import PodIndex
from pyswarm.cli.kubernetes.storage.claims import Claims
from pyswarm.cli.kubernetes.storage.payloads import Payloads
from pyswarm.cli.kubernetes.storage.sources import WorkloadSources
from pyswarm.cli.kubernetes.workloads.api_access import check_api_access
from pyswarm.cli.kubernetes.workloads.autoscalers import autoscale_keys, read_autoscalers
from pyswarm.cli.kubernetes.workloads.jobs import hook_dependencies, job_keys
from pyswarm.cli.kubernetes.workloads.rollout import move_parallelism, rollout_keys, rollout_labels
from pyswarm.cli.kubernetes.workloads.workload import Workload, read_workloads

_LAST_APPLIED_ANNOTATION = "kubectl.kubernetes.io/last-applied-configuration"


@dataclass(frozen=True)
class Options:
    """`namespace` is the default namespace, `networks` are extra networks to join, and `skips` are KIND[/NAME]."""

    stack: str
    namespace: str = ""
    networks: Sequence[str] = ()
    skips: Sequence[str] = ()


@dataclass(frozen=True)
class Translation:
    """`tree` is a stack file for `parse_tree`, with the positions of the manifests."""

    tree: Table
    warnings: tuple[str, ...]


def translate(documents: Sequence[Node], options: Options) -> Translation:
    """Raises InvalidStackFile with all errors in the manifests, and InvalidArgument for the options."""
    check_stack_name(options.stack)
    report = Report()
    start = documents[0].location if documents else FilePosition("-", 1, 1)
    manifests = collect(documents, namespace=options.namespace, skips=options.skips, report=report)
    tree = _Stack(manifests, options).tree(start)
    report.raise_errors()
    if "services" not in tree.entries:
        remedy = "Include a Deployment, StatefulSet, DaemonSet, Job, CronJob or Pod."
        raise failure(start, "the manifests have no workload to deploy", remedy)
    return Translation(tree, report.warnings())


class _Stack:
    """One translation. Its mappings are keyed by the workloads' keys under `services:`."""

    def __init__(self, manifests: Manifests, options: Options) -> None:
        self._manifests = manifests
        self._options = options
        self._workloads = read_workloads(manifests, options.stack)
        self._index = PodIndex({key: workload.selectable_labels for key, workload in self._workloads.items()})
        self._autoscalers = read_autoscalers(manifests, self._workloads)
        self._service_variables = service_variables(manifests)
        self._payloads = Payloads(manifests, options.stack)
        self._claims = Claims(manifests, self._workloads)
        self._sources = {
            key: WorkloadSources(workload, self._payloads, self._claims) for key, workload in self._workloads.items()
        }
        self._pods = {key: self._pod(workload) for key, workload in self._workloads.items()}

    def tree(self, location: FilePosition) -> Table:
        check_api_access(self._manifests, self._workloads.values())
        warn_of_other_namespaces(self._manifests)
        self._claims.warn_of_unused_volumes()
        self._warn_about_plain_passwords()
        secrets = (name for sources in self._sources.values() if sources.keeps_data for name in sources.secret_names)
        networks = self._networks(location)
        sections: dict[str, Value] = {
            "services": self._services(tuple(networks)),
            "networks": networks,
            "volumes": self._claims.section(),
            "configs": self._payloads.section("configs"),
            "secrets": self._payloads.section("secrets", secrets),
        }
        return table(sections, location)

    def _warn_about_plain_passwords(self) -> None:
        """Warn about passwords outside Secrets, because a deploy cannot detect that a chart has regenerated them."""
        for key, workload in self._workloads.items():
            if workload.manifest.is_from_chart and self._sources[key].keeps_data:
                for name in self._pods[key].plain_passwords:
                    workload.manifest.root.warn(
                        "",
                        f"has the variable {name} outside a Secret, so a deploy changes it without asking; if the "
                        "chart generates this password, set it in the chart's values",
                    )

    def _pod(self, workload: Workload) -> Pod:
        sources = self._sources[workload.service]
        context = PodContext(
            stack=self._options.stack,
            namespace=self._manifests.namespace,
            kind=workload.kind,
            name=workload.manifest.name,
            service=workload.service,
            labels=workload.labels,
            annotations=workload.annotations,
            hostname=workload.hostname,
            subdomain=workload.subdomain,
            is_job=workload.is_job,
            claim_templates=frozenset(sources.templates),
            sources=sources,
            pods=self._index,
            service_variables=self._service_variables,
        )
        return translate_pod(workload.pod_spec, context)

    def _networks(self, location: FilePosition) -> dict[str, Value]:
        networks: dict[str, Value] = {DEFAULT: table({}, location)}
        for name in sorted(set(self._options.networks) - {f"{self._options.stack}_{DEFAULT}"}):
            networks[f"{name}-external" if name == DEFAULT else name] = {"external": True, "name": name}
        return networks

    def _services(self, networks: Sequence[str]) -> dict[str, Value]:
        services = read_services(self._manifests, self._index, self._workloads, self._pods)
        check_network_policies(self._manifests, self._index, self._workloads, self._pods, services)
        attached = attachments(services, self._workloads, self._pods, self._manifests.namespace)
        ports = self._ports(services)
        dependencies = hook_dependencies(self._workloads)
        replicas = {key: self._replicas(item) for key, item in self._workloads.items() if item.is_replicated}
        moves = move_parallelism(self._manifests, self._index, replicas)
        pod_counts = {key: self._max_pods(workload) for key, workload in self._workloads.items()}
        affinities = self._claims.job_affinities(pod_counts)
        entries: dict[str, Value] = {}
        for key, workload in self._workloads.items():
            pod, location = self._pods[key], workload.manifest.root.location
            keys: dict[str, Value] = {
                **pod.service,
                "labels": {**_container_labels(workload), **pod.labels},
                "network_mode": "host" if pod.host_network else None,
                "networks": None
                if pod.host_network
                else dict.fromkeys(networks, table(attached[key].keys(), location)),
                "ports": ports[key],
                "depends_on": dependencies.get(key),
                "deploy": {
                    **self._deploy(workload),
                    "placement": _with_affinities(pod.deploy.get("placement"), affinities.get(key, []), location),
                    "move_config": {"parallelism": moves.get(key)},
                },
            }
            entries[key] = table(keys, location)
        return entries

    def _ports(self, services: list[KubernetesService]) -> dict[str, list[Table]]:
        """Return the published ports and the routes of each workload."""
        ingresses = list(read_ingresses(self._manifests, services))
        direct = direct_ports(ingresses)
        routes, needs_proxy = ({}, False) if direct else ingress_routes(ingresses, self._workloads, self._payloads)
        ports = published_ports(self._pods, services, direct, has_routes=needs_proxy)
        return {key: [*ports.get(key, ()), *routes.get(key, ())] for key in self._workloads}

    def _deploy(self, workload: Workload) -> dict[str, Value]:
        key = workload.service
        pod = self._pods[key]
        if workload.pod_spec.has("activeDeadlineSeconds") and not (workload.is_job and workload.kind == "Pod"):
            workload.pod_spec.ignore("activeDeadlineSeconds", "only a job's run has a time limit; set it on a Job")
        if workload.is_job:
            keys = job_keys(workload)
        else:
            uses_host_ports = any(port.host_port or pod.host_network for port in pod.ports)
            can_overlap = not self._sources[key].writes_to_claim and not uses_host_ports
            keys = rollout_keys(workload, replicas=self._replicas(workload), can_overlap=can_overlap)
        if key in self._autoscalers:
            resources = node(pod.deploy.get("resources") or {}, workload.pod_spec.location)
            assert isinstance(resources, Table)
            keys["autoscale"] = autoscale_keys(self._autoscalers[key], resources)
        return {**keys, **pod.deploy, "labels": {**rollout_labels(workload), **workload.manifest.labels}}

    def _replicas(self, workload: Workload) -> int:
        autoscaler = self._autoscalers.get(workload.service)
        return workload.replicas if autoscaler is None else autoscaler.initial_replicas(workload)

    def _max_pods(self, workload: Workload) -> int:
        """Return how many pods the workload may have; for a DaemonSet, more than one."""
        if workload.kind == "DaemonSet":
            return 2
        autoscaler = self._autoscalers.get(workload.service)
        return workload.replicas if autoscaler is None else autoscaler.max_replicas


def _with_affinities(placement: Value, affinities: Sequence[str], location: FilePosition) -> Value:
    if not affinities:
        return placement
    mapping = node(placement or {}, location)
    assert isinstance(mapping, Table)
    existing = Section(mapping, "placement").texts("affinities")
    return {**mapping.entries, "affinities": list(dict.fromkeys((*existing, *affinities)))}


def _container_labels(workload: Workload) -> Mapping[str, str]:
    """Annotations are labels too, so that a chart's checksum annotation causes a rolling update."""
    annotations = {key: value for key, value in workload.annotations.items() if key != _LAST_APPLIED_ANNOTATION}
    return {**annotations, **workload.labels}
