"""Check NetworkPolicies. pyswarm cannot enforce them, so a policy that restricts peers is an error."""

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.objects import Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, label_selector

POLICY_SPEC = Fields(
    "NetworkPolicySpec",
    {
        "podSelector": "a policy that selects no workload is ignored with a warning",
        "policyTypes": "refused if a direction has no rule, which denies all traffic",
        "ingress": "refused if a rule limits peers and no other allows everything",
        "egress": "the same",
    },
)
INGRESS_RULE = Fields("NetworkPolicyIngressRule", {"from": "the peers", "ports": "ignored with a warning"})
EGRESS_RULE = Fields("NetworkPolicyEgressRule", {"to": "the peers", "ports": "ignored with a warning"})


def check_network_policies(manifests: Manifests, index: PodIndex) -> None:
    for manifest in manifests.of_kind("NetworkPolicy"):
        spec = manifest.root.child("spec", POLICY_SPEC)
        types = spec.texts("policyTypes") or ("Ingress", "Egress" if spec.has("egress") else "")
        limited = [
            key
            for key, peers_key, fields in (("ingress", "from", INGRESS_RULE), ("egress", "to", EGRESS_RULE))
            if _limits_peers(spec.children(key, fields), peers_key) and key.capitalize() in types
        ]
        if not limited:
            manifest.root.warn("", "is ignored: all ports are open to the services on the same network")
        elif not index.matches_any(label_selector(spec, "podSelector")):
            manifest.root.warn("", "is ignored: it selects no workload in the input")
        else:
            spec.error(
                limited[0],
                "limits the pods' peers, which is not supported: all services of a stack can reach each other",
                "If that is acceptable, use --skip NetworkPolicy; otherwise split the application into stacks.",
            )


def _limits_peers(rules: list[Reader], peers_key: str) -> bool:
    """Rules are additive, so a rule that allows every peer on every port overrides the others."""
    unlimited = [rule for rule in rules if _allows_all_peers(rule.children(peers_key))]
    return not rules or (len(unlimited) < len(rules) and all(rule.has("ports") for rule in unlimited))


def _allows_all_peers(peers: list[Reader]) -> bool:
    blocks = (peer.child("ipBlock") for peer in peers)
    return not peers or any(block.text("cidr") == "0.0.0.0/0" and not block.has("except") for block in blocks)
