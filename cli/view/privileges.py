"""A service's privileges, devices and tuning, as fields for `inspect --pretty` (pure)."""

from msgspec.structs import asdict

from pyswarm.common.specs.device_text import device_text, request_text
from pyswarm.common.specs.security_options import security_texts
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.model.confinement import CDI, Confinement, Tuning
from pyswarm.proto.model.spec import ContainerSpec


def privilege_fields(container: ContainerSpec) -> dict[str, str]:
    """Return the values by heading; unset ones are empty."""
    wanted, tuning = container.confinement or Confinement(), container.tuning or Tuning()
    requests = [(request.driver == CDI, request_text(request)) for request in wanted.device_requests]
    modes = asdict(wanted).items()
    settings = [(name, value) for name, value in asdict(tuning).items() if name != "device_limits"]
    settings += [
        (f"{each.path}:{n}", v) for each in tuning.device_limits for n, v in asdict(each).items() if n != "path"
    ]
    return {
        "Domainname": container.domainname,
        "Privileged": "true" if wanted.privileged else "",
        "Devices": " ".join((*map(device_text, wanted.devices), *(text for is_cdi, text in requests if is_cdi))),
        "Device Rules": ", ".join(wanted.device_rules),
        "GPUs": " ".join(text for is_cdi, text in requests if not is_cdi),
        "Shm Size": format_bytes(wanted.shm_size_bytes) if wanted.shm_size_bytes else "",
        "Namespaces": " ".join(f"{n.partition('_')[0]}={v}" for n, v in modes if n.endswith("_namespace") and v),
        "Security": " ".join("seccomp=(a profile)" if "{" in text else text for text in security_texts(wanted)),
        "Tuning": " ".join(
            f"{name.replace('_', '-')}={str(value).lower() if value is True else value}"
            for name, value in settings
            if value
        ),
    }
