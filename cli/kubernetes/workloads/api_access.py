"""Refuse workloads that need the Kubernetes API, as indicated by a role binding for their ServiceAccount."""

from collections import defaultdict
from collections.abc import Collection, Iterator

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.workloads.workload import Workload
from pyswarm.proto.errors import Option, Remedy

SUBJECT = Fields(
    "Subject", dict.fromkeys(("kind", "name", "namespace"), "compared with the pods' ServiceAccounts"), ("apiGroup",)
)

_TOKEN_FIELD = "automountServiceAccountToken"
_ANY_ACCOUNT = "*"
_USER_FACING_ROLES = frozenset({"cluster-admin", "admin", "edit", "view"})
_OPENSHIFT_SCC = "system:openshift:scc:"


def check_api_access(manifests: Manifests, workloads: Collection[Workload]) -> None:
    users: dict[str, list[Workload]] = defaultdict(list)
    for workload in workloads:
        spec = workload.pod_spec
        name = spec.text("serviceAccountName") or spec.text("serviceAccount") or "default"
        account = manifests.get("ServiceAccount", name)
        # A pod without a token cannot use its roles.
        if spec.flag(_TOKEN_FIELD, default=account is None or account.root.flag(_TOKEN_FIELD, default=True)):
            users[name].append(workload)
            users[_ANY_ACCOUNT].append(workload)
    for account in manifests.of_kind("ServiceAccount"):
        if account.root.has("imagePullSecrets"):
            account.root.ignore("imagePullSecrets", "log in with `pyswarm login`")
    # If no workload has a namespace, accept any: the intended one often appears only in the role bindings.
    namespace = manifests.namespace if any(workload.manifest.namespace for workload in workloads) else ""
    for binding in manifests.of_kind("RoleBinding", "ClusterRoleBinding"):
        bound = next((users[name] for name in _accounts(binding, namespace) if name in users), None)
        if bound and _is_dangling(binding, manifests):
            reference = binding.root.child("roleRef")
            binding.root.warn(
                "",
                f"is ignored: it refers to {reference.text('kind')}/{reference.text('name')}, which is not in the "
                "input. There is no Kubernetes API here",
            )
        elif bound and _grants_access(binding, manifests):
            others = f" and {len(bound) - 1} more" if len(bound) > 1 else ""
            binding.root.error(
                "",
                f"gives a role to {bound[0].manifest.subject}{others}, which therefore needs the Kubernetes API",
                Remedy(
                    "There is no Kubernetes API here. If the application works without it, ",
                    Option("--skip", binding.kind),
                    " deploys it anyway.",
                ),
            )


def _accounts(binding: Manifest, namespace: str) -> Iterator[str]:
    """Yield the ServiceAccounts that the binding names in the namespace, or in any if that is empty."""
    for subject in binding.root.children("subjects", SUBJECT):
        match subject.text("kind"), subject.text("name").split(":"):
            case "ServiceAccount", [name]:
                subject_namespace = subject.text("namespace")
            case "User", ["system", "serviceaccount", subject_namespace, name]:
                pass
            case "Group", ["system", "serviceaccounts", *rest]:
                subject_namespace, name = "".join(rest), _ANY_ACCOUNT
            case _:
                continue
        if not namespace or subject_namespace in ("", namespace):
            yield name


def _is_dangling(binding: Manifest, manifests: Manifests) -> bool:
    """Whether a binding's role is neither in the input nor built into Kubernetes, so that it grants nothing.

    Charts often render a binding although their role is turned off.
    """
    reference = binding.root.child("roleRef")
    kind, name = reference.text("kind"), reference.text("name")
    if manifests.get(kind, name) is not None:
        return False
    if kind == "Role":
        return binding.namespace in ("", manifests.namespace)  # other namespaces have roles of their own
    # OpenShift's roles for security context constraints only admit pods.
    is_built_in = name in _USER_FACING_ROLES or (name.startswith("system:") and not name.startswith(_OPENSHIFT_SCC))
    return not is_built_in


def _grants_access(binding: Manifest, manifests: Manifests) -> bool:
    """A role without rules grants nothing, and the verb `use` only admits pods under a security policy."""
    reference = binding.root.child("roleRef")
    role = manifests.get(reference.text("kind"), reference.text("name"))
    if role is None or role.root.has("aggregationRule") or binding.namespace not in ("", manifests.namespace):
        return True
    return any(rule.texts("verbs") != ("use",) for rule in role.root.children("rules"))
