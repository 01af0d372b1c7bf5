"""Check NetworkPolicies. pyswarm cannot enforce them, so one that restricts a workload of the input is an error.

Many charts have a policy that admits everyone to exactly the ports of their pods. It is accepted with a warning.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.network.services import KubernetesService
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.pod_interface import Pod
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, label_selector
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.common.values.ports import PORT_MAX
from pyswarm.proto.errors import Option, Remedy

POLICY_SPEC = Fields(
    "NetworkPolicySpec",
    {
        "podSelector": "a policy that selects no workload is ignored with a warning",
        "policyTypes": "refused if a direction has no rule, which denies all traffic",
        "ingress": "refused unless it allows every peer on each container port and each target port of a Service",
        "egress": "refused unless a rule allows every peer on every port",
    },
)
INGRESS_RULE = Fields("NetworkPolicyIngressRule", {"from": "the peers", "ports": "the ports"})
EGRESS_RULE = Fields("NetworkPolicyEgressRule", {"to": "the peers", "ports": "the ports"})


class _DeclaredPort(NamedTuple):
    """A container port, or the target port of a Service, which has no name."""

    number: int
    protocol: str
    name: str = ""


def check_network_policies(
    manifests: Manifests,
    index: PodIndex,
    workloads: Mapping[str, Workload],
    pods: Mapping[str, Pod],
    services: Sequence[KubernetesService],
) -> None:
    declared = _declared_ports(pods, services)
    for manifest in manifests.of_kind("NetworkPolicy"):
        _check_policy(manifest, index, workloads, declared)


def _declared_ports(pods: Mapping[str, Pod], services: Sequence[KubernetesService]) -> dict[str, list[_DeclaredPort]]:
    """Return each workload's ports, by its key under `services:`."""
    targets: dict[str, set[_DeclaredPort]] = defaultdict(set)
    for service in services:
        for port in service.ports:
            for key, target in port.targets.items():
                targets[key].add(_DeclaredPort(target, port.protocol))

    declared = {}
    for key, pod in pods.items():
        container_ports = [_DeclaredPort(port.port, port.protocol, port.name) for port in pod.ports]
        other_targets = targets[key] - {port._replace(name="") for port in container_ports}
        declared[key] = container_ports + sorted(other_targets)
    return declared


def _check_policy(
    manifest: Manifest, index: PodIndex, workloads: Mapping[str, Workload], declared: Mapping[str, list[_DeclaredPort]]
) -> None:
    spec = manifest.root.child("spec", POLICY_SPEC)
    types = spec.texts("policyTypes") or ("Ingress", "Egress" if spec.has("egress") else "")
    ingress, egress = spec.children("ingress", INGRESS_RULE), spec.children("egress", EGRESS_RULE)
    ingress_limit = _limit(ingress, "from") if "Ingress" in types else ""
    egress_limit = _limit(egress, "to") if "Egress" in types else ""
    if not ingress_limit and not egress_limit:
        return

    selector = label_selector(spec, "podSelector")
    if not index.matches_any(selector):
        manifest.root.warn("", "is ignored: it selects no workload in the input")
    elif egress_limit:
        _refuse(spec, "egress", f"limits the pods' {egress_limit}")
    elif ingress_limit == "peers":
        _refuse(spec, "ingress", "limits the pods' peers")
    else:
        admitted = [port for rule in ingress for port in rule.children("ports")]
        for key in index.select(selector):
            if restriction := _port_restriction(workloads[key].manifest.subject, declared[key], admitted):
                _refuse(spec, "ingress", restriction)
                return
        spec.warn("ingress", "is not enforced: the stack's services also reach ports that the pods do not declare")


def _port_restriction(subject: str, declared: list[_DeclaredPort], admitted: list[Reader]) -> str:
    """Describe what a policy's ports close of a workload; "" if they admit all that it declares."""
    if not declared:
        return f"limits the undeclared ports of {subject}"
    for port in declared:
        if not any(_admits(policy_port, port) for policy_port in admitted):
            return f"closes port {port.number}/{port.protocol} of {subject}"
    return ""


def _admits(policy_port: Reader, port: _DeclaredPort) -> bool:
    if policy_port.text("protocol", "TCP").lower() != port.protocol:
        return False
    first = policy_port.integer_or_text("port", maximum=PORT_MAX)
    if first is None:
        return True
    if isinstance(first, str):
        return first == port.name
    return first <= port.number <= policy_port.integer("endPort", first, maximum=PORT_MAX)


def _refuse(spec: Reader, key: str, restriction: str) -> None:
    spec.error(
        key,
        f"{restriction}, which is not supported: all services of a stack can reach each other",
        Remedy(
            "If that is acceptable, use ",
            Option("--skip", "NetworkPolicy"),
            "; otherwise split the application into stacks.",
        ),
    )


def _limit(rules: list[Reader], peers_key: str) -> str:
    """Return "peers", "ports" or "". Rules are additive, so one that allows everything overrides the others."""
    for_all_peers = [rule for rule in rules if _allows_all_peers(rule.children(peers_key))]
    if any(not rule.children("ports") for rule in for_all_peers):
        return ""
    return "ports" if rules and len(for_all_peers) == len(rules) else "peers"


def _allows_all_peers(peers: list[Reader]) -> bool:
    blocks = (peer.child("ipBlock") for peer in peers)
    return not peers or any(block.text("cidr") == "0.0.0.0/0" and not block.has("except") for block in blocks)
