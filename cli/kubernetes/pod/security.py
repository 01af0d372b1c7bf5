"""Translate the security contexts of a pod and its containers, and the host's process and IPC namespaces.

A container's setting overrides the pod's. Each node's policy decides whether it allows the result.
"""

from collections.abc import Iterator, Mapping

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.reader import INT32_MAX, Reader, parse_integer

_APPARMOR_ANNOTATION = "container.apparmor.security.beta.kubernetes.io/"
_PROFILE_TYPES = ("RuntimeDefault", "Unconfined", "Localhost")

_SHARED = {
    "runAsUser": "`user`",
    "runAsGroup": "the group in `user`; without `runAsUser`, `group_add` and a warning",
    "runAsNonRoot": "`run_as_non_root`",
    "seccompProfile": "see SeccompProfile",
    "appArmorProfile": "see AppArmorProfile",
}
_SHARED_WARNED = {"seLinuxOptions": "SELinux labels are not supported", "windowsOptions": "it applies only to Windows"}

POD_SECURITY = Fields(
    "PodSecurityContext",
    supported={
        **_SHARED,
        "fsGroup": "`fs_group`; the files of ConfigMaps and Secrets get this group and are readable by it",
        "supplementalGroups": "`group_add`",
        "sysctls": "`sysctls`",
    },
    without_effect=("fsGroupChangePolicy", "seLinuxChangePolicy"),
    warned={
        **_SHARED_WARNED,
        "supplementalGroupsPolicy": "the user's groups in the image apply if and only if runAsGroup is not set",
    },
    defaults={"supplementalGroupsPolicy": ("Merge",)},
)
SECURITY = Fields(
    "SecurityContext",
    supported={
        **_SHARED,
        "capabilities": "see Capabilities",
        "privileged": "`privileged`",
        "allowPrivilegeEscalation": "`true` is `no-new-privileges:false`; the default is `false`",
        "readOnlyRootFilesystem": "`read_only`",
        "procMount": "`Unmasked` is `systempaths=unconfined`",
    },
    warned=_SHARED_WARNED,
)
CAPABILITIES = Fields("Capabilities", supported={"add": "`cap_add`", "drop": "`cap_drop`"})
SECCOMP = Fields(
    "SeccompProfile",
    supported={"type": "`RuntimeDefault`, which is the default, or `seccomp=unconfined`"},
    refused={"localhostProfile": "Profiles cannot be read from the node: use type: RuntimeDefault."},
)
APPARMOR = Fields(
    "AppArmorProfile",
    supported={"type": "`RuntimeDefault`, `Localhost` or `apparmor=unconfined`", "localhostProfile": "`apparmor=NAME`"},
)
SYSCTL = Fields("Sysctl", supported={"name": "a namespaced setting", "value": "its value"})


class PodSecurity:
    def __init__(self, spec: Reader, annotations: Mapping[str, str]) -> None:
        self._spec = spec
        self._annotations = annotations
        self._pod = spec.child("securityContext", POD_SECURITY)
        self._groups = _supplemental_groups(self._pod)
        self.fs_group = self._pod.optional_integer("fsGroup")

    def service_keys(self) -> dict[str, Value]:
        """Return the keys that apply to the whole task."""
        sysctls = self._pod.children("sysctls", SYSCTL)
        return {
            "fs_group": self.fs_group,
            "userns_mode": ("host" if self._spec.flag("hostUsers") else "auto")
            if self._spec.has("hostUsers")
            else None,
            "sysctls": {item.required_text("name").replace("/", "."): item.text("value") for item in sysctls},
        }

    def container_keys(self, container: Reader) -> dict[str, Value]:
        context = container.child("securityContext", SECURITY)
        capabilities = context.child("capabilities", CAPABILITIES)
        added, dropped = (_capability_names(capabilities, key) for key in ("add", "drop"))
        return {
            **self._user_keys(context),
            # In containerd a capability that is both added and dropped is dropped; in stack files it is added.
            "cap_add": [name for name in added if name not in dropped],
            "cap_drop": list(dropped),
            "privileged": context.flag("privileged") or None,
            "read_only": context.flag("readOnlyRootFilesystem") or None,
            "security_opt": list(self._options(context, container.text("name"))),
            "pid": "host" if self._spec.flag("hostPID") else None,
            "ipc": "host" if self._spec.flag("hostIPC") else None,
        }

    def _source_of(self, context: Reader, key: str) -> Reader:
        return context if context.has(key) else self._pod

    def _user_keys(self, context: Reader) -> dict[str, Value]:
        uid, gid = (self._source_of(context, key).optional_integer(key) for key in ("runAsUser", "runAsGroup"))
        non_root = self._source_of(context, "runAsNonRoot").flag("runAsNonRoot")
        if non_root and uid == 0:
            remedy = "Choose another user, or set runAsNonRoot: false for this container."
            self._source_of(context, "runAsUser").error("runAsUser", "is root, which runAsNonRoot forbids", remedy)
        groups = self._groups
        if uid is None and gid is not None:
            # `user: ":GID"` would replace the image's user with root.
            level = self._source_of(context, "runAsGroup")
            level.warn("runAsGroup", "becomes an additional group: the primary group can only be set with runAsUser")
            groups = (*groups, gid)
        return {
            "user": None if uid is None else str(uid) if gid is None else f"{uid}:{gid}",
            "group_add": [str(group) for group in dict.fromkeys(groups)],
            "run_as_non_root": non_root or None,
        }

    def _options(self, context: Reader, container: str) -> Iterator[str]:
        if context.flag("allowPrivilegeEscalation", default=context.flag("privileged")):
            yield "no-new-privileges:false"
        seccomp = self._source_of(context, "seccompProfile").child("seccompProfile", SECCOMP)
        if _profile_type(seccomp) == "Unconfined":
            yield "seccomp=unconfined"
        if apparmor := self._apparmor(context, container):
            yield f"apparmor={apparmor}"
        if context.choice("procMount", ("Default", "Unmasked")) == "Unmasked":
            yield "systempaths=unconfined"

    def _apparmor(self, context: Reader, container: str) -> str:
        """Return the profile's name, or "" for the default. Older manifests name it in an annotation."""
        annotated = self._annotations.get(_APPARMOR_ANNOTATION + container, "")
        if annotated and not context.has("appArmorProfile"):
            return "" if annotated == "runtime/default" else annotated.removeprefix("localhost/")
        profile = self._source_of(context, "appArmorProfile").child("appArmorProfile", APPARMOR)
        kind = _profile_type(profile)
        return "unconfined" if kind == "Unconfined" else profile.text("localhostProfile") if kind == "Localhost" else ""


def _profile_type(profile: Reader) -> str:
    kind = profile.choice("type", _PROFILE_TYPES) if profile and profile.require("type") else ""
    if kind == "Localhost":
        profile.require("localhostProfile")
    return kind


def _capability_names(capabilities: Reader, key: str) -> dict[str, None]:
    return dict.fromkeys(name.upper().removeprefix("CAP_") for name in capabilities.texts(key))


def _supplemental_groups(pod: Reader) -> tuple[int, ...]:
    numbers = [parse_integer(text) for text in pod.texts("supplementalGroups")]
    groups = tuple(number for number in numbers if number is not None and 0 <= number <= INT32_MAX)
    if len(groups) < len(numbers):
        pod.error("supplementalGroups", "must be a list of group IDs", f"Write numbers from 0 to {INT32_MAX}.")
    return groups
