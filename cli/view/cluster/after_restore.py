"""What `pyswarm restore` prints about services that lack images, and about the automation that it has stopped."""

from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.cli.reboot_window import format_window
from pyswarm.common.backup.missing_images import ServiceWithoutImages
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.v1.reboots_pb2 import RebootWindow


def missing_images_step(services: Sequence[ServiceWithoutImages]) -> str:
    """Return the step that runs each service without its sources; "" if all have their images."""
    if not services:
        return ""
    lines = [
        "No backup has the images of these services. Unless a surviving node has them, build and deploy them again,",
        "or roll back to the last saved version, which then runs on the restored data:",
        *map(_missing_images_line, services),
    ]
    return "\n   ".join(lines)


def _missing_images_line(service: ServiceWithoutImages) -> str:
    subject = f"- {service.name} lacks {', '.join(map(without_digest, service.images))}"
    if service.name == PROXY_NAME:
        return f"{subject}, so no route answers. Build or load an image, and run `pyswarm proxy update --image IMAGE`."
    if not service.can_roll_back:
        return f"{subject}, and has no saved version that can replace it."
    # Detached, because the service may wait for one that comes later in the list.
    command = f"`pyswarm service rollback --detach {service.name}`"
    return f"{subject}: {command}{' (it is stopped, and this starts it)' if service.is_stopped else ''}"


def paused_automation_text(automation: Mapping[str, Any]) -> str:
    """Return the commands that resume them; "" if the cluster uses none."""
    steps = []
    if names := automation.get("destinations"):
        steps.append(f"Notifications and heartbeats are paused: `pyswarm notify resume {' '.join(names)}`")
    if address := automation.get("floating_address"):
        steps.append(f"New nodes do not take the floating address: `pyswarm update --floating-address {address}`")
    if window := automation.get("reboot_window"):
        period, _, time_zone = format_window(RebootWindow(**window)).rpartition(" ")
        command = f'pyswarm node reboot --window "{period.lower()}" --time-zone {time_zone}'
        steps.append(f"The reboot window was removed: `{command}`")
    if not steps:
        return ""
    return "\n- ".join(["\n\nUnless the original cluster still runs, run these commands to resume:\n", *steps])
