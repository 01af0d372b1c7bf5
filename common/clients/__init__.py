"""Client-side operations shared by the CLI and the Docker API: looking up containers and tasks, and pushing images to
the cluster.
"""
