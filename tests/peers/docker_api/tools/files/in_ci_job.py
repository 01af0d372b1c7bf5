"""A test that starts a server with testcontainers and requests it. It is killed, so its reaper has to tidy up."""

import os
import urllib.request

from testcontainers.core.container import DockerContainer
from testcontainers.core.utils import inside_container
from testcontainers.core.wait_strategies import HttpWaitStrategy

print("knows that it is in a container:", inside_container())
server = (
    DockerContainer(os.environ["I"])
    .with_command(["sh", "-c", "echo served >/tmp/word; exec httpd -f -h /tmp"])
    .with_exposed_ports(80)
    .waiting_for(HttpWaitStrategy(80, "/word").with_startup_timeout(30))
    .start()
)
url = f"http://{server.get_container_host_ip()}:{server.get_exposed_port(80)}/word"
with urllib.request.urlopen(url, timeout=10) as response:
    print(response.read())
print(tuple(server.exec("cat /tmp/word")), flush=True)
os._exit(0)
