"""Implement `Sources` for one pod template, and record which objects its workload uses."""

from dataclasses import replace

from pyswarm.cli.kubernetes.pod_interface import ClaimedVolume, KeyValues, Payload
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.storage.claims import Claims, claim_templates
from pyswarm.cli.kubernetes.storage.payloads import Payloads
from pyswarm.cli.kubernetes.workloads.workload import Workload


class WorkloadSources:
    """`secret_names` are the Secrets that the pod uses. `writes_to_claim` is true if it mounts a writable claim."""

    def __init__(self, workload: Workload, payloads: Payloads, claims: Claims) -> None:
        self._workload = workload
        self._payloads = payloads
        self._claims = claims
        self._has_data_volume = False
        self.templates = claim_templates(workload)
        self.secret_names: set[str] = set()
        self.writes_to_claim = False

    @property
    def keeps_data(self) -> bool:
        """Whether the pod has a volume that outlives it. A DaemonSet's host paths are the node's own files."""
        if self._has_data_volume or self._workload.kind == "DaemonSet":
            return self._has_data_volume
        return any(volume.has("hostPath") for volume in self._workload.pod_spec.children("volumes"))

    def config_map(self, reference: Reader, field: str, *, optional: bool) -> KeyValues | None:
        return self._payloads.find("ConfigMap", reference, field, optional=optional)

    def secret(self, reference: Reader, field: str, *, optional: bool) -> KeyValues | None:
        return self._payloads.find("Secret", reference, field, optional=optional)

    def payload(self, owner: KeyValues, key: str) -> Payload:
        if owner.kind == "Secret":
            self.secret_names.add(owner.name)
        return self._payloads.declare(owner, key)

    def inline_config(self, name: str, content: str, reference: Reader, *, is_template: bool) -> Payload:
        unique_name = f"{self._workload.service}_{name}"
        return self._payloads.declare_inline(unique_name, content, reference.location, is_template=is_template)

    def claim(self, reference: Reader, field: str, *, read_only: bool) -> ClaimedVolume | None:
        volume = self._claims.claim(self._workload.service, reference, field)
        if volume is None:
            return None
        self._has_data_volume = True
        self.writes_to_claim |= not (read_only or volume.read_only)
        return replace(volume, read_only=True) if read_only else volume

    def claim_template(self, name: str) -> ClaimedVolume:
        self._has_data_volume = self.writes_to_claim = True
        return self._claims.template(self._workload, name, self.templates[name])

    def nfs(self, source: Reader) -> ClaimedVolume:
        self._has_data_volume = True
        return self._claims.nfs(source)
