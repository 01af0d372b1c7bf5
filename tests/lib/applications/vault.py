"""A real Vault server with storage on disk, on the loopback device of a lab's switch, where laptops reach it."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.labs.laptop import Laptop
from lib.util.conda_forge import install_packages

from pyswarm.deploy.lab.lab import Lab

PREFIX = Path(__file__).parents[3] / "build/vault"
PROGRAM = PREFIX / "bin/vault"
ADDRESS = "http://127.0.0.1:8200"


class Vault:
    """The server's administrator, who uses the HTTP API."""

    def __init__(self, laptop: Laptop) -> None:
        self._laptop = laptop
        self.root_token = ""
        keys = json.loads(self.post("sys/init", secret_shares=1, secret_threshold=1))
        self.root_token, self._unseal_key = keys["root_token"], keys["keys"][0]
        self.unseal()
        self.post("sys/mounts/secret", type="kv", options={"version": "2"})

    def unseal(self) -> None:
        self.post("sys/unseal", key=self._unseal_key)

    def post(self, path: str, **body: object) -> str:
        """Retry on errors: the server takes a moment to listen, and a new mount to become writable."""
        retries = ("--retry", "60", "--retry-delay", "1", "--retry-all-errors")
        request = ("-H", f"X-Vault-Token: {self.root_token}", "--data-binary", "@-", f"{ADDRESS}/v1/{path}")
        done = self._laptop.run("curl", "-fsS", *retries, *request, input=json.dumps(body))
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextmanager
def running_vault(lab: Lab, folder: Path) -> Iterator[Vault]:
    config = {
        "storage": {"file": {"path": str(folder / "data")}},
        "listener": {"tcp": {"address": ADDRESS.removeprefix("http://"), "tls_disable": True}},
        "disable_mlock": True,
        "disable_clustering": True,
    }
    (folder / "config.json").write_text(json.dumps(config))
    laptop = Laptop(lab, folder / "home")
    server = ("setpriv", "--pdeathsig", "KILL", str(PROGRAM), "server", f"-config={folder}/config.json")
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(lab.switch.command(*server), env=laptop.environment, stdout=log, stderr=log) as process,
    ):
        try:
            yield Vault(laptop)
        finally:
            process.kill()


def install() -> None:
    if not install_packages(PREFIX, ("vault=2.0.1",)):
        sys.exit("Install micromamba, then run this again.")
