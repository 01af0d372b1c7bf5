"""Translate Kubernetes manifests into the tree of a stack file. Pure: documents in, a tree or located errors out.

    translation.py    the entry point: `translate`
    objects.py        documents → objects: lists, `--skip`, the namespace, duplicates; kinds.py lists the kinds
    reader.py         typed access to an object; fields.py classifies fields; report.py collects errors and warnings
    workloads/        Deployments, StatefulSets, Jobs and the others → services and their `deploy` keys
    pod/              a pod template → a service's containers, mounts and placement; see pod_interface.py
    network/          Services, Ingresses and NetworkPolicies
    storage/          ConfigMaps, Secrets and claims → the top-level `configs`, `secrets` and `volumes`
    nodes.py          builds the tree; names.py shortens names; selectors.py matches labels
    catalog.py        all field tables, for the reference page

`cli/compose` validates the tree and turns it into specs, as it does for any stack file.
"""

from pyswarm.cli.kubernetes.translation import Options, Translation, translate

__all__ = ["Options", "Translation", "translate"]
