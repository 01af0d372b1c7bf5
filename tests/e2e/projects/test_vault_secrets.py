"""The recipe "Read secrets from a vault" of docs/guides/secrets.md, with the real Vault."""

import base64
import json
import re
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from lib.applications.vault import ADDRESS, PROGRAM, Vault, running_vault
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, COMMAND_TIMEOUT_SECONDS, Developer
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

_GUIDE = (ROOT / "docs/guides/secrets.md").read_text()
_RECIPE = _GUIDE.partition("## Read secrets from a vault")[2].partition("\n## ")[0].replace("\n   ", "\n")
COMPOSE_FILE, SCRIPT, COMMANDS = re.findall(r"```\w+\n(.*?)```", _RECIPE, re.DOTALL)


class Shop:
    """The guide's project, with the commands that it has run."""

    def __init__(self, developer: Developer, vault: Vault, command: str) -> None:
        self.developer, self.vault = developer, vault
        self.service = f"{developer.name}_app"
        self.command = command.replace(" shop", f" {developer.name}")
        self.output = ""
        project = yaml.safe_load(COMPOSE_FILE)
        project["services"]["app"] |= {"image": BUSYBOX, "command": "httpd -f", "init": True}
        developer.write({"compose.yaml": json.dumps(project), "with-secrets": SCRIPT})
        (developer.folder / "with-secrets").chmod(0o755)
        (developer.laptop.home / "bin/vault").symlink_to(PROGRAM)
        developer.laptop.environment |= {"VAULT_ADDR": ADDRESS, "VAULT_TOKEN": vault.root_token}

    def store(self, **fields: str) -> None:
        self.vault.post("secret/data/shop", data=fields)

    def run(self, command: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command line, by default the deploy. `strace` records the arguments of every program in `output`."""
        traced = ("strace", "-f", "--seccomp-bpf", "-qq", "-s9999", "-etrace=execve", "-esignal=none")
        line = f"cd {self.developer.folder} && {command or self.command} < /dev/null"
        with self.developer.laptop.popen(*traced, "sh", "-c", line) as process:
            stdout, stderr = process.communicate(timeout=COMMAND_TIMEOUT_SECONDS)
        print(f"$ {line}\n{stdout}{stderr}")
        assert '["vault", "kv", "get"' in stderr
        self.output += stdout + stderr
        return subprocess.CompletedProcess(line, process.returncode, stdout, stderr)

    def state(self) -> tuple[list[str], str, str]:
        """Return the IDs of all tasks, the stored secrets, and the value that the running task has."""
        tasks = [replica.id for replica in self.developer.cluster.replicas(self.service)]
        value = self.developer.ok("service", "exec", self.service, "cat", "/run/secrets/db-password")
        return tasks, self.developer.ok("secret", "ls", "-q"), value


@pytest.fixture(scope="module")
def vault(project_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with running_vault(project_cluster.lab, tmp_path_factory.mktemp("vault")) as vault:
        yield vault


def files_with(values: list[str], *folders: Path) -> list[str]:
    patterns = "\n".join(form for value in values for form in (value, base64.b64encode(value.encode()).decode()))
    grep = ("grep", "--recursive", "--devices=skip", "--files-with-matches", "--fixed-strings", "--file=-", *folders)
    return subprocess.run(grep, input=patterns, capture_output=True, text=True, check=False).stdout.splitlines()


@pytest.mark.parametrize("command", COMMANDS.splitlines(), ids=["up", "stack deploy"])
def test_only_a_new_value_changes_the_service(developer: Developer, cluster: Cluster, vault: Vault, command: str):
    shop = Shop(developer, vault, command)
    tokens = [secrets.token_hex(12) for _ in range(2)]
    first, second = f"{tokens[0]} $HOME 'a' \"b\" \\n *", f"{tokens[1]}\nsecond line"
    shop.store(password=first)
    assert shop.run().returncode == 0
    deployed = shop.state()
    assert deployed[2] == first

    shop.store(password=first, other="a new version in the vault")
    assert (shop.run().returncode, shop.state()) == (0, deployed)

    # The edit shows whether a failed command has deployed anything.
    compose_file = developer.folder / "compose.yaml"
    original = compose_file.read_text()
    compose_file.write_text(original.replace("httpd -f", "httpd -f -v"))
    for fields, message in (({"password": ""}, "VAULT_DB_PASSWORD"), ({"other": "x"}, "not present in secret")):
        shop.store(**fields)
        result = shop.run()
        assert (result.returncode != 0, message in result.stderr) == (True, True)
    shop.store(password=second)
    vault.post("sys/seal")
    result = shop.run()
    vault.unseal()
    assert (result.returncode != 0, "Vault is sealed" in result.stderr) == (True, True)
    assert "VAULT_DB_PASSWORD is not set" in developer.fails(*shop.command.split()[2:])
    assert shop.state() == deployed
    compose_file.write_text(original)

    plan = f"{shop.command} --dry-run" if shop.command.endswith(" up") else shop.command.replace("deploy", "plan")
    assert "db-password" in shop.run(plan).stdout
    assert shop.run().returncode == 0
    tasks, _, value = shop.state()
    assert (len(tasks), value) == (2, second)

    shown = shop.output + developer.ok("service", "inspect", shop.service)
    assert not [token for token in tokens if token in shown]
    disks = [developer.laptop.home, *(host.state for host in cluster.up())]
    assert files_with(tokens, *disks) == []
    assert files_with([shop.service], *disks), "the search finds what is stored"
