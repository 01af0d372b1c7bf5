"""Check NetworkPolicies. pyswarm cannot enforce them, so one that restricts a workload of the input is an error."""

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.objects import Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, label_selector

POLICY_SPEC = Fields(
    "NetworkPolicySpec",
    {
        "podSelector": "a policy that selects no workload is ignored with a warning",
        "policyTypes": "refused if a direction has no rule, which denies all traffic",
        "ingress": "refused unless a rule allows every peer on every port",
        "egress": "the same",
    },
)
INGRESS_RULE = Fields("NetworkPolicyIngressRule", {"from": "the peers", "ports": "the ports"})
EGRESS_RULE = Fields("NetworkPolicyEgressRule", {"to": "the peers", "ports": "the ports"})


def check_network_policies(manifests: Manifests, index: PodIndex) -> None:
    for manifest in manifests.of_kind("NetworkPolicy"):
        spec = manifest.root.child("spec", POLICY_SPEC)
        types = spec.texts("policyTypes") or ("Ingress", "Egress" if spec.has("egress") else "")
        limits = [
            (key, limit)
            for key, peers_key, fields in (("ingress", "from", INGRESS_RULE), ("egress", "to", EGRESS_RULE))
            if (limit := _limit(spec.children(key, fields), peers_key)) and key.capitalize() in types
        ]
        if not limits:
            continue
        if not index.matches_any(label_selector(spec, "podSelector")):
            manifest.root.warn("", "is ignored: it selects no workload in the input")
            continue

        key, limit = limits[0]
        spec.error(
            key,
            f"limits the pods' {limit}, which is not supported: all services of a stack can reach each other",
            "If that is acceptable, use --skip NetworkPolicy; otherwise split the application into stacks.",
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
