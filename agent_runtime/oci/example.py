"""`pyswarm-oci spec` and `features`: an example config.json, and the features that this runtime supports."""

import json
import os
from pathlib import Path
from typing import Any

import msgspec

from pyswarm.agent_runtime.bundle import defaults, mount_options, runtime_spec
from pyswarm.agent_runtime.bundle.constants import NAMESPACES, SECCOMP_ACTIONS, SECCOMP_OPERATORS
from pyswarm.agent_runtime.bundle.runtime_spec import Capabilities, Linux, Mount, Namespace, Process, Rlimit, Root, Spec
from pyswarm.agent_runtime.bundle.spec_linux import DeviceRule, Resources
from pyswarm.agent_runtime.kernel import capabilities
from pyswarm.agent_runtime.kernel.cgroups import layout
from pyswarm.agent_runtime.kernel.numbers import SECCOMP_FILTER_FLAGS
from pyswarm.agent_runtime.oci.rootless import rootless_spec
from pyswarm.proto.errors import AlreadyExists

_CAPABILITIES = ("CAP_AUDIT_WRITE", "CAP_KILL", "CAP_NET_BIND_SERVICE")
_CGROUPS = Mount("/sys/fs/cgroup", "cgroup", "cgroup", ("nosuid", "noexec", "nodev", "relatime", "ro"))


def example_spec() -> Spec:
    """Return the spec of a shell on a read-only rootfs, with a terminal, like `runc spec`."""
    namespaces = ["pid", "network", "ipc", "uts", "mount"]
    if not layout.detect().v1:
        namespaces.append("cgroup")  # as in runc and crun: tools written for them may add it themselves
    return Spec(
        process=Process(
            terminal=True,
            args=("sh",),
            env=(f"PATH={defaults.PATH}", "TERM=xterm"),
            capabilities=Capabilities(bounding=_CAPABILITIES, effective=_CAPABILITIES, permitted=_CAPABILITIES),
            rlimits=(Rlimit("RLIMIT_NOFILE", 1024, 1024),),
            no_new_privileges=True,
        ),
        root=Root("rootfs", readonly=True),
        hostname="pyswarm",
        mounts=(*defaults.MOUNTS, _CGROUPS),
        linux=Linux(
            namespaces=tuple(Namespace(kind) for kind in namespaces),
            resources=Resources(devices=(DeviceRule(allow=False, access="rwm"),)),
            masked_paths=defaults.MASKED_PATHS,
            readonly_paths=defaults.READONLY_PATHS,
        ),
    )


def write_spec(bundle: Path, *, rootless: bool) -> None:
    """Write config.json; with `rootless`, for the calling user. Raises AlreadyExists."""
    spec = rootless_spec(example_spec()) if rootless else example_spec()
    config = _without_empty(msgspec.to_builtins(spec))
    # The specification requires these fields, and scripts edit them in place.
    config["process"]["user"] = {"uid": spec.process.user.uid, "gid": spec.process.user.gid}
    if rules := spec.linux.resources.devices:
        config["linux"]["resources"]["devices"] = [{"allow": rule.allow, "access": rule.access} for rule in rules]
    path = bundle / "config.json"
    try:
        with path.open("x") as file:
            file.write(json.dumps(config, indent=1) + "\n")
    except FileExistsError:
        raise AlreadyExists(f"{path} exists", remedy="Remove it first, or name another --bundle.") from None


def _without_empty(value: Any) -> Any:
    """Remove empty fields, recursively."""
    if not isinstance(value, dict):
        return [_without_empty(item) for item in value] if isinstance(value, list | tuple) else value
    cleaned = {name: _without_empty(field_value) for name, field_value in value.items()}
    return {name: field_value for name, field_value in cleaned.items() if field_value not in (None, "", [], {})}


def features() -> dict[str, Any]:
    """Return the OCI specification's features object."""
    return {
        "ociVersionMin": "1.0.0",
        "ociVersionMax": runtime_spec.OCI_VERSION,
        "hooks": ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"],
        "mountOptions": sorted(mount_options.generic_option_names()),
        "linux": {
            "namespaces": sorted(NAMESPACES),
            "capabilities": list(capabilities.NAMES),
            "cgroup": {"v1": True, "v2": True, "systemd": True, "systemdUser": True, "rdma": True},
            "seccomp": {
                "enabled": True,
                "actions": list(SECCOMP_ACTIONS),
                "operators": list(SECCOMP_OPERATORS),
                "archs": [{"x86_64": "SCMP_ARCH_X86_64", "aarch64": "SCMP_ARCH_AARCH64"}[os.uname().machine]],
                "knownFlags": list(SECCOMP_FILTER_FLAGS),
                "supportedFlags": list(SECCOMP_FILTER_FLAGS),
            },
            "apparmor": {"enabled": True},
            "selinux": {"enabled": False},
            "intelRdt": {"enabled": False},
            "mountExtensions": {"idmap": {"enabled": True}},
        },
        "potentiallyUnsafeConfigAnnotations": [],
    }
