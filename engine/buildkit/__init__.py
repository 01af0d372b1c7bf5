"""BuildKit's protocols on top of the runtime's builder, for buildx, compose and the docker 20.10 client.

Clients send a Dockerfile's name and options, and provide files, secrets and credentials over their session. Nothing is
built here, and LLB is not supported. The package is imported when the first such client connects.
"""
