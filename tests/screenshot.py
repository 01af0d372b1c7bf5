"""Make the README's picture: the real dashboard on a lab that runs two stacks. `make screenshot` runs this as root.

The services have familiar names, but all run busybox, with a little CPU and memory load.
"""

import os
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from lib.monitoring.dashboard import Dashboard, chromium, dashboard, visit

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab, running_lab
from pyswarm.deploy.lab.topology import REGISTRY

if TYPE_CHECKING:
    from playwright.sync_api import Browser

PICTURE = Path(__file__).resolve().parent.parent / "docs" / "images" / "dashboard.png"
PICTURE_BYTES_MAX = 250_000
SPARKLINE_POINTS = 3
"""The picture is taken once the sparklines have so many points. The leader adds one every 30 seconds."""

STACKS = {
    "shop": {"web": 6, "api": 4, "worker": 3, "cache": 2, "db": 1},
    "ops": {"agent": None, "grafana": 1},
}
"""Replicas by stack and service; None for a global service."""

_PROGRAM = """\
trap 'exit 0' TERM
head -c 6000000 /dev/zero > /dev/shm/cache
while :; do
  head -c $((RANDOM * 20)) /dev/zero | md5sum > /dev/null
  printf 'GET /products/%s \\033[32m200\\033[0m %s ms\\n' $((RANDOM % 900)) $((RANDOM % 40 + 2))
  sleep $((RANDOM % 5 + 2)) & wait $!
done
"""
_SERVICE = """\
  {name}:
    image: {image}
    deploy:
      {mode}
      resources: {{limits: {{cpus: "0.5", memory: 128M}}, reservations: {{cpus: "0.1", memory: 64M}}}}
"""
# Debian's default is DejaVu Sans, which is much wider than the system fonts of most readers.
_FONT_CONFIGURATION = """\
<fontconfig>
  <include>/etc/fonts/fonts.conf</include>
  <match target="pattern">
    <test name="family" qual="first" compare="contains"><string>sans</string></test>
    <test name="family" qual="all" compare="not_contains"><string>mono</string></test>
    <edit name="family" mode="prepend_first" binding="strong"><string>Inter</string></edit>
  </match>
</fontconfig>
"""


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, running_lab("demo", managers=3, workers=3) as lab:
        prefer_inter(Path(folder))
        deploy_stacks(lab)
        with chromium() as browser, dashboard("lab", "dashboard", "--name", lab.plan.name) as server:
            picture = take_picture(browser, server)
    if len(picture) > PICTURE_BYTES_MAX:
        sys.exit(f"the picture has {len(picture)} bytes, more than {PICTURE_BYTES_MAX}; lower its scale factor")
    PICTURE.parent.mkdir(exist_ok=True)
    PICTURE.write_bytes(picture)
    print(f"wrote {PICTURE} ({len(picture) // 1000} kB)")


def prefer_inter(folder: Path) -> None:
    """Make Inter (Debian's fonts-inter) the browser's system font, if it is installed."""
    (folder / "fonts.conf").write_text(_FONT_CONFIGURATION)
    os.environ["FONTCONFIG_FILE"] = str(folder / "fonts.conf")


def deploy_stacks(lab: Lab) -> None:
    files = images.busybox_files() | {"entry.sh": _PROGRAM.encode()}
    archive = lab.directory / "app.tar"
    images.write_layout(
        images.build_image(files, {"Entrypoint": ["/bin/sh", "/entry.sh"], "Env": ["PATH=/bin"]}), archive, "app:2.4"
    )
    lab.manager_command("image", "load", "-i", str(archive))
    image = f"{REGISTRY}/app:2.4"
    lab.manager_command("image", "tag", "app:2.4", image)
    lab.manager_command("image", "push", image)
    for stack, services in STACKS.items():
        file = lab.directory / f"{stack}.yaml"
        entries = (
            _SERVICE.format(name=name, image=image, mode=f"replicas: {replicas}" if replicas else "mode: global")
            for name, replicas in services.items()
        )
        file.write_text("services:\n" + "".join(entries))
        lab.manager_command("stack", "deploy", "-c", str(file), stack)


def take_picture(browser: "Browser", server: Dashboard) -> bytes:
    with visit(browser, server, viewport={"width": 1180, "height": 700}, device_scale_factor=1.5) as page:
        page.get_by_text("Nothing needs attention").wait_for()
        # Not `wait_for_function`, which evaluates text as code: the Content Security Policy forbids that.
        segments = "string-length(@d) - string-length(translate(@d, 'L', ''))"
        sparkline = page.locator(f"xpath=//*[@class='line' and {segments} >= {SPARKLINE_POINTS - 1}]").first
        sparkline.wait_for(state="attached", timeout=(SPARKLINE_POINTS + 2) * 30_000)
        return page.screenshot(full_page=True)


if __name__ == "__main__":
    main()
