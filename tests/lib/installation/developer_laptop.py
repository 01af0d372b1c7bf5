"""A developer's Debian 13: a sudo user with a clone, Docker CE's stand-ins, and a firewall.

It starts with this machine's network, to install packages. `move_to_own_internet` cuts that link. Only then may a lab
on it get an uplink.
"""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import yaml
from lib.applications import awkward_app
from lib.applications.postgres import POSTGRES
from lib.images.debian_image import debian_image
from lib.installation.fresh_machine import FreshMachine, System, fresh_machine
from lib.installation.internet import INDEX, STUB_RESOLVER, Internet, internet_for
from lib.installation.stand_ins import install_stand_ins
from lib.monitoring.dashboard import chromium
from lib.source_checks.source import ROOT
from playwright.sync_api import expect

from pyswarm.worker.kernel import namespaces

CLONE = "/home/dev/pyswarm"
_PREPARE = """
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends ca-certificates curl passwd sudo
useradd --shell /bin/bash dev
echo 'dev ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/dev
chown -R dev: /home/dev
chmod 700 /home/dev
iptables -P FORWARD DROP
"""
_NETWORK = (
    "ip -br link; ip -br address; ip route show table all; ip rule; nft -s list ruleset; sysctl net.ipv4.ip_forward"
)
_PYTHON = awkward_app.PROGRAM[0]
_DOCKERFILE = f"""\
FROM {{base}}
USER root
RUN {_PYTHON} $(ls /usr/share/python-wheels/pip-*.whl)/pip install --retries 0 --target /opt -i {INDEX} greeting
"""


class DeveloperLaptop:
    internet: Internet

    def __init__(self, machine: FreshMachine, folder: Path, stack: ExitStack) -> None:
        self.machine = machine
        self.home = machine.root / "home/dev"
        self.namespace = Path(f"/proc/{machine.init}/ns/net")
        self._folder = folder
        self._stack = stack

    def command(self, script: str) -> list[str]:
        return self.machine.command("runuser", "--login", "dev", "--command", f"set -e; cd {CLONE}; {script}")

    def type(self, script: str, *, fails: bool = False, has_path: bool = True) -> str:
        """Run a script in the user's shell, in the clone, and return all that it prints."""
        command = self.command(f"PATH={CLONE}/.venv/bin:$PATH; " * has_path + script)
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
        )
        print(f"$ {script}\n{done.stdout}")
        assert (done.returncode != 0) == fails, f"`{script}` exited with {done.returncode}:\n{done.stdout}"
        return done.stdout

    def move_to_own_internet(self) -> None:
        self.machine.outbound_network.close()
        self.internet = self._stack.enter_context(internet_for(self.machine.init, self._folder / "internet"))
        (self.machine.root / "usr/local/share/ca-certificates/company.crt").write_text(self.internet.ca_pem)
        self.machine.shell(f"update-ca-certificates; echo nameserver {STUB_RESOLVER} > /etc/resolv.conf")

    def write_shop(self) -> None:
        """Write the awkward application to ~/shop. Its images and a Python package come from the internet."""
        packages = (*awkward_app.IMAGE.packages, "python3-pip-whl")
        recipe = replace(awkward_app.IMAGE, packages=packages, exclude=POSTGRES.exclude)
        base = self.internet.push(debian_image(recipe), "shop:1")
        ports = [f"8080:{awkward_app.PORT}", f"shop.localhost:{awkward_app.PORT}/https"]
        stack = awkward_app.awkward_stack(base, key_file=Path("key"), ports=ports)
        services = stack["services"]
        del services["web"]["image"]
        services["web"]["build"] = "."
        services["db"]["ports"] = ["127.0.0.1:5432:5432"]
        services["db"]["deploy"] = {"placement": {"constraints": ["node.role == worker"]}}
        self.type("mkdir ~/shop")
        files = {"compose.yaml": yaml.safe_dump(stack), "Dockerfile": _DOCKERFILE.format(base=base), "key": "sesame"}
        for name, text in files.items():
            (self.home / "shop" / name).write_text(text)
        self.machine.shell("chown -R dev: /home/dev/shop")

    def expect_in_chromium(self, url: str, text: str) -> None:
        """The browser is this machine's, on the laptop's network."""

        def visit() -> None:
            with chromium() as browser:
                page = browser.new_page(ignore_https_errors=True)
                page.goto(url)
                expect(page.locator("body")).to_contain_text(text)

        namespaces.within(self.namespace, visit)

    def network_state(self) -> str:
        return self._on_network("sh", "-ec", _NETWORK)

    def listeners(self) -> set[str]:
        return {line.split()[4] for line in self._on_network("ss", "-Hltun").splitlines() if line.startswith("tcp")}

    def packages(self) -> set[str]:
        lines = self.machine.check("dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\n")
        return {line.split()[1] for line in lines.splitlines() if line.startswith("installed ")}

    def _on_network(self, *command: str) -> str:
        entered = ["nsenter", f"--net={self.namespace}", *command]
        return subprocess.run(entered, capture_output=True, text=True, check=True, timeout=120).stdout


@contextmanager
def developer_laptop(folder: Path) -> Iterator[DeveloperLaptop]:
    """The clone is of this repository's HEAD."""
    with fresh_machine(System("trixie"), at=folder) as machine, ExitStack() as stack:
        install_stand_ins(machine)
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, f"{machine.root}{CLONE}"], check=True)
        machine.shell(_PREPARE)
        yield DeveloperLaptop(machine, folder, stack)
