"""Find the objects in the documents: expand lists, apply `--skip`, and check kinds, names and the namespace.

The result is sorted by kind and name, so the order of the input cannot change the translation.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table
from pyswarm.cli.compose.loader.documents import HELM_PULL_KEYS
from pyswarm.cli.compose.reader import describe
from pyswarm.cli.compose.trees import content_of
from pyswarm.cli.kubernetes.kinds import KINDS, METADATA, WORKLOAD_KINDS
from pyswarm.cli.kubernetes.reader import Reader, suggestion
from pyswarm.cli.kubernetes.report import Report
from pyswarm.proto.errors import InvalidArgument, Option, Remedy

DEFAULT_NAMESPACE = "default"
HOOK_ANNOTATION = "helm.sh/hook"

_NAME = re.compile(r"[a-z0-9]|[a-z0-9][a-z0-9.-]{0,251}[a-z0-9]")
_LABEL = re.compile(r"[a-z0-9]|[a-z0-9][a-z0-9-]{0,61}[a-z0-9]")
_SKIP = re.compile(r"[A-Za-z0-9]+|[A-Za-z0-9]+/[^/\s]+")
_ACCESS_KINDS = frozenset({"Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding", "ServiceAccount", "Namespace"})
"""These kinds are checked leniently: Helm charts put them in other namespaces, repeat them, and use `:` in names."""
_BUILT_IN_GROUPS = frozenset(version.rpartition("/")[0] for kind in KINDS.values() for version in kind.versions)


@dataclass(frozen=True)
class Manifest:
    """One object. `namespace` is as written, and may be empty."""

    kind: str
    api_version: str
    name: str
    namespace: str
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    root: Reader

    @property
    def subject(self) -> str:
        return self.root.subject

    @property
    def hooks(self) -> frozenset[str]:
        """The Helm hook events that create this object. Empty if it is not a hook."""
        return frozenset(self.annotations.get(HOOK_ANNOTATION, "").replace(",", " ").split())

    @property
    def is_from_chart(self) -> bool:
        return "Helm" in (self.labels.get("app.kubernetes.io/managed-by"), self.labels.get("heritage"))

    def annotation_reader(self) -> Reader:
        return self.root.child("metadata").child("annotations")


class Manifests:
    """The objects to translate, and their common namespace."""

    def __init__(self, manifests: Iterable[Manifest], namespace: str) -> None:
        self.namespace = namespace
        self._by_kind: dict[str, list[Manifest]] = defaultdict(list)
        self._by_name: dict[tuple[str, str], Manifest] = {}
        for manifest in sorted(manifests, key=lambda item: (item.name, item.namespace)):
            self._by_kind[manifest.kind].append(manifest)
            if manifest.namespace in ("", namespace) or not KINDS[manifest.kind].is_namespaced:
                self._by_name[manifest.kind, manifest.name] = manifest

    def of_kind(self, *kinds: str) -> list[Manifest]:
        return [manifest for kind in kinds for manifest in self._by_kind.get(kind, ())]

    def get(self, kind: str, name: str) -> Manifest | None:
        return self._by_name.get((kind, name))

    def required(self, kind: str, reference: Reader, field: str, *, optional: bool = False) -> Manifest | None:
        """Return the object that `field` names. If it is missing and not optional, report an error at that field."""
        name = reference.text(field) if optional else reference.required_text(field)
        manifest = self.get(kind, name)
        if manifest is None and name and not optional:
            remedy = f"Add the {kind} to the input, for example in another file: -c FILE."
            reference.error(field, f"refers to {kind}/{name}, which is not in the input", remedy)
        return manifest


def collect(documents: Iterable[Node], *, namespace: str, skips: Iterable[str], report: Report) -> Manifests:
    """Return the objects to translate. Raises InvalidArgument for a malformed namespace or skip."""
    if namespace and not _LABEL.fullmatch(namespace):
        remedy = "Use up to 63 lower-case letters, digits and dashes, with a letter or digit at both ends."
        raise InvalidArgument(f'invalid namespace "{namespace}"', remedy=remedy)
    skipped = _Skips(skips)
    manifests = [manifest for document in documents for manifest in _manifests(document, report, "", "")]
    owners = {(manifest.kind, manifest.name) for manifest in manifests}
    selected = [item for item in manifests if not skipped.matches(item) and not _is_generated(item, owners)]
    supported = [item for item in selected if _is_installed(item) and _is_supported(item)]
    skipped.warn_of_unused(report)
    namespace = _namespace(supported, namespace)
    return Manifests(_without_duplicates(supported, namespace), namespace)


def _manifests(document: Node, report: Report, implied_kind: str, implied_version: str) -> Iterator[Manifest]:
    """Yield the objects in a document. The items of a typed list such as PodList need not repeat kind and version."""
    if isinstance(document, Sequence):
        for item in document.items:
            yield from _manifests(item, report, implied_kind, implied_version)
        return
    if isinstance(document, Scalar):
        if not document.is_null:
            report.error(document.location, "", "this text is not a Kubernetes object", "Remove it.")
        return
    if not document.entries or document.entries.keys() == HELM_PULL_KEYS:
        return
    top = Reader(document, "", "", report)
    kind, version = top.text("kind", implied_kind), top.text("apiVersion", implied_version)
    if kind == "List" or (kind.endswith("List") and "items" in document.entries):
        items = top.get("items")
        if isinstance(items, Sequence):
            yield from _manifests(items, report, kind.removesuffix("List"), version)
        elif items is not None:
            top.error("items", f"must be a list, not {describe(items)}", "Write a list of objects.")
    elif kind and version:
        yield _manifest(document, kind, version, report)
    else:
        missing = " and no ".join(key for key, value in (("apiVersion", version), ("kind", kind)) if not value)
        remedy = "Give each object an apiVersion and a kind. Compose files and manifests cannot be mixed."
        top.error("", f"this document has no {missing}", remedy)


def _manifest(document: Table, kind: str, version: str, report: Report) -> Manifest:
    # Errors in the metadata are reported later, and only for objects that are not skipped.
    metadata = Reader(document, "", "", Report()).child("metadata")
    name = metadata.text("name") or metadata.text("generateName").rstrip("-.")
    root = Reader(document, "", f"{kind}/{name}" if name else kind, report)
    labels, annotations = metadata.text_map("labels"), metadata.text_map("annotations")
    return Manifest(kind, version, name, metadata.text("namespace"), labels, annotations, root)


class _Skips:
    """The values of `--skip`. Kinds are compared without regard to case."""

    def __init__(self, texts: Iterable[str]) -> None:
        self._texts: dict[tuple[str, str], str] = {}
        self._used = {("kustomization", "")}  # the command itself applies this skip to directories
        for text in (part.strip() for value in texts for part in value.split(",")):
            if not _SKIP.fullmatch(text):
                raise InvalidArgument(
                    f'invalid --skip "{text}"', remedy="Write KIND or KIND/NAME, such as RoleBinding or Ingress/web."
                )
            kind, _, name = text.partition("/")
            self._texts[kind.lower(), name] = text

    def matches(self, manifest: Manifest) -> bool:
        kind = manifest.kind.lower()
        matching = [key for key in ((kind, ""), (kind, manifest.name)) if key in self._texts]
        self._used.update(matching)
        return bool(matching)

    def warn_of_unused(self, report: Report) -> None:
        for key in sorted(self._texts.keys() - self._used):
            report.warn_of_option(f"--skip {self._texts[key]} matches no object")


def _is_generated(manifest: Manifest, owners: set[tuple[str, str]]) -> bool:
    """Whether Kubernetes generated the object, as in the output of `kubectl get all -o yaml`."""
    if manifest.subject == "Service/kubernetes":
        return manifest.labels.get("component") == "apiserver"
    if manifest.kind not in WORKLOAD_KINDS:
        return False
    references = manifest.root.child("metadata").children("ownerReferences")
    referenced = {(ref.text("kind"), ref.text("name")) for ref in references} - {(manifest.kind, manifest.name)}
    return any(owner[0] in WORKLOAD_KINDS and owner in owners for owner in referenced)


def _is_installed(manifest: Manifest) -> bool:
    """Whether `helm install` would create the object. Warns if not."""
    if not manifest.hooks or manifest.hooks & {"pre-install", "post-install"}:
        return True
    hooks = ", ".join(sorted(manifest.hooks))
    manifest.root.warn("", f"is left out: it is a Helm hook for {hooks}; only install hooks are deployed")
    return False


def _is_supported(manifest: Manifest) -> bool:
    """Check the kind, version, metadata and top-level fields."""
    root, kind = manifest.root, KINDS.get(manifest.kind)
    is_built_in = manifest.api_version.rpartition("/")[0] in _BUILT_IN_GROUPS
    if kind is None or (not is_built_in and "." in manifest.api_version):
        message = f"kind {manifest.kind} of {manifest.api_version} is not supported"
        root.report.error(root.position("kind"), root.subject, message, _remedy_for_kind(manifest, is_built_in))
        return False
    if manifest.api_version not in kind.versions:
        root.error("apiVersion", f"{manifest.api_version} has no {manifest.kind}", f"Write {kind.versions[0]}.")
        return False
    if kind.fields is None:
        root.warn("", f"is ignored: {kind.effect}")
        return False
    root.check(kind.fields)
    metadata = root.child("metadata", METADATA)
    for key in ("labels", "annotations"):
        metadata.text_map(key)
    if not manifest.name:
        metadata.required_text("name")
        return False
    if manifest.kind not in _ACCESS_KINDS and (not _NAME.fullmatch(manifest.name) or ".." in manifest.name):
        remedy = "Use lower-case letters, digits, dashes and dots, with a letter or digit at both ends."
        metadata.error("name", "is not a valid Kubernetes name", remedy)
    if metadata.text("namespace") and not _LABEL.fullmatch(manifest.namespace):
        metadata.type_error("namespace", "a name of lower-case letters, digits and dashes")
    return True


def _remedy_for_kind(manifest: Manifest, is_built_in: bool) -> str:
    kind = manifest.kind
    if kind in ("Kustomization", "Component"):
        return "Deploy Kustomize's output instead: kustomize build DIRECTORY | pyswarm stack deploy -c - STACK."
    guess = suggestion(kind, KINDS, cutoff=0.87) if is_built_in else ""
    # A custom resource may be named like a built-in kind, whose objects must not be skipped.
    skip = manifest.subject if kind in KINDS else kind
    return guess if guess.startswith("Did") else Remedy("Remove it, or leave it out with ", Option("--skip", skip), ".")


def _namespace(manifests: list[Manifest], requested: str) -> str:
    """Return the stack's namespace. Objects without one use the requested namespace, or else that of the others."""
    first_in: dict[str, Manifest] = {}
    for manifest in sorted(manifests, key=lambda item: (item.kind not in WORKLOAD_KINDS, item.subject, item.namespace)):
        if KINDS[manifest.kind].is_namespaced and manifest.kind not in _ACCESS_KINDS:
            first_in.setdefault(manifest.namespace or requested, manifest)
    first_in.pop("", None)
    namespace = next(iter(first_in), requested or DEFAULT_NAMESPACE)
    for other, manifest in list(first_in.items())[1:]:
        manifest.root.child("metadata").error(
            "namespace",
            f"is {other}, but {first_in[namespace].subject} is in {namespace}: a stack has one namespace",
            "Deploy each namespace as its own stack, and connect the stacks with --network.",
        )
    return namespace


def _without_duplicates(manifests: list[Manifest], namespace: str) -> Iterator[Manifest]:
    """Drop exact repetitions, and refuse two different definitions of an object."""
    first: dict[tuple[str, str, str], Manifest] = {}
    for manifest in manifests:
        earlier = first.setdefault((manifest.kind, manifest.name, manifest.namespace or namespace), manifest)
        if earlier is manifest or manifest.kind.endswith("Binding"):
            yield manifest
        elif _definition(earlier) != _definition(manifest):
            manifest.root.error(
                "", f"is also defined, differently, at {earlier.root.location}", "Remove one of the two definitions."
            )


def _definition(manifest: Manifest) -> object:
    """Return what must be equal in two copies of an object. Charts repeat a ConfigMap or Secret as a hook."""
    has_effective_metadata = manifest.kind not in _ACCESS_KINDS and manifest.kind not in ("ConfigMap", "Secret")
    entries = manifest.root.table.entries
    return {key: content_of(value) for key, value in entries.items() if key != "metadata" or has_effective_metadata}
