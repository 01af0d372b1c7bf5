"""A hub that starts each user's server as a service. Both run the Python of this machine, from mounted folders."""

import os
import sys

from docker.types import Mount

c = get_config()  # noqa: F821

c.JupyterHub.authenticator_class = "null"
c.Authenticator.allowed_users = {"alice"}
c.JupyterHub.services = [{"name": "test", "api_token": "token-of-the-test"}]
c.JupyterHub.load_roles = [
    {"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:servers", "access:servers"]}
]
c.JupyterHub.hub_ip = "0.0.0.0"
c.JupyterHub.hub_connect_ip = "hub"
c.ConfigurableHTTPProxy.command = os.environ["PROXY"].split()

c.JupyterHub.spawner_class = "dockerspawner.SwarmSpawner"
c.SwarmSpawner.network_name = "jupyter"
c.SwarmSpawner.extra_endpoint_spec = {"mode": os.environ["ENDPOINT_MODE"]}
c.SwarmSpawner.image = os.environ["I"]
c.SwarmSpawner.cmd = [f"{sys.prefix}/bin/jupyterhub-singleuser", "--allow-root", "--ServerApp.root_dir=/notebooks"]
c.SwarmSpawner.mem_limit = "512M"
c.SwarmSpawner.start_timeout = c.SwarmSpawner.http_timeout = 150
folders = [Mount(folder, folder, type="bind", read_only=True) for folder in os.environ["FOLDERS"].split()]
c.SwarmSpawner.extra_container_spec = {"mounts": [*folders, Mount("/notebooks", "jupyter-notebooks")]}
