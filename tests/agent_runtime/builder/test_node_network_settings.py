"""RUN steps get the node's proxy and CAs only if its settings say so, and the image keeps neither."""

import pytest
from lib.images.build_host import BuildHost

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

PROXY = "http://127.0.0.1:9"


async def restart_with(node: BuildHost, config: str) -> None:
    file = NodePaths(node.root).config_file
    others = [line for line in file.read_text().splitlines() if not line.startswith("builds.")]
    file.write_text("\n".join((config, *others)))
    await node.kill_daemon()
    await node.start_daemon()


async def test_the_proxy_is_passed_on_only_on_request_and_a_build_argument_wins(node: BuildHost, monkeypatch):
    monkeypatch.setenv("HTTPS_PROXY", PROXY)
    await restart_with(node, "")
    await node.build('FROM base\nRUN test -z "$HTTPS_PROXY$https_proxy"', {})
    await restart_with(node, "builds.use-proxy = true")
    await node.build(f'FROM base\nRUN test "$https_proxy" = {PROXY}', {}, tags=["proxied"])
    await node.build('FROM base\nRUN test "$HTTPS_PROXY" = own', {}, arguments={"https_proxy": "own"})
    assert (await node.config_of("proxied"))["config"]["Env"] == (await node.config_of("base"))["config"]["Env"]


async def test_any_user_of_a_step_can_read_the_cas_and_a_missing_file_is_named(node: BuildHost, tmp_path):
    bundle = tmp_path / "company.pem"
    await restart_with(node, f'builds.ca-bundle = "{bundle}"')
    text = (
        'FROM base\nUSER web\nRUN grep company "$SSL_CERT_FILE"\nENV SSL_CERT_FILE=own\nRUN test $SSL_CERT_FILE = own'
    )
    with pytest.raises(FailedPrecondition, match=r"cannot read the node's CA bundle .*company\.pem"):
        await node.build(text, {})
    bundle.write_text("company")
    bundle.chmod(0o600)
    await node.build(text, {})
